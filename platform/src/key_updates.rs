//! A bound on how often peers change their TLS 1.3 keys.
//!
//! A `KeyUpdate` is 27 bytes long, costs microseconds, and yields nothing that a server could count: strangers could keep it busy
//! for minutes with what they have left in their connections' buffers. The library bounds only those that come in a row, and
//! does not tell of them. So they are watched where records are decrypted.
//!
//! Hot path: one comparison for each record.

use crate::clock;
use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, InboundPlainMessage, Iv, MessageDecrypter, MessageEncrypter,
    Tls13AeadAlgorithm, UnsupportedOperationError,
};
use rustls::{
    ConnectionTrafficSecrets, ContentType, Error, HandshakeType, PeerMisbehaved,
    SupportedCipherSuite, Tls13CipherSuite,
};
use std::cell::Cell;
use std::time::Duration;

/// A key that is as old may always be changed. Libraries do that after gigabytes.
const KEY_AGE_MIN: Duration = Duration::from_secs(1);
/// Of younger keys, for all connections of a thread together. One more ends its connection.
const HASTY_PER_SECOND: u32 = 1000;

thread_local! {
    /// A second of the monotonic clock, and the hasty updates in it.
    static HASTY: Cell<(u64, u32)> = const { Cell::new((0, 0)) };
}

/// The same suite with that bound. What it takes is never freed.
pub(crate) fn bounded(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let Some(inner) = suite.tls13() else { return suite };
    SupportedCipherSuite::Tls13(Box::leak(Box::new(Tls13CipherSuite {
        common: CipherSuiteCommon { ..inner.common },
        aead_alg: Box::leak(Box::new(Bounded(inner.aead_alg))),
        ..*inner
    })))
}

struct Bounded(&'static dyn Tls13AeadAlgorithm);

impl Tls13AeadAlgorithm for Bounded {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        self.0.encrypter(key, iv)
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        Box::new(Key { inner: self.0.decrypter(key, iv), since: clock::monotonic() })
    }

    fn key_len(&self) -> usize {
        self.0.key_len()
    }

    fn extract_keys(
        &self,
        key: AeadKey,
        iv: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        self.0.extract_keys(key, iv)
    }
}

/// One key of a peer.
struct Key {
    inner: Box<dyn MessageDecrypter>,
    since: Duration,
}

impl Key {
    #[cold]
    fn may_be_updated(&self, now: Duration) -> bool {
        if now >= self.since + KEY_AGE_MIN {
            return true;
        }
        let (second, count) = HASTY.get();
        let count = if second == now.as_secs() { count + 1 } else { 1 };
        HASTY.set((now.as_secs(), count));
        count <= HASTY_PER_SECOND
    }
}

impl MessageDecrypter for Key {
    fn decrypt<'a>(
        &mut self,
        record: InboundOpaqueMessage<'a>,
        seq: u64,
    ) -> Result<InboundPlainMessage<'a>, Error> {
        let plain = self.inner.decrypt(record, seq)?;
        // It begins a record: a client has no other message after the handshake, and that one must end its record.
        let is_update = plain.typ == ContentType::Handshake
            && plain.payload.first() == Some(&HandshakeType::KeyUpdate.into());
        if is_update && !self.may_be_updated(clock::monotonic()) {
            return Err(PeerMisbehaved::TooManyKeyUpdateRequests.into());
        }
        Ok(plain)
    }
}
