//! A folder for each process, with what it needs of a deployment's files and nothing else.

use super::files;
use crate::output::say;
use anyhow::Context;
use holdfast_platform::text_file;
use std::fs;
use std::path::{Path, PathBuf};

const OF_ALL: [&str; 2] = ["secret", "internal-ca.crt"];
const BY_ROLE: [(&str, &[&str]); 3] = [
    ("sentinel", &["dashboard/dashboard.crt", "dashboard/dashboard.key"]),
    ("node", &["backup.key", holdfast_backup::configuration::CLIENT_CA_FILE]),
    ("proxy", &["tls/proxy.crt", "tls/proxy.key"]),
];

/// Fills `to/NAME/` for each `NAME.toml` of a process in `from`. Running processes may be reading there.
pub(crate) fn hand_out(from: &Path, to: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(from).with_context(|| format!("read {}", from.display()))? {
        let config = entry?.file_name().to_string_lossy().into_owned();
        let Some((name, of_role)) = process(&config) else { continue };
        if name.starts_with("sentinel") {
            hand_out_former_secrets(from, &to.join(name))?;
        }
        let certificate = format!("{name}.pem");
        for file in OF_ALL.iter().chain(of_role).chain(&[certificate.as_str(), config.as_str()]) {
            copy(&from.join(file), &to.join(name).join(file))?;
        }
    }
    Ok(())
}

fn hand_out_former_secrets(from: &Path, to: &Path) -> anyhow::Result<()> {
    for entry in fs::read_dir(from)? {
        let file = entry?.file_name();
        if file.to_string_lossy().starts_with("secret.old") {
            copy(&from.join(&file), &to.join(&file))?;
        }
    }
    Ok(())
}

/// One of the copies, if a deployment was handed out into this folder.
pub(crate) fn handed_out_secret(to: &Path) -> Option<PathBuf> {
    let folders = fs::read_dir(to).ok()?.flatten();
    let of_process =
        folders.filter(|it| process(&format!("{}.toml", it.file_name().display())).is_some());
    of_process.map(|folder| folder.path().join("secret")).find(|secret| secret.exists())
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
    if to.ends_with("secret") || to.ends_with("backup.key") {
        keep_other_keys(
            to,
            &text_file::decode(&content).with_context(|| from.display().to_string())?,
        )?;
    }
    files::write_secret(to, &content)
}

/// The lines of a file that its new content lacks may be the last copies of keys that data are encrypted with.
fn keep_other_keys(path: &Path, new: &str) -> anyhow::Result<()> {
    let aside = path.with_added_extension("replaced");
    let [old, kept] = [path, &aside].map(|file| text_file::read(file).unwrap_or_default());
    let others = old.lines().filter(|line| !new.contains(line) && !kept.contains(line));
    let others: String = others.flat_map(|line| [line, "\n"]).collect();
    if !others.is_empty() {
        files::write_secret(&aside, (kept + &others).as_bytes())?;
        say!("{} had other keys: they are kept in {}", path.display(), aside.display());
    }
    Ok(())
}
