//! Small file systems for nodes, which really fill. They are mounted within the run's own namespaces.

use anyhow::{Context, ensure};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Somebody else's file.
const BALLAST: &str = "ballast";

/// Dropped, they are unmounted.
#[derive(Default)]
pub(super) struct Disks(Vec<PathBuf>);

impl Disks {
    /// Makes a folder a disk of its own.
    pub(super) fn mount(&mut self, folder: &Path, megabytes: u32) -> anyhow::Result<()> {
        let options = format!("size={megabytes}m");
        let mut mount = Command::new("mount");
        let done = mount.args(["-t", "tmpfs", "-o", &options, "tmpfs"]).arg(folder).status();
        ensure!(done.context("run mount")?.success(), "{} is not mounted", folder.display());
        self.0.push(folder.to_owned());
        Ok(())
    }

    /// Takes all the room that is left on a disk; false if that folder is none.
    pub(super) fn fill(&self, folder: &Path) -> anyhow::Result<bool> {
        if !self.0.iter().any(|disk| disk == folder) {
            return Ok(false);
        }
        let (mut file, block) = (std::fs::File::create(folder.join(BALLAST))?, vec![0; 1 << 16]);
        loop {
            match file.write_all(&block) {
                Ok(()) => {}
                Err(error) if error.kind() == ErrorKind::StorageFull => return Ok(true),
                Err(error) => return Err(error).context("fill a disk"),
            }
        }
    }

    /// Gives that room back.
    pub(super) fn relieve(&self, folder: &Path) -> anyhow::Result<()> {
        match std::fs::remove_file(folder.join(BALLAST)) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            _ => Ok(()),
        }
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for folder in &self.0 {
            // What stays ends with the namespaces.
            let _ = Command::new("umount").arg("--lazy").arg(folder).status();
        }
    }
}
