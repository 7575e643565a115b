//! TLS for clients and operators: 1.2 and 1.3, session tickets, and certificates that are read again when their
//! files change.

use crate::mtls::operators::ClientsOrOperators;
use crate::short_chains::ShortChains;
use crate::text_file;
use anyhow::{Context, bail};
use rustls::crypto::{CipherSuiteCommon, CryptoProvider};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CipherSuite, RootCertStore, ServerConfig, SupportedCipherSuite, Tls12CipherSuite};
use std::ops::RangeInclusive;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock, PoisonError, RwLock};
use std::time::{Duration, SystemTime};
use tokio::signal::unix::Signal;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

/// Between looks at the files.
const LOOK_EVERY: Duration = Duration::from_secs(2);

/// Where the certificate, the key and perhaps the clients' authority are.
#[derive(Clone, Debug)]
pub struct TlsFiles {
    pub cert: PathBuf,
    pub key: PathBuf,
    pub client_ca: Option<PathBuf>,
    /// The cluster's internal authorities: their operators' certificates count like those of `client_ca`.
    pub operator_ca: Option<PathBuf>,
}

/// The present TLS settings; every handshake takes the newest.
#[derive(Clone)]
pub struct TlsSettings {
    /// With the Unix time at which the certificate ends.
    current: Arc<RwLock<(Arc<ServerConfig>, Duration)>>,
    /// Of the files before they were first read: it may be long until they are followed.
    first_stamp: Arc<Stamp>,
}

impl TlsSettings {
    /// Fails if a file cannot be used; an expired certificate can.
    pub fn load(files: &TlsFiles) -> anyhow::Result<Self> {
        let first_stamp = Arc::new(files.stamp());
        let config = Arc::new(files.load()?);
        let validity = files.validity()?;
        if !validity.contains(&now()) {
            // It starts all the same: clients that do not look at the date go on.
            tracing::error!(file = %files.cert.display(), "the certificate is not valid at this time");
        }
        Ok(Self { current: Arc::new(RwLock::new((config, *validity.end()))), first_stamp })
    }

    /// What the next handshake goes by.
    pub fn current(&self) -> Arc<ServerConfig> {
        self.current.read().unwrap_or_else(PoisonError::into_inner).0.clone()
    }

    /// The Unix time at which the certificate ends.
    pub fn expiry(&self) -> Duration {
        self.current.read().unwrap_or_else(PoisonError::into_inner).1
    }

    /// Loads the files again; a mistake in them leaves the present certificate in use.
    pub fn reload(&self, files: &TlsFiles) -> anyhow::Result<()> {
        let config = Arc::new(files.load()?);
        let validity = files.validity()?;
        if !validity.contains(&now()) {
            bail!("{} is not valid at this time", files.cert.display());
        }
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = (config, *validity.end());
        Ok(())
    }

    /// Reads the certificate again whenever its files change, and when told to (SIGHUP).
    pub async fn follow(self, files: TlsFiles, mut told: Signal) {
        let mut seen = Seen { stamp: self.first_stamp.to_vec(), refused: false };
        loop {
            let asked = tokio::select! {
                () = tokio::time::sleep(LOOK_EVERY) => false,
                _ = told.recv() => true,
            };
            // Their volume may hang, and the runtime has other duties.
            let (tls, files) = (self.clone(), files.clone());
            let look = move || {
                tls.look(&files, &mut seen, asked);
                seen
            };
            let Ok(after) = tokio::task::spawn_blocking(look).await else { return };
            seen = after;
        }
    }

    fn look(&self, files: &TlsFiles, seen: &mut Seen, asked: bool) {
        let stamp = files.stamp();
        let is_new = asked || stamp != seen.stamp;
        if !is_new && !seen.refused {
            return;
        }
        let result = self.reload(files);
        *seen = Seen { stamp, refused: result.is_err() };
        match result {
            Ok(()) => tracing::info!(file = %files.cert.display(), "certificate reloaded"),
            Err(error) if is_new => {
                tracing::warn!(
                    error = format!("{error:#}"),
                    "certificate cannot be used; the old one stays"
                );
            }
            Err(_) => {}
        }
    }
}

/// Of each file its inode, and when that was changed. The time of modification is whatever a tool sets it to.
type Stamp = Vec<Option<(u64, i64, i64)>>;

/// The files at the last look.
struct Seen {
    stamp: Stamp,
    /// They may become good without a new stamp: when their time comes, or their permissions change.
    refused: bool,
}

impl TlsFiles {
    /// Changes when any of the files does.
    fn stamp(&self) -> Stamp {
        [Some(&self.cert), Some(&self.key), self.client_ca.as_ref(), self.operator_ca.as_ref()]
            .into_iter()
            .flatten()
            .map(|path| std::fs::metadata(path).ok())
            .map(|meta| meta.map(|it| (it.ino(), it.ctime(), it.ctime_nsec())))
            .collect()
    }

    /// From when to when the process's own certificate is good, in Unix time.
    fn validity(&self) -> anyhow::Result<RangeInclusive<Duration>> {
        let chain = certificates(&self.cert)?;
        let own = Certificate::from_der(&chain[0])
            .with_context(|| format!("reading the dates of {}", self.cert.display()))?;
        let validity = own.tbs_certificate().validity();
        Ok(validity.not_before.to_unix_duration()..=validity.not_after.to_unix_duration())
    }

    fn load(&self) -> anyhow::Result<ServerConfig> {
        let chain = certificates(&self.cert)?;
        let reading = || format!("reading the private key {}", self.key.display());
        let key = text_file::read_pem(&self.key).with_context(reading)?;
        let key = PrivateKeyDer::from_pem_slice(&key).with_context(reading)?;
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13, &rustls::version::TLS12])
            .context("choosing TLS versions")?;
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(path) => {
                let mut verifier = client_verifier(path)?;
                if let Some(path) = &self.operator_ca {
                    let internal = client_verifier(path)?;
                    verifier = Arc::new(ClientsOrOperators { clients: verifier, internal });
                }
                builder.with_client_cert_verifier(Arc::new(ShortChains(verifier)))
            }
        };
        let mut config = builder
            .with_single_cert(chain, key)
            .with_context(|| format!("using the certificate {}", self.cert.display()))?;
        if self.client_ca.is_some() {
            // A resumed session would outlive its client's certificate, and get the next ticket.
            config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        } else {
            config.ticketer =
                rustls::crypto::aws_lc_rs::Ticketer::new().context("making ticket keys")?;
            // One ticket is enough for a client that comes back; each costs a record per handshake.
            config.send_tls13_tickets = 1;
        }
        config.ignore_client_order = true;
        Ok(config)
    }
}

/// Accepts the certificates that the authorities in a file have signed.
fn client_verifier(authorities: &Path) -> anyhow::Result<Arc<dyn ClientCertVerifier>> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(authorities)? {
        roots.add(certificate).context("reading an authority for client certificates")?;
    }
    WebPkiClientVerifier::builder_with_provider(roots.into(), provider())
        .build()
        .context("building the verifier of client certificates")
}

/// The library's algorithms with AES-128 first. It is as strong as the keys of the handshake, has 10 rounds instead of
/// 14, and comes with SHA-256, for which processors have instructions.
pub(crate) fn provider() -> Arc<CryptoProvider> {
    static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        let suites = &mut provider.cipher_suites;
        suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
        for suite in suites {
            *suite = lasting(crate::key_updates::bounded(*suite));
        }
        Arc::new(provider)
    });
    Arc::clone(&PROVIDER)
}

/// TLS 1.2 cannot change keys, so the library ends a connection after 2^24 replies with AES, in the middle of a command and as if in
/// order. OpenSSL, and so Redis, has no such limit. What this takes is never freed.
fn lasting(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    let SupportedCipherSuite::Tls12(inner) = suite else { return suite };
    let common = CipherSuiteCommon { confidentiality_limit: u64::MAX, ..inner.common };
    SupportedCipherSuite::Tls12(Box::leak(Box::new(Tls12CipherSuite { common, ..*inner })))
}

/// When a certificate ends, since the Unix epoch.
///
/// # Errors
/// If it cannot be read.
pub fn end_of(certificate: &CertificateDer<'_>) -> anyhow::Result<Duration> {
    let certificate =
        Certificate::from_der(certificate).context("reading a certificate's dates")?;
    Ok(certificate.tbs_certificate().validity().not_after.to_unix_duration())
}

/// Unix time.
fn now() -> Duration {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default()
}

/// The certificates of a PEM file: at least one.
pub fn certificates(path: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let reading = || format!("reading certificates from {}", path.display());
    let pem = text_file::read_pem(path).with_context(reading)?;
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    let found = found.with_context(reading)?;
    if found.is_empty() {
        bail!("{} holds no certificate", path.display());
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    /// Writes a certificate that ends with the year.
    fn write(files: &TlsFiles, last_year: i32) {
        let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(last_year, 12, 31);
        let key = KeyPair::generate().unwrap();
        std::fs::write(&files.cert, params.self_signed(&key).unwrap().pem()).unwrap();
        std::fs::write(&files.key, key.serialize_pem()).unwrap();
    }

    fn written(folder: &Path, name: &str, last_year: i32) -> TlsFiles {
        let at = |ending| folder.join(name).with_extension(ending);
        let files =
            TlsFiles { cert: at("crt"), key: at("key"), client_ca: None, operator_ca: None };
        write(&files, last_year);
        files
    }

    #[test]
    fn no_session_is_resumed_where_clients_show_certificates() {
        let folder = tempfile::tempdir().unwrap();
        let mut files = written(folder.path(), "own", 3000);
        let resumes = |files: &TlsFiles| {
            let config = files.load().unwrap();
            config.ticketer.enabled() || config.session_storage.can_cache()
        };
        assert!(resumes(&files));
        files.client_ca = Some(files.cert.clone());
        assert!(!resumes(&files));
    }

    #[test]
    fn only_keys_that_can_be_changed_wear_out() {
        for suite in &provider().cipher_suites {
            if let SupportedCipherSuite::Tls12(old) = suite {
                assert_eq!(old.common.confidentiality_limit, u64::MAX, "{suite:?}");
            }
        }
    }

    /// Brings the server what the client has to say, and the other way round.
    fn exchange(
        client: &mut rustls::ClientConnection,
        server: &mut rustls::ServerConnection,
    ) -> Result<(), rustls::Error> {
        let (mut there, mut back) = (Vec::new(), Vec::new());
        client.write_tls(&mut there).unwrap();
        server.read_tls(&mut &there[..]).unwrap();
        server.process_new_packets()?;
        if server.write_tls(&mut back).unwrap() > 0 {
            client.read_tls(&mut &back[..]).unwrap();
        }
        client.process_new_packets().map(|_| ())
    }

    #[test]
    fn a_client_may_change_its_keys_but_not_all_the_time() {
        use std::io::{Read as _, Write as _};
        let folder = tempfile::tempdir().unwrap();
        let files = written(folder.path(), "own", 3000);
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates(&files.cert).unwrap());
        let unbounded = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = rustls::ClientConfig::builder_with_provider(unbounded)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = "localhost".try_into().unwrap();
        let mut client = rustls::ClientConnection::new(Arc::new(config), name).unwrap();
        let mut server = rustls::ServerConnection::new(Arc::new(files.load().unwrap())).unwrap();
        while server.is_handshaking() {
            exchange(&mut client, &mut server).unwrap();
        }
        // However slow the machine is.
        #[cfg(feature = "simulation")]
        crate::clock::set_virtual(Duration::ZERO, 0);
        let refusal = (0..100_000).find_map(|count| {
            client.refresh_traffic_keys().unwrap();
            // With this in between the library takes any number, on both sides.
            client.writer().write_all(b"x").unwrap();
            server.writer().write_all(b"y").unwrap();
            let refusal = exchange(&mut client, &mut server).err().map(|error| (count, error));
            if refusal.is_none() {
                server.reader().read_exact(&mut [0]).unwrap();
                client.reader().read_exact(&mut [0]).unwrap();
            }
            refusal
        });
        let (count, error) = refusal.expect("all were taken");
        assert_eq!(error, rustls::PeerMisbehaved::TooManyKeyUpdateRequests.into());
        assert!(count >= 1000, "{count}");
    }

    #[test]
    fn a_certificate_and_key_saved_on_windows_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let files = written(folder.path(), "proxy", 2100);
        let expiry = TlsSettings::load(&files).unwrap().expiry();
        let [certs, keys] = [&files.cert, &files.key].map(|path| {
            text_file::tests::as_saved_on_windows(&std::fs::read_to_string(path).unwrap())
        });
        for (cert, key) in certs.into_iter().zip(keys) {
            std::fs::write(&files.cert, cert).unwrap();
            std::fs::write(&files.key, key).unwrap();
            assert_eq!(TlsSettings::load(&files).unwrap().expiry(), expiry);
        }
    }

    #[test]
    fn an_expired_certificate_does_not_take_the_place_of_a_good_one() {
        let folder = tempfile::tempdir().unwrap();
        let files = written(folder.path(), "own", 3000);
        let settings = TlsSettings::load(&files).unwrap();
        let good = settings.current();
        write(&files, 2021);
        let error = settings.reload(&files).unwrap_err().to_string();
        assert!(error.ends_with("is not valid at this time"), "{error}");
        assert!(Arc::ptr_eq(&settings.current(), &good));
        write(&files, 3001);
        settings.reload(&files).unwrap();
        assert!(!Arc::ptr_eq(&settings.current(), &good));
        assert_eq!(settings.expiry(), files.validity().unwrap().end().to_owned());
    }

    #[tokio::test]
    async fn a_certificate_is_taken_that_came_before_its_file_was_followed_and_has_the_same_date() {
        use tokio::signal::unix::{SignalKind, signal};
        let folder = tempfile::tempdir().unwrap();
        let (files, next) =
            (written(folder.path(), "own", 3000), written(folder.path(), "next", 3001));
        let settings = TlsSettings::load(&files).unwrap();
        let expiry = settings.expiry();
        for (from, to) in [(&next.cert, &files.cert), (&next.key, &files.key)] {
            let date = std::fs::metadata(to).unwrap().modified().unwrap();
            std::fs::File::open(from).unwrap().set_modified(date).unwrap();
            std::fs::rename(from, to).unwrap();
        }
        tokio::spawn(settings.clone().follow(files, signal(SignalKind::hangup()).unwrap()));
        let is_taken = async {
            while settings.expiry() == expiry {
                tokio::time::sleep(LOOK_EVERY / 10).await;
            }
        };
        tokio::time::timeout(10 * LOOK_EVERY, is_taken).await.unwrap();
    }

    #[test]
    fn a_certificate_that_was_refused_is_tried_again() {
        let folder = tempfile::tempdir().unwrap();
        let files = written(folder.path(), "own", 3000);
        let settings = TlsSettings::load(&files).unwrap();
        let (expiry, mut seen) = (settings.expiry(), Seen { stamp: Vec::new(), refused: false });
        write(&files, 2021);
        settings.look(&files, &mut seen, false);
        write(&files, 3001);
        seen.stamp = files.stamp();
        settings.look(&files, &mut seen, false);
        assert!(settings.expiry() > expiry);
    }
}
