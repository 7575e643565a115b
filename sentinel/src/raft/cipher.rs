//! Encryption of the log entries and snapshots that hold a password. A hash would not do: `holdfast connection` and
//! `CONFIG GET requirepass` show the default user's.
//!
//! ```text
//! 0x00 | key id (4 bytes) | AES-256-GCM-SIV of the message, with its tag
//! ```
//!
//! No protobuf message begins with a zero: so plain ones are told apart, and an older build stops instead of skipping
//! an entry. The nonce is fixed, since a core has no random source. With GCM-SIV (RFC 8452) that reveals only whether
//! two messages are equal, and each has its time in it.

use std::fmt;
use std::sync::Arc;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use bytes::Bytes;
use prost::Message;

use crate::metadata::{Command, LogRecord, Metadata};

const MARK: u8 = 0;
const HEADER_LEN: usize = 5;

/// The keys: the first one encrypts. The default has none, and leaves everything plain.
#[derive(Clone, Default)]
pub struct Cipher(Arc<[Key]>);

/// Why an entry or a snapshot cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    #[error(
        "it was encrypted under another secret: check secret-file, or name that one in former-secret-files"
    )]
    UnknownKey,
    #[error("it is damaged")]
    Damaged,
    #[error("{0}")]
    Level(String),
    #[error(transparent)]
    Malformed(#[from] prost::DecodeError),
}

impl Cipher {
    /// From the cluster's secret, followed by its former ones.
    pub fn new<S: AsRef<[u8]>>(secrets: impl IntoIterator<Item = S>) -> Self {
        Self(secrets.into_iter().map(|secret| Key::derive(secret.as_ref())).collect())
    }

    /// The log entry of a record.
    pub fn entry(&self, record: &LogRecord) -> Bytes {
        match self.0.first() {
            Some(key) if record.command.as_ref().is_some_and(has_password) => {
                key.encrypt(record.encode_to_vec())
            }
            _ => record.encode_to_vec().into(),
        }
    }

    /// The snapshot of a state.
    pub fn snapshot(&self, state: &Metadata) -> Bytes {
        match self.0.first() {
            Some(key) => key.encrypt(state.encode_to_vec()),
            None => state.encode_snapshot(),
        }
    }

    /// An entry or a snapshot, encrypted or not.
    pub fn read<M: Message + Default>(&self, data: &[u8]) -> Result<M, ReadError> {
        if data.first() != Some(&MARK) {
            return Ok(M::decode(data)?);
        }
        // A disk that returns zeros has not changed the secret.
        let parts =
            data.split_at_checked(HEADER_LEN).filter(|(header, _)| *header != [0; HEADER_LEN]);
        let (header, body) = parts.ok_or(ReadError::Damaged)?;
        let key = self.0.iter().find(|key| key.header == header).ok_or(ReadError::UnknownKey)?;
        let mut body = body.to_vec();
        let plain = key.aead.open_in_place(nonce(), Aad::empty(), &mut body);
        Ok(M::decode(&*plain.map_err(|_| ReadError::Damaged)?)?)
    }
}

impl Metadata {
    /// Under a level that this build lacks, the records that follow would be applied in another way.
    pub fn check_level(&self) -> Result<(), ReadError> {
        self.topology().map_or(Ok(()), |topology| topology.check_level().map_err(ReadError::Level))
    }
}

impl fmt::Debug for Cipher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cipher").finish_non_exhaustive()
    }
}

struct Key {
    header: [u8; HEADER_LEN],
    aead: LessSafeKey,
}

impl Key {
    fn derive(secret: &[u8]) -> Self {
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, secret), b"holdfast metadata");
        let (key, id) = derived.as_ref().split_at(AES_256_GCM_SIV.key_len());
        let key = UnboundKey::new(&AES_256_GCM_SIV, key).expect("it has the algorithm's length");
        Self { header: [MARK, id[0], id[1], id[2], id[3]], aead: LessSafeKey::new(key) }
    }

    fn encrypt(&self, mut message: Vec<u8>) -> Bytes {
        let sealed = self.aead.seal_in_place_append_tag(nonce(), Aad::empty(), &mut message);
        sealed.expect("metadata are far shorter than 64 GiB");
        [&self.header[..], &message].concat().into()
    }
}

fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

/// Or may have, by mistake: a change is logged before it is refused.
fn has_password(command: &Command) -> bool {
    matches!(
        command,
        Command::Found(_)
            | Command::CreateInstance(_)
            | Command::OfInstance(_)
            | Command::Recall(_)
            | Command::SetSettings(_)
            | Command::ChangeAccess(_)
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::v1;

    fn state() -> Metadata {
        let spec = Some(v1::ClusterSpec { password: "s3cret".to_owned(), ..Default::default() });
        let topology =
            v1::Topology { spec, shards: vec![Default::default()], ..Default::default() };
        let mut snapshot = Vec::new();
        prost::encoding::message::encode(1, &topology, &mut snapshot);
        Metadata::decode_snapshot(&snapshot).unwrap()
    }

    #[test]
    fn only_its_secret_opens_a_snapshot() {
        let stored = Cipher::new(["one"]).snapshot(&state());
        assert!(!String::from_utf8_lossy(&stored).contains("s3cret"));
        assert!(Metadata::decode_snapshot(&stored).is_err(), "it is not taken for a plain one");
        assert_eq!(Cipher::new(["two", "one"]).read(&stored), Ok(state()));
        assert_eq!(Cipher::new(["two"]).read::<Metadata>(&stored), Err(ReadError::UnknownKey));
        for damaged in (1..stored.len()).map(|len| &stored[..len]).chain([&[0; 64][..]]) {
            assert_eq!(Cipher::new(["one"]).read::<Metadata>(damaged), Err(ReadError::Damaged));
        }
    }
}
