//! Moves and ownership changes of whole directories.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::Path;

/// Moves a directory that nobody writes to, also to another file system. `to` appears whole or not at all, and `from`
/// is removed only after that.
pub(crate) fn relocate(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {}
        renamed => return renamed,
    }
    let partial = to.with_added_extension("partial");
    let _ = fs::remove_dir_all(&partial);
    copy(from, &partial)
        .and_then(|()| fs::rename(&partial, to))
        .inspect_err(|_| drop(fs::remove_dir_all(&partial)))?;
    File::open(to.parent().unwrap_or(to))?.sync_all()?;
    fs::remove_dir_all(from)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let found = from.symlink_metadata()?;
    if found.is_symlink() {
        return symlink(fs::read_link(from)?, to);
    }
    if found.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy(&from.join(&name), &to.join(&name))?;
        }
    } else {
        fs::copy(from, to)?;
    }
    File::open(to)?.sync_all()
}

/// As `chown -R`; links are not followed. A directory changes after its content, so an interrupted run is resumed.
pub(crate) fn give_to(path: &Path, user: u32, group: u32) -> io::Result<()> {
    let found = path.symlink_metadata()?;
    if found.is_dir() {
        for entry in fs::read_dir(path)? {
            give_to(&entry?.path(), user, group)?;
        }
    }
    if (found.uid(), found.gid()) != (user, group) {
        lchown(path, Some(user), Some(group))?;
    }
    Ok(())
}
