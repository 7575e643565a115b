//! Keeps the backups of `up` and their key outside the data directory, so that they outlive it.
//!
//! The data directory has links to both, and the configuration names the links. The default place follows from the
//! data directory's path: a cluster that replaces a deleted one finds its predecessor's backups and key.

use super::layout::{BACKUP_KEY, BACKUPS};
use crate::deployment::{backup_keys, files, tree};
use crate::output::show;
use anyhow::Context;
use holdfast_platform::private;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

/// Of a file name, with a margin.
const NAME_BYTES_MAX: usize = 200;

/// `$XDG_DATA_HOME/holdfast/home-ann-holdfast-data` for `/home/ann/holdfast-data`. Clusters whose names collide share a
/// store, which keeps them apart by their ids.
fn default_for(data_dir: &Path) -> anyhow::Result<PathBuf> {
    let stated = std::env::var_os("XDG_DATA_HOME").map(PathBuf::from).filter(|it| it.is_absolute());
    let data_home = stated.or_else(|| Some(std::env::home_dir()?.join(".local/share")));
    let name = data_dir.to_string_lossy().trim_matches('/').replace('/', "-");
    let name = &name[name.ceil_char_boundary(name.len().saturating_sub(NAME_BYTES_MAX))..];
    Ok(data_home.context("this user has no home directory")?.join("holdfast").join(name))
}

/// Links the key, and the store if `has_local_store`, to `chosen` or the default directory. What the data directory
/// holds itself moves there; existing links stay.
pub(super) fn link(
    data_dir: &Path,
    chosen: Option<&Path>,
    has_local_store: bool,
) -> anyhow::Result<()> {
    let (key, store) = (data_dir.join(BACKUP_KEY), data_dir.join(BACKUPS));
    let links_store = has_local_store && !store.is_symlink();
    if chosen.is_some_and(|dir| dir.canonicalize().is_ok_and(|dir| dir == data_dir)) {
        return Ok(());
    }
    if store.is_symlink() && !store.exists() {
        let (store, target) = (store.display(), fs::read_link(&store)?);
        show(format_args!(
            "holdfast: {store} is a link to {}, which is missing: backups fail until it is back, or the link is removed\n",
            target.display()
        ));
    }
    if key.is_symlink() && !links_store {
        if chosen
            .is_some_and(|dir| dir.join(BACKUP_KEY).canonicalize().ok() != key.canonicalize().ok())
        {
            show(format_args!(
                "holdfast: --backup-dir is ignored: to change it, move the files, then remove the links {} and {}\n",
                store.display(),
                key.display()
            ));
        }
        return Ok(());
    }
    let dir = chosen.map_or_else(|| default_for(data_dir), |dir| Ok(std::path::absolute(dir)?))?;
    if !dir.exists() {
        private::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
    }
    if !key.is_symlink() {
        link_key(&key, &dir.join(BACKUP_KEY), super::layout::was_used(data_dir))?;
    }
    if links_store {
        let target = dir.join(BACKUPS);
        link_store(&store, &target, chosen.is_some())
            .with_context(|| format!("move {} to {}", store.display(), target.display()))?;
    }
    Ok(())
}

/// Removes the links that a copied data directory shares with its original, and keeps the key. Both have one cluster id, so
/// the copy's backups would otherwise displace the original's.
pub(super) fn detach(data_dir: &Path, original: &Path) -> anyhow::Result<()> {
    let shared = |name: &str| {
        let own = data_dir.join(name);
        let target = own.canonicalize().ok().filter(|_| own.is_symlink())?;
        (original.join(name).canonicalize().ok()? == target).then_some((own, target))
    };
    if let Some((key, target)) = shared(BACKUP_KEY) {
        let keys = fs::read(target)?;
        fs::remove_file(&key)?;
        files::write_secret(&key, &keys)?;
    }
    if let Some((store, target)) = shared(BACKUPS) {
        fs::remove_file(store)?;
        show(format_args!(
            "holdfast: this is a copy of {}, whose backups stay in {}; the copy gets a store of its own\n",
            original.display(),
            target.display()
        ));
    }
    Ok(())
}

fn link_key(key: &Path, target: &Path, was_used: bool) -> anyhow::Result<()> {
    if key.exists() {
        backup_keys::merge(key, target)?;
    } else if was_used && !target.exists() {
        warn_of_lost_key(key);
    }
    files::make_backup_key(target)?;
    let link = key.with_added_extension("link");
    let _ = fs::remove_file(&link);
    symlink(target, &link)
        .and_then(|()| fs::rename(&link, key))
        .with_context(|| format!("link {}", key.display()))
}

/// Backups are copied to another file system only if the operator has chosen it: they could fill the home directory's.
fn link_store(store: &Path, target: &Path, may_copy: bool) -> std::io::Result<()> {
    match (store.exists(), may_copy) {
        (true, true) => tree::relocate(store, target)?,
        (true, false) => fs::rename(store, target)?,
        (false, _) => {}
    }
    private::create_dir(target)?;
    symlink(target, store)
}

pub(super) fn warn_of_lost_key(key: &Path) {
    show(format_args!(
        "{} is missing; the new one cannot read earlier backups: run `holdfast backup create`. \
         If the old one turns up, append it to this file: both are needed from now on\n",
        key.display()
    ));
}

/// The other clusters with backups in the data directory's store, and when each last wrote there; the latest first.
pub(super) fn other_clusters(data_dir: &Path, own_id: &str) -> Vec<(jiff::Timestamp, String)> {
    let last_change = |cluster: &Path| {
        let parts = fs::read_dir(cluster).ok()?.flatten();
        parts.filter_map(|part| part.metadata().ok()?.modified().ok()).max()?.try_into().ok()
    };
    let clusters = fs::read_dir(data_dir.join(BACKUPS)).into_iter().flatten().flatten();
    let mut others: Vec<_> = clusters
        .filter_map(|it| Some((last_change(&it.path())?, it.file_name().into_string().ok()?)))
        .filter(|(_, id)| id != own_id && hex::decode(id).is_ok())
        .collect();
    others.sort_by(|a, b| b.cmp(a));
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backups_and_key_of_an_existing_data_directory_move_out_and_outlive_it() {
        let root = tempfile::tempdir().unwrap();
        let (data, outside) = (root.path().join("data"), root.path().join("outside"));
        fs::create_dir_all(data.join("backups/0a/full")).unwrap();
        fs::write(data.join(BACKUP_KEY), "own\n").unwrap();
        fs::create_dir(&outside).unwrap();
        fs::write(outside.join(BACKUP_KEY), "earlier\n").unwrap();
        for _ in 0..2 {
            link(&data, Some(&outside), true).unwrap();
        }
        fs::remove_dir_all(&data).unwrap();
        fs::create_dir(&data).unwrap();
        link(&data, Some(&outside), true).unwrap();
        assert_eq!(fs::read_to_string(data.join(BACKUP_KEY)).unwrap(), "own\nearlier\n");
        assert_eq!(other_clusters(&data, "0b")[0].1, "0a");
        assert_eq!(other_clusters(&data, "0a").len(), 0);
    }

    #[test]
    fn a_copied_data_directory_gets_a_store_of_its_own() {
        let root = tempfile::tempdir().unwrap();
        let [original, copy, first, second] =
            ["original", "copy", "first", "second"].map(|name| root.path().join(name));
        fs::create_dir(&original).unwrap();
        link(&original, Some(&first), true).unwrap();
        fs::create_dir(&copy).unwrap();
        for name in [BACKUPS, BACKUP_KEY] {
            symlink(first.join(name), copy.join(name)).unwrap();
        }
        detach(&copy, &original).unwrap();
        link(&copy, Some(&second), true).unwrap();
        assert_eq!(fs::read_link(copy.join(BACKUPS)).unwrap(), second.join(BACKUPS));
        let [own, former] = [second, first].map(|dir| fs::read(dir.join(BACKUP_KEY)).unwrap());
        assert_eq!(own, former);
    }

    #[test]
    fn backups_that_cannot_move_stay() {
        let root = tempfile::tempdir().unwrap();
        let (data, outside) = (root.path().join("data"), root.path().join("outside"));
        fs::create_dir_all(data.join("backups/0a")).unwrap();
        fs::create_dir_all(outside.join("backups/0b")).unwrap();
        assert!(link(&data, Some(&outside), true).is_err());
        assert!(data.join("backups/0a").exists() && outside.join("backups/0b").exists());
    }
}
