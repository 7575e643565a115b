//! Lets the operator's commands in where clients must show certificates of an authority that the cluster has no key of.

use super::Role;
use super::credentials::role_of;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, SignatureScheme};
use std::sync::Arc;

/// Accepts what `clients` does, and certificates of the role [`Role::Operator`] that `internal` accepts. No other role gets in.
#[derive(Debug)]
pub(crate) struct ClientsOrOperators {
    pub(crate) clients: Arc<dyn ClientCertVerifier>,
    pub(crate) internal: Arc<dyn ClientCertVerifier>,
}

impl ClientCertVerifier for ClientsOrOperators {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.clients.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        chain: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.clients.verify_client_cert(own, chain, now).or_else(|refusal| match role_of(own) {
            Ok(Role::Operator) => self.internal.verify_client_cert(own, chain, now),
            _ => Err(refusal),
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls12_signature(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.clients.verify_tls13_signature(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.clients.supported_verify_schemes()
    }
}
