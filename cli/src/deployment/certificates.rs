//! The certificate authority of a cluster, and the certificates of its proxies and dashboards.

use anyhow::Context;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose, IsCa,
    KeyPair, KeyUsagePurpose,
};
use std::path::{Path, PathBuf};

/// Files of a cluster's TLS folder.
pub(crate) const CA_CERT: &str = "ca.crt";
pub(crate) const SERVER_CERT: &str = "proxy.crt";
pub(crate) const SERVER_KEY: &str = "proxy.key";
const CA_KEY: &str = "ca.key";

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
    create_for(tls, [("Holdfast proxy", names, &proxies)])
}

/// The same for any number of subjects.
pub(crate) fn create_for<'a>(
    tls: &Path,
    subjects: impl IntoIterator<Item = (&'static str, &'a [String], &'a Files)>,
) -> anyhow::Result<()> {
    let authority = CertifiedIssuer::self_signed(authority_params()?, KeyPair::generate()?)
        .context("make the certificate authority")?;
    let authority_key = tls.with_file_name(CA_KEY);
    super::files::write_public(&tls.join(CA_CERT), authority.pem().as_bytes())?;
    super::files::write_secret(&authority_key, authority.key().serialize_pem().as_bytes())?;
    for (subject, names, files) in subjects {
        let key = KeyPair::generate()?;
        let certificate = server_params(subject, names)?
            .signed_by(&key, &authority)
            .with_context(|| format!("sign the certificate of {subject}"))?;
        super::files::write_secret(&files.key, key.serialize_pem().as_bytes())?;
        // Last: who finds it takes the rest to be there.
        super::files::write_public(&files.cert, certificate.pem().as_bytes())?;
    }
    Ok(())
}

fn authority_params() -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(Vec::<String>::new())?;
    params.distinguished_name.push(DnType::CommonName, "Holdfast cluster authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn server_params(subject: &str, names: &[String]) -> anyhow::Result<CertificateParams> {
    let mut params = CertificateParams::new(names.to_vec())?;
    params.distinguished_name.push(DnType::CommonName, subject);
    params.use_authority_key_identifier_extension = true;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    Ok(params)
}
