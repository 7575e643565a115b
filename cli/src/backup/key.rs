//! `holdfast backup key`.

use super::source::StoreArgs;
use crate::cluster::ClusterArgs;
use crate::deployment::files::{lock, random_hex, write_secret};
use crate::output::say;
use anyhow::Context;
use holdfast_backup::KeyRing;
use holdfast_platform::text_file;
use std::os::unix::fs::{MetadataExt as _, chown};

pub(super) fn export(store: &StoreArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let path = store.config(cluster)?.key_file;
    // Only what can be used is worth keeping.
    let ring = KeyRing::load(&path)?;
    let text = text_file::read(&path).with_context(|| path.display().to_string())?;
    let keys: Vec<&str> = text.lines().map(str::trim).filter(|line| is_key(line)).collect();
    if cluster.json {
        say!("{}", serde_json::json!({ "current": ring.current().id(), "keys": keys }));
        return Ok(());
    }
    say!("# backup keys of Holdfast, the first one ({}) encrypts", ring.current().id());
    keys.iter().for_each(|key| say!("{key}"));
    Ok(())
}

pub(super) fn rotate(store: &StoreArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let path = store.config(cluster)?.key_file;
    KeyRing::load(&path)?;
    let (path, owner) = (path.canonicalize()?, path.metadata()?);
    let _lock = lock(path.parent().unwrap_or(&path))?;
    let text = format!("{}\n{}", random_hex::<32>(), text_file::read(&path)?);
    write_secret(&path, text.as_bytes())?;
    // Nodes may run as another user than the operator. A failure has been warned of, and must not hide that the key is there.
    let _ = chown(&path, Some(owner.uid()), Some(owner.gid()));
    std::fs::set_permissions(&path, owner.permissions())?;
    let id = KeyRing::load(&path)?.current().id();
    if cluster.json {
        say!("{}", serde_json::json!({ "current": id, "file": path }));
    } else {
        say!("key {id} is the first in {} now", path.display());
        say!(
            "export the keys again, and copy the file to each node that has its own; none needs a restart"
        );
    }
    Ok(())
}

fn is_key(line: &str) -> bool {
    !line.is_empty() && !line.starts_with('#')
}
