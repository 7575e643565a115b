//! Renews the certificates that proxies and dashboards show to clients.
//!
//! Key, names and authority stay, so one file is replaced and clients need nothing new. Certificates from another
//! authority are left alone.

use super::certificates::{self, CA_CERT, CA_KEY, Files, SERVER_CERT, SERVER_KEY};
use super::files;
use anyhow::Context;
use holdfast_platform::{text_file, tls};
use rcgen::{Issuer, KeyPair};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

/// Renews what has less than a third of its lifetime left at `now_s`, or is not valid yet; returns the files written.
/// `root` holds `ca.key`, `tls/` and perhaps `dashboard/`.
///
/// Nothing outlasts the authority: clients must be given a new one, and the warnings of `status` announce that.
pub(crate) fn renew_due(root: &Path, now_s: u64) -> anyhow::Result<Vec<PathBuf>> {
    let Some(signer) = Signer::open(root)? else { return Ok(Vec::new()) };
    let is_due = |start_s: u64, end_s: u64| {
        let is_ending = end_s.saturating_sub(now_s) < end_s.saturating_sub(start_s) / 3;
        now_s < start_s || (is_ending && end_s < signer.end_s)
    };
    signer.renew(root, now_s, certificates::SERVER_DAYS, is_due)
}

/// Renews all for `days`. If the authority ends before them, it is extended, and `ca.crt` is among the files written.
pub(crate) fn renew_all(root: &Path, now_s: u64, days: u32) -> anyhow::Result<Vec<PathBuf>> {
    let Some(mut signer) = Signer::open(root)? else { return Ok(Vec::new()) };
    let mut written = Vec::new();
    if signer.end_s < certificates::end_s(now_s, days) {
        let mut params = certificates::authority_params(now_s)?;
        let days = days.max(super::authority::AUTHORITY_DAYS);
        signer.end_s = certificates::end_s(now_s, days);
        certificates::set_validity(&mut params, now_s, signer.end_s);
        let (path, extended) = (root.join("tls").join(CA_CERT), params.self_signed(&signer.key)?);
        // In front: clients take the first one with the issuer's name.
        files::write_public(
            &path,
            &[extended.pem().into_bytes(), text_file::read_pem(&path)?].concat(),
        )?;
        written.push(path);
    }
    written.extend(signer.renew(root, now_s, days, |_, _| true)?);
    Ok(written)
}

struct Signer {
    key: KeyPair,
    certificate: Certificate,
    end_s: u64,
}

impl Signer {
    /// `None` if the operator keeps the key elsewhere, or clients trust another authority.
    fn open(root: &Path) -> anyhow::Result<Option<Self>> {
        let (key, trusted) = (root.join(CA_KEY), root.join("tls").join(CA_CERT));
        if !key.exists() || !trusted.exists() {
            return Ok(None);
        }
        let key = read_key(&key)?;
        let certificate = read_certificates(&trusted)?.into_iter().find(|it| is_of(it, &key));
        let is_made_here = |it: &Certificate| {
            it.tbs_certificate().subject().to_string()
                == format!("CN={}", certificates::AUTHORITY_NAME)
        };
        let signer = |certificate| Self { end_s: validity_s(&certificate).1, key, certificate };
        Ok(certificate.filter(is_made_here).map(signer))
    }

    fn renew(
        &self,
        root: &Path,
        now_s: u64,
        days: u32,
        is_due: impl Fn(u64, u64) -> bool,
    ) -> anyhow::Result<Vec<PathBuf>> {
        let tls = root.join("tls");
        let subjects = [
            (
                certificates::PROXY_NAME,
                Files { cert: tls.join(SERVER_CERT), key: tls.join(SERVER_KEY) },
            ),
            (
                certificates::DASHBOARD_NAME,
                Files::of_dashboard(&root.join(certificates::DASHBOARD_DIR)),
            ),
        ];
        let issuer = Issuer::new(certificates::authority_params(now_s)?, &self.key);
        let mut written = Vec::new();
        for (subject, files) in subjects.into_iter().filter(|(_, files)| files.cert.exists()) {
            let present = read_certificates(&files.cert)?.remove(0);
            let (start_s, end_s) = validity_s(&present);
            let is_ours =
                present.tbs_certificate().issuer() == self.certificate.tbs_certificate().subject();
            if !is_ours || !is_due(start_s, end_s) {
                continue;
            }
            let mut params = certificates::server_params(subject, &names(&present)?, now_s)?;
            certificates::set_validity(
                &mut params,
                now_s,
                certificates::end_s(now_s, days).min(self.end_s),
            );
            let renewed = params.signed_by(&read_key(&files.key)?, &issuer)?.pem();
            replace_first(&files.cert, &renewed)?;
            written.push(files.cert);
        }
        Ok(written)
    }
}

/// The rest of the chain stays.
fn replace_first(path: &Path, certificate: &str) -> anyhow::Result<()> {
    let chain = String::from_utf8(text_file::read_pem(path)?)?;
    let rest = chain.split_once("-----END CERTIFICATE-----").map_or("", |(_, rest)| rest);
    let text = format!("{certificate}{}", rest.trim_start());
    // The file may hold the key as well.
    let write =
        if text.contains("PRIVATE KEY") { files::write_secret } else { files::write_public };
    write(path, text.as_bytes())
}

fn read_key(path: &Path) -> anyhow::Result<KeyPair> {
    let reading = || format!("read the key {}", path.display());
    KeyPair::from_pem(&text_file::read(path).with_context(reading)?).with_context(reading)
}

/// At least one.
fn read_certificates(path: &Path) -> anyhow::Result<Vec<Certificate>> {
    let parsed = tls::certificates(path)?.into_iter().map(|der| Certificate::from_der(&der));
    parsed.collect::<Result<_, _>>().with_context(|| format!("read {}", path.display()))
}

fn is_of(certificate: &Certificate, key: &KeyPair) -> bool {
    let public = &certificate.tbs_certificate().subject_public_key_info().subject_public_key;
    public.raw_bytes() == key.public_key_raw()
}

/// Start and end, in Unix time.
fn validity_s(certificate: &Certificate) -> (u64, u64) {
    let validity = certificate.tbs_certificate().validity();
    (
        validity.not_before.to_unix_duration().as_secs(),
        validity.not_after.to_unix_duration().as_secs(),
    )
}

/// The host names and addresses that it is good for.
pub(super) fn names(certificate: &Certificate) -> anyhow::Result<Vec<String>> {
    let extension = certificate.tbs_certificate().get_extension::<SubjectAltName>()?;
    let name = |name: GeneralName| match name {
        GeneralName::DnsName(host) => Some(host.to_string()),
        GeneralName::IpAddress(octets) => {
            let v4 = <[u8; 4]>::try_from(octets.as_bytes()).map(IpAddr::from);
            let v6 = <[u8; 16]>::try_from(octets.as_bytes()).map(IpAddr::from);
            v4.or(v6).ok().map(|address| address.to_string())
        }
        _ => None,
    };
    Ok(extension.into_iter().flat_map(|(_, names)| names.0).filter_map(name).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::UnixTime;
    use std::time::Duration;

    const DAY_S: u64 = 24 * 3600;
    const NAMES: [&str; 3] = ["db.example", "10.1.2.3", "::1"];

    /// A cluster's files, with a copy of `ca.crt` as `given-to-clients`; and the time.
    fn cluster() -> (tempfile::TempDir, u64) {
        let root = tempfile::tempdir().unwrap();
        let tls = root.path().join("tls");
        std::fs::create_dir(&tls).unwrap();
        certificates::create(&tls, &NAMES.map(str::to_owned)).unwrap();
        std::fs::copy(tls.join(CA_CERT), root.path().join("given-to-clients")).unwrap();
        (root, certificates::now_s())
    }

    fn is_accepted(root: &Path, at_s: u64) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add_parsable_certificates(tls::certificates(&root.join("given-to-clients")).unwrap());
        let provider = rustls::crypto::aws_lc_rs::default_provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider.into());
        let (verifier, at) =
            (verifier.build().unwrap(), UnixTime::since_unix_epoch(Duration::from_secs(at_s)));
        let chain = tls::certificates(&root.join("tls/proxy.crt")).unwrap();
        NAMES.into_iter().all(|name| {
            verifier.verify_server_cert(&chain[0], &[], &name.try_into().unwrap(), &[], at).is_ok()
        })
    }

    fn end_s(root: &Path, file: &str) -> u64 {
        validity_s(&read_certificates(&root.join("tls").join(file)).unwrap()[0]).1
    }

    #[test]
    fn a_certificate_lasts_two_years_and_is_renewed_before_it_ends() {
        let (root, now_s) = cluster();
        let (root, day) = (root.path(), |days: u64| now_s + days * DAY_S);
        assert!(is_accepted(root, day(729)) && is_accepted(root, now_s - DAY_S));
        assert!(!is_accepted(root, day(731)) && !is_accepted(root, now_s - 30 * DAY_S));
        assert_eq!(renew_due(root, day(400)).unwrap().len(), 0);
        assert_eq!(renew_due(root, day(500)).unwrap(), [root.join("tls/proxy.crt")]);
        assert!(is_accepted(root, day(500)) && is_accepted(root, day(1200)));
    }

    #[test]
    fn only_the_operator_extends_the_authority() {
        let (root, now_s) = cluster();
        let (root, late_s) = (root.path(), now_s + 9 * 365 * DAY_S);
        let first_end_s = end_s(root, CA_CERT);
        renew_due(root, late_s).unwrap();
        assert_eq!([end_s(root, SERVER_CERT), end_s(root, CA_CERT)], [first_end_s; 2]);
        assert!(renew_all(root, late_s, 730).unwrap().contains(&root.join("tls/ca.crt")));
        assert!(
            end_s(root, SERVER_CERT) > first_end_s
                && end_s(root, CA_CERT) > end_s(root, SERVER_CERT)
        );
        assert!(is_accepted(root, late_s), "by clients that do not have the new file yet");
    }

    #[test]
    fn the_chain_stays_and_so_does_a_certificate_from_elsewhere() {
        let (root, now_s) = cluster();
        let (root, path) = (root.path(), root.path().join("tls/proxy.crt"));
        let other = rcgen::generate_simple_self_signed(["other".to_owned()]).unwrap().cert.pem();
        std::fs::write(&path, text_file::read(&path).unwrap() + &other).unwrap();
        assert_eq!(renew_all(root, now_s, 90).unwrap().len(), 1);
        assert!(text_file::read(&path).unwrap().ends_with(&other));
        std::fs::write(&path, &other).unwrap();
        assert_eq!(renew_all(root, now_s, 90).unwrap().len(), 0);
    }
}
