//! Tells one mounting of a file system from the next. A volume that fails and is mounted again has lost what was not
//! synced, as in a loss of power, while its machine has run on.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Those that have a folder in `/sys/fs` for each device, for as long as it is mounted anywhere.
const KINDS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// In a folder: the boot id and the number of the mounting under which it was last used.
const FILE: &str = "mounting";

/// Whether the volume of `folder` was mounted anew since [`note`], within this `boot`.
pub fn has_changed(folder: &Path, boot: &str) -> bool {
    let noted = fs::read_to_string(folder.join(FILE)).unwrap_or_default();
    let former = noted.rsplit_once(' ').filter(|(of, _)| *of == boot);
    former.zip(number_of(folder)).is_some_and(|((_, former), now)| former != now.to_string())
}

/// The folder is used from now on.
pub fn note(folder: &Path, boot: &str) -> io::Result<()> {
    let text = number_of(folder).map(|number| format!("{boot} {number}")).unwrap_or_default();
    let path = folder.join(FILE);
    if fs::read_to_string(&path).unwrap_or_default() == text {
        return Ok(());
    }
    crate::durable::replace(&path, text.as_bytes())
}

/// Of the file system that has `path`; within one boot no number comes again. `None`: the system does not tell.
///
/// The id of the mount would not do: each container, and each start of a unit of systemd, has its own for the same cache.
fn number_of(path: &Path) -> Option<u64> {
    let folder = folder_of_device(path).or_else(|| folder_of_btrfs(path))?;
    Some(fs::metadata(folder).ok()?.ino())
}

fn folder_of_device(path: &Path) -> Option<PathBuf> {
    let device = fs::metadata(path).ok()?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let device = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let name = device.file_name()?;
    KINDS.into_iter().map(|kind| Path::new("/sys/fs").join(kind).join(name)).find(|it| it.exists())
}

/// It is named by a UUID, whose first and third word make the half of the file system's id that all subvolumes share.
fn folder_of_btrfs(path: &Path) -> Option<PathBuf> {
    let id = rustix::fs::statvfs(path).ok()?.f_fsid as u32;
    let mut folders = fs::read_dir("/sys/fs/btrfs").ok()?.filter_map(Result::ok);
    let is_it = |folder: &fs::DirEntry| {
        let uuid = u128::from_str_radix(&folder.file_name().to_string_lossy().replace('-', ""), 16);
        uuid.is_ok_and(|uuid| (uuid >> 96 ^ uuid >> 32) as u32 == id)
    };
    folders.find(is_it).map(|folder| folder.path())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root and a loop device: .ci/long"]
    fn a_volume_has_changed_only_when_it_is_mounted_anew() {
        let root = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"].map(|name| root.path().join(name));
        let run = |script: &str| {
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-ec", script]).current_dir(&root).status().unwrap().success());
        };
        run("truncate -s 16M disk; mkfs.ext4 -q disk; mkdir a b; mount -o loop disk a");
        note(&a, "boot").unwrap();
        run("mount --bind a b; umount a");
        let bound = has_changed(&b, "boot");
        run("umount b; mount -o loop disk a");
        let anew = ["boot", "next boot"].map(|boot| has_changed(&a, boot));
        note(&a, "boot").unwrap();
        let noted = has_changed(&a, "boot");
        run("umount a");
        assert_eq!((bound, anew, noted), (false, [true, false], false));
    }
}
