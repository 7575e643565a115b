//! The authority that certifies a cluster's processes to each other.
//!
//! It is not the one that clients trust, so it can be replaced without them.

use super::files;
use anyhow::{Context, ensure};
use holdfast_platform::clock;
use holdfast_platform::mtls::{Mode, MtlsConfig, Pem, Role};
use holdfast_platform::text_file;
use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    date_time_ymd,
};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Long, because every client needs a copy of the authority's certificate.
pub(super) const AUTHORITY_DAYS: u32 = 10 * 365;

/// The certificates of all authorities that are trusted.
pub(crate) const TRUSTED: &str = "internal-ca.crt";
/// The key, then the certificate, of the one that signs.
const SIGNER: &str = "internal-ca.key";

/// The signing authority of a folder, which also holds a `NAME.pem` (key and certificate) for each process.
pub struct Authority {
    folder: PathBuf,
    issuer: Issuer<'static, KeyPair>,
    certificate: String,
}

impl Authority {
    /// The holder of the command line's certificate.
    pub const OPERATOR: &str = "operator";
    /// How long certificates last by default. An expired one is an outage, and only `up` renews them unasked.
    pub const DAYS: u32 = 5 * 365;

    /// The `[internal-tls]` of `holder`, for files that lie in `folder`.
    pub fn config(folder: &Path, holder: &str, mode: Mode) -> MtlsConfig {
        let cert_file = folder.join(format!("{holder}.pem"));
        MtlsConfig { mode, cert_file, key_file: None, ca_file: folder.join(TRUSTED) }
    }

    /// The folder's authority; a new one if it never had any.
    pub fn open_or_create(folder: &Path) -> anyhow::Result<Self> {
        let is_new = !folder.join(SIGNER).try_exists()? && holders(folder)?.is_empty();
        if is_new { Self::create(folder) } else { Self::open(folder) }
    }

    pub(crate) fn open(folder: &Path) -> anyhow::Result<Self> {
        let path = folder.join(SIGNER);
        let context = || format!("read the authority's key {}", path.display());
        let text = text_file::read(&path).with_context(context)?;
        let (key, certificate) =
            text.split_at(text.find("-----BEGIN CERTIFICATE").with_context(context)?);
        let key = KeyPair::from_pem(key).with_context(context)?;
        let issuer = Issuer::new(authority_params(&key), key);
        Ok(Self { folder: folder.to_owned(), issuer, certificate: certificate.to_owned() })
    }

    /// A new authority, which signs from now on. The former ones stay trusted.
    pub(crate) fn create(folder: &Path) -> anyhow::Result<Self> {
        let key = KeyPair::generate()?;
        let certificate = authority_params(&key).self_signed(&key)?.pem();
        let path = folder.join(TRUSTED);
        let former = match text_file::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                Self::open(folder).map(|former| former.certificate).unwrap_or_default()
            }
            read => read.with_context(|| format!("read {}", path.display()))?,
        };
        // In this order a crash leaves no signer that is not trusted.
        files::write_public(&path, format!("{certificate}{former}").as_bytes())?;
        files::write_secret(&folder.join(SIGNER), (key.serialize_pem() + &certificate).as_bytes())?;
        Self::open(folder)
    }

    /// Writes a new key and certificate for `holder`, whose name begins with its role; says where.
    pub fn issue(&self, holder: &str, days: u32) -> anyhow::Result<PathBuf> {
        ensure!(
            !self.is_retired(),
            "{} is not among the authorities of {TRUSTED}: put the present key there, or `holdfast certificates add-authority`",
            self.folder.join(SIGNER).display()
        );
        let mut params = CertificateParams::new([role_of(holder)?.dns_name()])?;
        params.distinguished_name.push(DnType::CommonName, holder);
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ServerAuth, ClientAuth];
        // It is valid since long ago, for machines whose clocks are behind.
        params.not_before = date_time_ymd(1970, 1, 1);
        params.not_after = date_time_ymd(1970, 1, 1) + end_of(clock::wall_ms() / 1000, days);
        let key = KeyPair::generate()?;
        let certificate = params.signed_by(&key, &self.issuer)?.pem();
        let path = Self::config(&self.folder, holder, Mode::Require).cert_file;
        files::write_secret(&path, (key.serialize_pem() + &certificate).as_bytes())?;
        Ok(path)
    }

    /// Whether nobody would accept what it signs: its key was put back after another one had taken its place.
    fn is_retired(&self) -> bool {
        let bare = |pem: &str| pem.split_whitespace().collect::<String>();
        text_file::read(&self.folder.join(TRUSTED))
            .is_ok_and(|trusted| !bare(&trusted).contains(&bare(&self.certificate)))
    }

    /// As [`Self::issue`]; on a full disk, or with a retired key, the present one stays. The cluster must start: it can make room.
    pub(crate) fn refresh(&self, holder: &str) -> anyhow::Result<()> {
        let is_full = |error: &anyhow::Error| {
            let kind = error.downcast_ref().map(std::io::Error::kind);
            matches!(kind, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded))
        };
        let has_one = || Self::config(&self.folder, holder, Mode::Require).cert_file.exists();
        match self.issue(holder, Self::DAYS) {
            Err(error) if !(is_full(&error) || self.is_retired()) || !has_one() => Err(error),
            _ => Ok(()),
        }
    }

    /// Leaves this authority as the only trusted one, unless a certificate of the folder needs another.
    pub(crate) fn retire_others(&self) -> anyhow::Result<()> {
        for holder in holders(&self.folder)? {
            let present = Pem::read(&Self::config(&self.folder, &holder, Mode::Require))?;
            let future = Pem { authorities: self.certificate.clone().into_bytes(), ..present };
            ensure!(
                future.check(role_of(&holder)?).is_ok(),
                "{holder} would be locked out: run `holdfast certificates renew` first"
            );
        }
        files::write_public(&self.folder.join(TRUSTED), self.certificate.as_bytes())
    }
}

/// When a certificate ends that is issued at `unix_s`. A machine that has no battery starts in 1970, and is set right later.
pub(super) fn end_of(unix_s: u64, days: u32) -> Duration {
    const YEAR_2026_S: u64 = 1_767_225_600;
    Duration::from_secs(unix_s.max(YEAR_2026_S) + u64::from(days) * 24 * 3600)
}

/// Who has a certificate in `folder`.
pub(crate) fn holders(folder: &Path) -> anyhow::Result<Vec<String>> {
    let mut holders = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| format!("read {}", folder.display()))? {
        let file = entry?.file_name();
        let holder = file.to_str().and_then(|file| file.strip_suffix(".pem"));
        holders.extend(holder.filter(|holder| role_of(holder).is_ok()).map(str::to_owned));
    }
    holders.sort();
    Ok(holders)
}

/// The role that a name like `node-4` begins with.
pub(crate) fn role_of(holder: &str) -> anyhow::Result<Role> {
    let is_plain = holder.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let first = holder.split('-').next().unwrap_or_default();
    let role = Role::ALL.into_iter().find(|role| is_plain && role.to_string() == first);
    role.with_context(|| {
        format!("{holder} is no name like node-4, proxy-b, sentinel-1 or operator")
    })
}

/// The name follows from the key: authorities that are trusted together differ in it.
fn authority_params(key: &KeyPair) -> CertificateParams {
    let mut params = CertificateParams::default();
    let name = format!("Holdfast internal authority {}", hex::encode(&key.public_key_raw()[1..9]));
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = date_time_ymd(1970, 1, 1);
    // The processes do not check the dates of a trusted authority, so its end stops nothing.
    params.not_after = params.not_before + end_of(clock::wall_ms() / 1000, AUTHORITY_DAYS);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retired_key_that_is_put_back_replaces_no_certificate() {
        let folder = tempfile::tempdir().unwrap();
        Authority::create(folder.path()).unwrap();
        let former = std::fs::read(folder.path().join(SIGNER)).unwrap();
        let present = Authority::create(folder.path()).unwrap();
        let path = present.issue("node-1", 1).unwrap();
        present.retire_others().unwrap();
        let valid = std::fs::read(&path).unwrap();
        std::fs::write(folder.path().join(SIGNER), former).unwrap();
        let retired = Authority::open(folder.path()).unwrap();
        assert!(retired.issue("node-1", 1).is_err() && retired.refresh("node-2").is_err());
        retired.refresh("node-1").unwrap();
        assert_eq!(std::fs::read(&path).unwrap(), valid);
    }

    #[test]
    fn a_certificate_from_a_clock_that_was_never_set_lasts_when_it_is() {
        let [unset, set] = [0, 1_800_000_000].map(|now| end_of(now, Authority::DAYS).as_secs());
        assert!(unset > 1_900_000_000 && set == 1_800_000_000 + 5 * 365 * 86_400);
    }
}
