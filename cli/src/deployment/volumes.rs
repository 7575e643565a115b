//! What `init` does for the volumes of deploy/docker-compose.yml, whose image has no shell to do it with.
//!
//! The options are variables, because an image of an earlier release must run with the same compose file.

use super::{backup_keys, tree};
use crate::output::say;
use anyhow::{Context, ensure};
use holdfast_platform::config_file::parse_hex;
use holdfast_platform::folder_lock::FolderLock;
use holdfast_platform::private;
use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug, Clone)]
pub(crate) struct VolumeArgs {
    /// Keep a copy of the backup keys in FILE, again at each run. A new cluster takes its keys from there.
    #[arg(long, env = "HOLDFAST_KEY_COPY", value_name = "FILE")]
    key_copy: Option<PathBuf>,
    /// The user that the processes run as: it gets all files that are written here, and the volumes.
    #[arg(long, env = "HOLDFAST_OWNER", value_name = "UID:GID", value_parser = owner, hide = true)]
    owner: Option<(u32, u32)>,
    /// Where all other volumes are mounted. Backups in its `former-backups` move to its `backups`.
    #[arg(long, env = "HOLDFAST_VOLUMES", value_name = "DIR", hide = true)]
    volumes: Option<PathBuf>,
}

fn owner(text: &str) -> Result<(u32, u32), &'static str> {
    let parsed =
        text.split_once(':').and_then(|(user, group)| user.parse().ok().zip(group.parse().ok()));
    parsed.ok_or("expected two numbers, such as 65532:65532")
}

impl VolumeArgs {
    /// For a new cluster: the keys of its predecessor, so that it can restore that one's backups.
    pub(crate) fn adopt_keys(&self, key_file: &Path) -> anyhow::Result<()> {
        match &self.key_copy {
            Some(copy) if copy.try_exists()? => backup_keys::merge(copy, key_file),
            _ => Ok(()),
        }
    }

    /// `written`: the directories that `init` writes into.
    pub(crate) fn prepare(&self, key_file: &Path, written: &[&Path]) -> anyhow::Result<()> {
        if let Some(copy) = self.key_copy.as_ref().filter(|_| key_file.exists()) {
            backup_keys::merge(key_file, copy)?;
        }
        let volumes = self.volumes.as_deref().map(entries).unwrap_or_default();
        // Running processes would lose access to their files.
        let is_running =
            volumes.iter().flat_map(|it| entries(it)).any(|it| FolderLock::is_held(&it));
        if let Some(root) = self.volumes.as_ref().filter(|_| !is_running) {
            move_backups(&root.join("former-backups"), &root.join("backups"))?;
        }
        let Some((user, group)) = self.owner else { return Ok(()) };
        let is_foreign = |path: &&Path| path.metadata().is_ok_and(|it| it.uid() != user);
        let foreign: Vec<_> = volumes.iter().map(PathBuf::as_path).filter(is_foreign).collect();
        let is_in_use = |volume: &&Path| entries(volume).iter().any(|it| FolderLock::is_held(it));
        ensure!(
            !foreign.iter().any(is_in_use),
            "processes run as another user than {user}: stop them first (`docker compose stop`), or set HOLDFAST_USER to theirs"
        );
        let give = |path: &Path| {
            tree::give_to(path, user, group)
                .with_context(|| format!("give {} to {user}:{group}", path.display()))
        };
        for volume in foreign {
            if !volume.ends_with("backups") {
                give(volume)?;
                continue;
            }
            // A directory of the host, which may hold other things too.
            for cluster in clusters(volume) {
                give(&cluster)?;
                private::restrict(&cluster);
            }
            chown(volume, Some(user), Some(group))
                .context("give the backups' directory to the processes")?;
        }
        written.iter().try_for_each(|path| give(path))
    }
}

fn move_backups(former: &Path, store: &Path) -> anyhow::Result<()> {
    for cluster in clusters(former) {
        let moved = store.join(cluster.file_name().unwrap_or_default());
        // It also exists if both are the same volume.
        if !moved.exists() {
            tree::relocate(&cluster, &moved)
                .with_context(|| format!("move {}", cluster.display()))?;
            if let Ok(owner) = store.metadata() {
                tree::give_to(&moved, owner.uid(), owner.gid())?;
            }
            private::restrict(&moved);
            say!("moved {} to {}", cluster.display(), moved.display());
        }
    }
    Ok(())
}

/// A store has a directory for each cluster, named by its id.
fn clusters(store: &Path) -> impl Iterator<Item = PathBuf> {
    let is_id = |name: &std::ffi::OsStr| name.to_str().and_then(parse_hex::<16>).is_some();
    entries(store)
        .into_iter()
        .filter(move |path| path.is_dir() && path.file_name().is_some_and(is_id))
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
