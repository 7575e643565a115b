//! TLS on the client's side: what the load generator and the operator's commands connect with.

use anyhow::Context;
use holdfast_platform::text_file;
use holdfast_platform::tls::certificates;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsConnector;

/// How to make TLS connections.
#[derive(Clone)]
pub struct ClientTls {
    connector: TlsConnector,
    /// The name that the certificate must have, if not that of the host which is dialed.
    pub server_name: Option<String>,
}

/// Client certificate for servers that require one.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct ClientCertificate {
    /// Certificate chain (PEM) for proxies that demand one. Default, except for `bench`: the operator's of the cluster file.
    #[arg(
        long,
        env = "HOLDFAST_CLIENT_CERT",
        value_name = "FILE",
        global = true,
        hide_short_help = true
    )]
    pub client_cert: Option<PathBuf>,
    /// Its private key (PEM), if that is not in the same file.
    #[arg(
        long,
        env = "HOLDFAST_CLIENT_KEY",
        value_name = "FILE",
        global = true,
        hide_short_help = true
    )]
    pub client_key: Option<PathBuf>,
}

/// A certificate chain and its key, which may be in the same file. `flag` names the key's file.
pub(crate) fn read_identity(
    cert: &Path,
    key: Option<&Path>,
    flag: &str,
) -> anyhow::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
    let (chain, key) = (certificates(cert)?, key.unwrap_or(cert));
    let context = || format!("read the private key in {} ({flag})", key.display());
    let pem = text_file::read_pem(key).with_context(context)?;
    Ok((chain, PrivateKeyDer::from_pem_slice(&pem).with_context(context)?))
}

impl ClientTls {
    /// Trusts `cacert`, or anything if `danger_accept_any`.
    pub fn new(cacert: Option<&Path>, danger_accept_any: bool) -> anyhow::Result<Self> {
        Self::showing(&ClientCertificate::default(), cacert, danger_accept_any)
    }

    /// The same with a certificate of its own.
    pub fn showing(
        own: &ClientCertificate,
        cacert: Option<&Path>,
        danger_accept_any: bool,
    ) -> anyhow::Result<Self> {
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .context("set up TLS")?;
        let builder = if danger_accept_any {
            builder.dangerous().with_custom_certificate_verifier(Arc::new(AcceptAny(provider)))
        } else {
            let path = cacert.context("TLS needs --cacert FILE (or --insecure)")?;
            builder.with_root_certificates(roots(path)?)
        };
        let config = match (&own.client_cert, own.client_key.as_deref()) {
            (Some(cert), key) => {
                let (chain, key) = read_identity(cert, key, "--client-key")?;
                builder.with_client_auth_cert(chain, key).context("use the client certificate")?
            }
            (None, Some(_)) => anyhow::bail!("--client-key needs --client-cert"),
            (None, None) => builder.with_no_client_auth(),
        };
        Ok(Self::with(config))
    }

    pub(crate) fn with(config: ClientConfig) -> Self {
        Self { connector: TlsConnector::from(Arc::new(config)), server_name: None }
    }

    pub fn connector(&self) -> &TlsConnector {
        &self.connector
    }
}

fn roots(path: &Path) -> anyhow::Result<RootCertStore> {
    let mut store = RootCertStore::empty();
    for certificate in certificates(path)? {
        store.add(certificate)?;
    }
    Ok(store)
}

/// Accepts any certificate (`--insecure`).
#[derive(Debug)]
struct AcceptAny(Arc<rustls::crypto::CryptoProvider>);

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls12_signature(message, cert, dss, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
