//! From the contents of the files to what handshakes go by.

use super::{MtlsConfig, Role};
use crate::handshakes::CHAIN_BYTES_MAX;
use crate::short_chains::ShortChains;
use anyhow::{Context as _, bail, ensure};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The contents of the files of an [`MtlsConfig`].
#[derive(PartialEq, Eq)]
pub struct Pem {
    pub chain: Vec<u8>,
    pub key: Vec<u8>,
    pub authorities: Vec<u8>,
}

impl Pem {
    /// Reads the files without looking into them.
    pub fn read(config: &MtlsConfig) -> anyhow::Result<Self> {
        let read = |path: &Path| {
            crate::text_file::read_pem(path).with_context(|| format!("read {}", path.display()))
        };
        let chain = read(&config.cert_file)?;
        let key = config.key_file.as_deref().map_or_else(|| Ok(chain.clone()), read)?;
        Ok(Self { chain, key, authorities: read(&config.ca_file)? })
    }

    /// Whether a process of this role would take them.
    pub fn check(&self, role: Role) -> anyhow::Result<()> {
        Credentials::new(self, role).map(drop)
    }
}

/// One state of the files, checked.
pub(super) struct Credentials {
    pub(super) client: Arc<ClientConfig>,
    pub(super) server: Arc<ServerConfig>,
    /// Of the process's own certificate, in Unix time.
    pub(super) expiry: Duration,
    authorities: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
}

impl Credentials {
    /// Judges the process's own certificate as its peers will: a mistake shows here, and not as their silence.
    pub(super) fn new(pem: &Pem, role: Role) -> anyhow::Result<Self> {
        let provider = crate::tls::provider();
        let chain = certificates(&pem.chain).context("cert-file")?;
        anyhow::ensure!(
            chain.iter().map(|it| it.len()).sum::<usize>() <= CHAIN_BYTES_MAX,
            "cert-file: the certificates take over {CHAIN_BYTES_MAX} bytes"
        );
        let key = PrivateKeyDer::from_pem_slice(&pem.key).context("no private key")?;
        let authorities = certificates(&pem.authorities).context("ca-file")?;
        let mut roots = RootCertStore::empty();
        authorities.iter().try_for_each(|ca| roots.add(ca.clone())).context("ca-file")?;
        let roots = Arc::new(roots);
        let of_clients =
            WebPkiClientVerifier::builder_with_provider(roots.clone(), provider.clone()).build()?;
        let of_servers =
            WebPkiServerVerifier::builder_with_provider(roots, provider.clone()).build()?;
        let of_clients: Arc<dyn ClientCertVerifier> = Arc::new(ShortChains(of_clients));
        let of_servers = Arc::new(ShortChains(of_servers));

        let (own, rest, now) = (&chain[0], &chain[1..], UnixTime::now());
        let named = role_of(own)?;
        ensure!(named == role, "the certificate is for the role {named}, not {role}");
        of_clients.verify_client_cert(own, rest, now).map_err(explain)?;
        of_servers.verify_server_cert(own, rest, &role.server_name(), &[], now).map_err(explain)?;
        let expiry = crate::tls::end_of(own)?;

        let mut client = ClientConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(of_servers)
            .with_client_auth_cert(chain.clone(), key.clone_key())?;
        let mut server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(Arc::clone(&of_clients))
            .with_single_cert(chain, key)?;
        // Connections are few and last long, and a resumed session would outlive its certificate.
        client.resumption = Resumption::disabled();
        server.send_tls13_tickets = 0;
        let (client, server) = (Arc::new(client), Arc::new(server));
        Ok(Self { client, server, expiry, authorities, verifier: of_clients })
    }

    /// Whether one of the former authorities is trusted no longer.
    pub(super) fn retires_any_of(&self, former: &Self) -> bool {
        former.authorities.iter().any(|authority| !self.authorities.contains(authority))
    }

    pub(super) fn trusts(&self, chain: &[CertificateDer<'_>]) -> bool {
        chain.split_first().is_some_and(|(own, rest)| {
            self.verifier.verify_client_cert(own, rest, UnixTime::now()).is_ok()
        })
    }
}

/// A certificate with several roles, by a wildcard for example, has none.
pub(super) fn role_of(certificate: &CertificateDer<'_>) -> anyhow::Result<Role> {
    let parsed = ParsedCertificate::try_from(certificate)?;
    let is_named = |role: &Role| verify_server_name(&parsed, &role.server_name()).is_ok();
    match Role::ALL.into_iter().filter(is_named).collect::<Vec<_>>()[..] {
        [role] => Ok(role),
        _ => bail!("the certificate must name exactly one role, such as {}", Role::Node.dns_name()),
    }
}

/// The library's words are about a peer.
fn explain(error: rustls::Error) -> anyhow::Error {
    use rustls::CertificateError::{BadSignature, Other, UnknownIssuer};
    match error {
        rustls::Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            anyhow::anyhow!("no authority of ca-file has signed the certificate")
        }
        rustls::Error::InvalidCertificate(Other(reason)) => anyhow::anyhow!("{reason}"),
        rustls::Error::InvalidCertificate(reason) => anyhow::anyhow!("{reason}"),
        other => other.into(),
    }
}

fn certificates(pem: &[u8]) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let found: Vec<_> = CertificateDer::pem_slice_iter(pem).collect::<Result<_, _>>()?;
    ensure!(!found.is_empty(), "it holds no certificate");
    Ok(found)
}
