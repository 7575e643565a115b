//! A folder for each process, with what it needs of a deployment's files and nothing else.

use super::files;
use anyhow::Context;
use std::fs;
use std::path::Path;

const OF_ALL: [&str; 2] = ["secret", "internal-ca.crt"];
const BY_ROLE: [(&str, &[&str]); 3] = [
    ("sentinel", &["dashboard/dashboard.crt", "dashboard/dashboard.key"]),
    ("node", &["backup.key"]),
    ("proxy", &["tls/proxy.crt", "tls/proxy.key"]),
];

/// Fills `to/NAME/` for each `NAME.toml` of a process in `from`. Running processes may be reading there.
pub(crate) fn hand_out(from: &Path, to: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(from).with_context(|| format!("read {}", from.display()))? {
        let config = entry?.file_name().to_string_lossy().into_owned();
        let Some((name, of_role)) = process(&config) else { continue };
        let certificate = format!("{name}.pem");
        for file in OF_ALL.iter().chain(of_role).chain(&[certificate.as_str(), config.as_str()]) {
            copy(&from.join(file), &to.join(name).join(file))?;
        }
    }
    Ok(())
}

/// Whose configuration file this is, and what its role needs.
fn process(file: &str) -> Option<(&str, &[&str])> {
    let name = file.strip_suffix(".toml")?;
    let (role, _) = name.split_once('-')?;
    BY_ROLE.into_iter().find(|(known, _)| *known == role).map(|(_, files)| (name, files))
}

fn copy(from: &Path, to: &Path) -> anyhow::Result<()> {
    // A deployment without internal TLS or without dashboards has fewer files.
    if !from.exists() {
        return Ok(());
    }
    let content = fs::read(from).with_context(|| format!("read {}", from.display()))?;
    let folder = to.parent().expect("it lies in a process's folder");
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    files::write_secret(to, &content)
}
