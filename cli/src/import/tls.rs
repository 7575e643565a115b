//! TLS to the source of an import, with the certificates that servers really have.

use crate::client::{ClientTls, Uri, read_identity};
use anyhow::Context;
use holdfast_platform::tls::certificates;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use std::path::PathBuf;
use std::sync::Arc;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Decode as _, Encode as _};
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::{Certificate, Version};

/// For `rediss://`.
#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct SourceTls {
    /// The server's CA certificate, or its own if it is self-signed [default: the system's].
    #[arg(long, value_name = "FILE")]
    source_cacert: Option<PathBuf>,
    /// Client certificate for the server. Redis demands one by default.
    #[arg(long, value_name = "FILE")]
    source_cert: Option<PathBuf>,
    /// Its private key, if that is not in the same file.
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// The name in the server's certificate, if it is not the URI's host.
    #[arg(long, value_name = "NAME")]
    source_server_name: Option<String>,
}

impl SourceTls {
    pub(super) fn client(&self) -> anyhow::Result<ClientTls> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let named = self.source_cacert.as_deref().map(certificates).transpose()?;
        let mut roots = RootCertStore::empty();
        let trusted =
            named.clone().unwrap_or_else(|| rustls_native_certs::load_native_certs().certs);
        roots.add_parsable_certificates(trusted);
        let roots = Arc::new(roots);
        let verifier = Verifier {
            strict: WebPkiServerVerifier::builder_with_provider(roots.clone(), provider.clone())
                .build()
                .context("no authority is trusted: give --source-cacert")?,
            roots,
            named: named.unwrap_or_default(),
            name: self.source_server_name.clone(),
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut tls = ClientTls::with(match &self.source_cert {
            None => builder.with_no_client_auth(),
            Some(cert) => {
                let (chain, key) = read_identity(cert, self.source_key.as_deref(), "--source-key")?;
                // Not `with_client_auth_cert`, which refuses certificates of X.509 version 1.
                let own = CertifiedKey::new(chain, provider.key_provider.load_private_key(key)?);
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
            }
        });
        // A common name may be any text.
        tls.server_name =
            self.source_server_name.clone().filter(|name| ServerName::try_from(&**name).is_ok());
        Ok(tls)
    }

    /// What to do about an error on the first connection.
    pub(super) fn cure(&self, uri: &Uri, error: &anyhow::Error) -> &'static str {
        use CertificateError::{Expired, ExpiredContext, NotValidForName, NotValidForNameContext};
        let io = error.chain().find_map(|cause| cause.downcast_ref::<std::io::Error>());
        let text = format!("{error:#}");
        match io.and_then(|io| io.get_ref()?.downcast_ref::<Error>()) {
            Some(Error::InvalidCertificate(NotValidForName | NotValidForNameContext { .. })) => {
                "give the name in its certificate with --source-server-name"
            }
            Some(Error::InvalidCertificate(Expired | ExpiredContext { .. })) => {
                "renew its certificate"
            }
            Some(Error::InvalidCertificate(_)) => {
                "give its CA certificate, or its own if that is self-signed, with --source-cacert"
            }
            _ if ["AUTH", "NOPERM"].iter().any(|word| text.contains(word)) => {
                "name a user that may do everything: redis://USER:PASSWORD@HOST:PORT"
            }
            _ if text.contains(": connect: ") => "check the host and the port",
            _ if !uri.tls => "if that port has TLS, write rediss://",
            Some(Error::InvalidMessage(_)) => "if that port has no TLS, write redis://",
            _ if self.source_cert.is_some() => {
                "check that the port has TLS, that its CA has issued --source-cert, and that --source-key belongs to it"
            }
            _ => {
                "give a client certificate with --source-cert and --source-key; if that port has no TLS, write redis://"
            }
        }
    }
}

/// The web's rules. With `--source-cacert` also what `openssl` makes without further options: a certificate that is in that file
/// itself, one with only a common name, and one of X.509 version 1.
#[derive(Debug)]
struct Verifier {
    strict: Arc<WebPkiServerVerifier>,
    roots: Arc<RootCertStore>,
    /// Those of `--source-cacert`.
    named: Vec<CertificateDer<'static>>,
    name: Option<String>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn has_issued(
        &self,
        (der, parsed): (&CertificateDer<'_>, &Certificate),
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> bool {
        if parsed.tbs_certificate().version() == Version::V1 {
            return self
                .named
                .iter()
                .any(|authority| self.has_signed(authority, parsed) == Some(true));
        }
        ParsedCertificate::try_from(der).is_ok_and(|certificate| {
            rustls::client::verify_server_cert_signed_by_trust_anchor(
                &certificate,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )
            .is_ok()
        })
    }

    fn has_signed(&self, authority: &[u8], certificate: &Certificate) -> Option<bool> {
        let authority = Certificate::from_der(authority).ok()?;
        let (issuer, body) = (authority.tbs_certificate(), certificate.tbs_certificate());
        let key = issuer.subject_public_key_info();
        let [key_id, signature_id] =
            [key.algorithm.to_der().ok()?, certificate.signature_algorithm().to_der().ok()?];
        let is = |der: &[u8], id: &[u8]| AnyRef::from_der(der).is_ok_and(|any| any.value() == id);
        let algorithm = self.algorithms.all.iter().find(|it| {
            is(&key_id, &it.public_key_alg_id()) && is(&signature_id, &it.signature_alg_id())
        })?;
        let (key, signature) =
            (key.subject_public_key.as_bytes()?, certificate.signature().as_bytes()?);
        let verdict = algorithm.verify_signature(key, &body.to_der().ok()?, signature);
        Some(verdict.is_ok() && body.issuer() == issuer.subject())
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let strict =
            self.strict.verify_server_cert(own, intermediates, server_name, ocsp_response, now);
        let parsed = Certificate::from_der(own).ok();
        let Some(parsed) = parsed.filter(|_| strict.is_err() && !self.named.is_empty()) else {
            return strict;
        };
        let body = parsed.tbs_certificate();
        if now.as_secs() < body.validity().not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet.into());
        }
        if now.as_secs() > body.validity().not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired.into());
        }
        // It stands for one key, whatever the host is called.
        if self.named.iter().any(|named| named[..] == own[..]) {
            return Ok(ServerCertVerified::assertion());
        }
        let has_other_names = !matches!(body.get_extension::<SubjectAltName>(), Ok(None));
        if has_other_names || !self.has_issued((own, &parsed), intermediates, now) {
            return strict;
        }
        let common_name = body.subject().common_name().ok().flatten();
        let presented = Vec::from_iter(common_name.map(|name| name.value().into_owned()));
        let expected = self.name.clone().unwrap_or_else(|| server_name.to_str().into_owned());
        if presented.iter().any(|name| name.eq_ignore_ascii_case(&expected)) {
            return Ok(ServerCertVerified::assertion());
        }
        let expected = server_name.to_owned();
        Err(CertificateError::NotValidForNameContext { expected, presented }.into())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.strict.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = Certificate::from_der(certificate);
        match parsed.and_then(|it| it.tbs_certificate().subject_public_key_info().to_der()) {
            Ok(key) => {
                verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
            }
            Err(_) => self.strict.verify_tls13_signature(message, certificate, signed),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}
