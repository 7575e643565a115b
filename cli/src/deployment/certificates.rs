//! The certificate authority of a cluster, and the certificates of its proxies and dashboards.

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose, date_time_ymd,
};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Files of a cluster's TLS folder.
pub(crate) const CA_CERT: &str = "ca.crt";
pub(crate) const SERVER_CERT: &str = "proxy.crt";
pub(crate) const SERVER_KEY: &str = "proxy.key";
pub(crate) const CA_KEY: &str = "ca.key";
/// Beside the TLS directory, for the sentinels.
pub(crate) const DASHBOARD_DIR: &str = "dashboard";

pub(super) const AUTHORITY_NAME: &str = "Holdfast cluster authority";
pub(crate) const PROXY_NAME: &str = "Holdfast proxy";
pub(crate) const DASHBOARD_NAME: &str = "Holdfast dashboard";

/// Apple's systems refuse server certificates that are valid for more than 825 days.
pub(crate) const SERVER_DAYS: u32 = 2 * 365;
/// For clients whose clocks are behind.
const BACKDATED_S: u64 = 7 * 24 * 3600;

/// A certificate with its key.
pub(crate) struct Files {
    pub(crate) cert: PathBuf,
    pub(crate) key: PathBuf,
}

impl Files {
    /// Those of a sentinel's dashboard, in the folder that sentinels get.
    pub(crate) fn of_dashboard(folder: &Path) -> Self {
        Self { cert: folder.join("dashboard.crt"), key: folder.join("dashboard.key") }
    }
}

/// Writes a new authority (`ca.crt`) and a certificate for `names` (host names or IP addresses;
/// `proxy.crt`, `proxy.key`) into the folder `tls`, which proxies get. The authority's key, which they do not
/// need, lies beside that folder.
pub fn create(tls: &Path, names: &[String]) -> anyhow::Result<()> {
    let proxies = Files { cert: tls.join(SERVER_CERT), key: tls.join(SERVER_KEY) };
    create_for(tls, [(PROXY_NAME, names, &proxies)])
}

/// The same for any number of subjects.
pub(crate) fn create_for<'a>(
    tls: &Path,
    subjects: impl IntoIterator<Item = (&'static str, &'a [String], &'a Files)>,
) -> anyhow::Result<()> {
    let authority = CertifiedIssuer::self_signed(authority_params(now_s())?, KeyPair::generate()?)
        .context("make the certificate authority")?;
    let authority_key = tls.with_file_name(CA_KEY);
    super::files::write_public(&tls.join(CA_CERT), authority.pem().as_bytes())?;
    super::files::write_secret(&authority_key, authority.key().serialize_pem().as_bytes())?;
    for (subject, names, files) in subjects {
        let key = KeyPair::generate()?;
        let certificate = server_params(subject, names, now_s())?
            .signed_by(&key, &authority)
            .with_context(|| format!("sign the certificate of {subject}"))?;
        super::files::write_secret(&files.key, key.serialize_pem().as_bytes())?;
        // Last: who finds it takes the rest to be there.
        super::files::write_public(&files.cert, certificate.pem().as_bytes())?;
    }
    Ok(())
}

/// Unix time.
pub(crate) fn now_s() -> u64 {
    holdfast_platform::clock::wall_ms() / 1000
}

/// When a certificate ends that is issued at `now_s`.
pub(super) fn end_s(now_s: u64, days: u32) -> u64 {
    super::authority::end_of(now_s, days).as_secs()
}

pub(super) fn set_validity(params: &mut CertificateParams, now_s: u64, end_s: u64) {
    let at = |unix_s| date_time_ymd(1970, 1, 1) + Duration::from_secs(unix_s);
    (params.not_before, params.not_after) = (at(now_s.saturating_sub(BACKDATED_S)), at(end_s));
}

pub(super) fn authority_params(now_s: u64) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::<String>::new())?;
    params.distinguished_name.push(DnType::CommonName, AUTHORITY_NAME);
    set_validity(&mut params, now_s, end_s(now_s, super::authority::AUTHORITY_DAYS));
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

pub(super) fn server_params(
    subject: &str,
    names: &[String],
    now_s: u64,
) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(names.to_vec())?;
    params.distinguished_name.push(DnType::CommonName, subject);
    set_validity(&mut params, now_s, end_s(now_s, SERVER_DAYS));
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}
