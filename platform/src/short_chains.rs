//! A bound on the certificates that a peer may send with its own.
//!
//! The search for a path to an authority tries them in every order, up to 200,000 steps that each read all of them, in one call that
//! no time limit interrupts. 48 made-up ones and some filling hold a thread for minutes, and anybody can send them.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use std::sync::Arc;

/// Two intermediate authorities, a cross-signed one and the root; they have 65 orders.
const CERTIFICATES_MAX: usize = 4;
/// Of them together.
const BYTES_MAX: usize = 16 << 10;

/// The library's verifier of clients or of servers, which sees only short chains.
#[derive(Debug)]
pub(crate) struct ShortChains<V: ?Sized>(pub(crate) Arc<V>);

fn check(chain: &[CertificateDer<'_>]) -> Result<(), Error> {
    let bytes: usize = chain.iter().map(|certificate| certificate.len()).sum();
    if chain.len() <= CERTIFICATES_MAX && bytes <= BYTES_MAX {
        return Ok(());
    }
    let text =
        format!("over {CERTIFICATES_MAX} certificates or {BYTES_MAX} bytes follow the first one");
    Err(CertificateError::Other(OtherError(Arc::new(std::io::Error::other(text)))).into())
}

/// What both kinds of verifiers leave to the library as it is.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            own: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.0.verify_tls12_signature(message, own, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            own: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.0.verify_tls13_signature(message, own, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.supported_verify_schemes()
        }
    };
}

impl ClientCertVerifier for ShortChains<dyn ClientCertVerifier> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.0.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        check(chain)?;
        self.0.verify_client_cert(own, chain, now)
    }

    signatures!();
}

impl<V: ServerCertVerifier> ServerCertVerifier for ShortChains<V> {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        check(chain)?;
        self.0.verify_server_cert(own, chain, name, ocsp, now)
    }

    signatures!();
}
