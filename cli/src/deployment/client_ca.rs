//! The CA that clients trust, on its way into backups and back.
//!
//! A cluster that takes the place of a lost one keeps its own CA. The lost one's CA cross-signs it (RFC 4210, section 4.4, "new
//! with old"), and the proxies send that certificate behind their own. So clients connect whichever of the two they trust, and no
//! key is replaced.

use super::certificates::{
    CA_CERT, CA_KEY, PROXY_NAME, SERVER_CERT, authority_params, now_s, server_params,
};
use super::files;
use anyhow::{Context, ensure};
use holdfast_backup::configuration::CLIENT_CA_FILE;
use holdfast_platform::{random, text_file};
use rcgen::{
    Issuer, KeyPair, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PublicKeyData, SerialNumber,
    SignatureAlgorithm,
};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use std::collections::BTreeSet;
use std::path::Path;
use x509_cert::der::Decode as _;

/// Writes what nodes put into backups into `config_dir`, beside their secret. They have the backup key, so it tells them nothing
/// that they could not read there. No cluster is kept from starting for want of it.
pub(crate) fn export(tls: &Path, config_dir: &Path) {
    let write = || {
        let parts = [tls.with_file_name(CA_KEY), tls.join(CA_CERT), tls.join(SERVER_CERT)];
        // An operator who has other certificates, or keeps the key elsewhere, has them after a loss too.
        if !parts.iter().all(|path| path.exists()) {
            return Ok(());
        }
        let [key, authority, chain] = parts.map(|path| read(&path));
        let text = format!("{}\n{}{}", key?.trim(), first(&authority?)?.pem, chain?);
        files::write_secret(&config_dir.join(CLIENT_CA_FILE), text.as_bytes())
    };
    if let Err(error) = write() {
        eprintln!("warning: backups may lack the clients' CA: {error:#}");
    }
}

/// The CA of a cluster as its backups hold it.
pub(crate) struct Former {
    issuer: Issuer<'static, KeyPair>,
    authority: Certificate,
    /// The proxies' certificate, then those by which still earlier CAs vouch for this one.
    chain: Vec<Certificate>,
}

impl Former {
    pub(crate) fn parse(exported: &str) -> anyhow::Result<Self> {
        let key = KeyPair::from_pem(exported).context("read the CA's key")?;
        let mut chain = certificates(exported)?;
        ensure!(chain.len() >= 2, "the backup has no certificate of the proxies");
        let authority = chain.remove(0);
        ensure!(
            authority.der_bytes() == key.public_key_raw() && chain[0].names_issuer(&authority),
            "the proxies' certificate was issued by a CA of your own: install it again"
        );
        Ok(Self { issuer: Issuer::new(authority_params(now_s())?, key), authority, chain })
    }

    /// What its clients trust, PEM.
    pub(crate) fn certificate(&self) -> &str {
        &self.authority.pem
    }

    /// What belongs behind the certificate of proxies whose CA is in the file `ca_cert`, PEM.
    pub(crate) fn vouch_for(&self, ca_cert: &Path) -> anyhow::Result<String> {
        let present = first(&read(ca_cert)?)?;
        if present.der_bytes() == self.authority.der_bytes() {
            return Ok(String::new());
        }
        ensure!(
            present.names_issuer(&self.authority),
            "{} is a CA of your own, which is left as it is",
            ca_cert.display()
        );
        let mut params = authority_params(now_s())?;
        // Both CAs have the same name: only these tell this certificate from a root.
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(SerialNumber::from(random::number()));
        let cross = params.signed_by(&present, &self.issuer).context("cross-sign the CA")?.pem();
        Ok(self.chain[1..].iter().fold(cross, |text, earlier| text + &earlier.pem))
    }

    /// Makes the proxies' certificate in the folder `tls` good for its clients too, and for the host names that they use.
    pub(crate) fn install(&self, tls: &Path) -> anyhow::Result<()> {
        let (path, ca_cert) = (tls.join(SERVER_CERT), tls.join(CA_CERT));
        let (vouchers, mut chain) = (self.vouch_for(&ca_cert)?, certificates(&read(&path)?)?);
        let own = chain.first().with_context(|| format!("{} is empty", path.display()))?;
        ensure!(
            own.names_issuer(&self.authority),
            "{} was issued by a CA of your own, and is left as it is",
            path.display()
        );
        let names = &own.names()? | &self.chain[0].names()?;
        if names != own.names()? {
            let key = KeyPair::from_pem(&read(&tls.with_file_name(CA_KEY))?)?;
            let params = server_params(PROXY_NAME, &Vec::from_iter(names), now_s())?;
            let issued = params.signed_by(own, &Issuer::new(authority_params(now_s())?, key))?;
            chain[0] = first(&issued.pem())?;
        }
        for voucher in certificates(&vouchers)? {
            if !chain.iter().any(|known| known.says_the_same(&voucher)) {
                chain.push(voucher);
            }
        }
        let text: String = chain.iter().map(|certificate| certificate.pem.as_str()).collect();
        files::write_public(&path, text.as_bytes())
    }
}

struct Certificate {
    pem: String,
    parsed: x509_cert::Certificate,
}

impl Certificate {
    /// By the name alone, which all CAs that Holdfast makes for clients share.
    fn names_issuer(&self, authority: &Self) -> bool {
        self.parsed.tbs_certificate().issuer() == authority.parsed.tbs_certificate().subject()
    }

    /// The extensions name the issuer's key.
    fn says_the_same(&self, other: &Self) -> bool {
        self.der_bytes() == other.der_bytes()
            && self.parsed.tbs_certificate().extensions()
                == other.parsed.tbs_certificate().extensions()
    }

    /// Host names and IP addresses.
    fn names(&self) -> anyhow::Result<BTreeSet<String>> {
        Ok(super::renewal::names(&self.parsed)?.into_iter().collect())
    }
}

/// For certificates that Holdfast has made, whose keys are points on one of these two curves.
impl PublicKeyData for Certificate {
    fn der_bytes(&self) -> &[u8] {
        self.parsed.tbs_certificate().subject_public_key_info().subject_public_key.raw_bytes()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        const P256_POINT_BYTES: usize = 65;
        match self.der_bytes().len() {
            P256_POINT_BYTES => &PKCS_ECDSA_P256_SHA256,
            _ => &PKCS_ECDSA_P384_SHA384,
        }
    }
}

fn certificates(text: &str) -> anyhow::Result<Vec<Certificate>> {
    let starts = text.match_indices("-----BEGIN CERTIFICATE-----");
    let parse = |(start, _)| {
        const END: &str = "-----END CERTIFICATE-----";
        let (body, _) = text[start..].split_once(END).context("a certificate is cut off")?;
        let pem = format!("{body}{END}\n");
        let der = CertificateDer::from_pem_slice(pem.as_bytes())?;
        Ok(Certificate { pem, parsed: x509_cert::Certificate::from_der(&der)? })
    };
    starts.map(parse).collect()
}

fn first(text: &str) -> anyhow::Result<Certificate> {
    certificates(text)?.into_iter().next().context("a file holds no certificate")
}

fn read(path: &Path) -> anyhow::Result<String> {
    text_file::read(path).with_context(|| format!("read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier as _;
    use rustls::pki_types::UnixTime;
    use std::path::PathBuf;

    /// The TLS folder of a new cluster.
    fn cluster(root: &Path, host: &str) -> PathBuf {
        let tls = root.join(host).join("tls");
        std::fs::create_dir_all(&tls).unwrap();
        super::super::certificates::create(&tls, &[host.to_owned()]).unwrap();
        tls
    }

    fn backed_up(tls: &Path) -> Former {
        export(tls, tls);
        Former::parse(&read(&tls.join(CLIENT_CA_FILE)).unwrap()).unwrap()
    }

    fn accepts(client: &Path, host: &'static str, server: &Path) -> bool {
        let mut roots = rustls::RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(client.join(CA_CERT)).unwrap()).unwrap();
        let provider = rustls::crypto::aws_lc_rs::default_provider().into();
        let verifier = WebPkiServerVerifier::builder_with_provider(roots.into(), provider);
        let chain = CertificateDer::pem_file_iter(server.join(SERVER_CERT)).unwrap();
        let (chain, host): (Vec<_>, _) = (chain.flatten().collect(), host.try_into().unwrap());
        let verifier = verifier.build().unwrap();
        verifier.verify_server_cert(&chain[0], &chain[1..], &host, &[], UnixTime::now()).is_ok()
    }

    #[test]
    fn clients_of_all_former_clusters_and_of_the_present_one_connect() {
        let root = tempfile::tempdir().unwrap();
        let hosts = ["first.example", "10.0.0.2", "third.example"];
        let [first, second, third] = hosts.map(|host| cluster(root.path(), host));
        assert!(!accepts(&first, hosts[1], &second));
        backed_up(&first).install(&second).unwrap();
        for _ in 0..2 {
            backed_up(&second).install(&third).unwrap();
        }
        for (client, host) in [&first, &second, &third].into_iter().zip(hosts) {
            assert!(accepts(client, host, &third), "{host}");
        }
        assert!(!accepts(&first, "other.example", &third));
        assert_eq!(certificates(&read(&third.join(SERVER_CERT)).unwrap()).unwrap().len(), 3);
    }

    #[test]
    fn an_operators_own_certificate_stays() {
        let root = tempfile::tempdir().unwrap();
        let [old, new] = ["old", "new"].map(|host| cluster(root.path(), host));
        let own = rcgen::generate_simple_self_signed(["new".to_owned()]).unwrap().cert.pem();
        std::fs::write(new.join(SERVER_CERT), &own).unwrap();
        let error = backed_up(&old).install(&new).unwrap_err().to_string();
        assert!(error.contains("a CA of your own"), "{error}");
        assert_eq!(read(&new.join(SERVER_CERT)).unwrap(), own);
    }
}
