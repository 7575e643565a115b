//! Tells one mounting of a file system from the next. A volume that fails and is mounted again has lost what was not
//! synced, as in a loss of power, while its machine has run on.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Those that have a folder in `/sys/fs` for each device, for as long as it is mounted anywhere.
const KINDS: [&str; 3] = ["ext4", "xfs", "f2fs"];

/// Of the file system that has `path`; within one boot no number comes again. `None`: the system does not tell.
///
/// The id of the mount would not do: each container, and each start of a unit of systemd, has its own for the same cache.
pub fn number_of(path: &Path) -> Option<u64> {
    let device = path.ancestors().find_map(|it| fs::metadata(it).ok())?.dev();
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let device = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let folder =
        |kind| fs::metadata(Path::new("/sys/fs").join(kind).join(device.file_name()?)).ok();
    KINDS.into_iter().find_map(folder).map(|folder| folder.ino())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "needs root and a loop device: .ci/long"]
    fn a_volume_has_another_number_only_when_it_is_mounted_anew() {
        let root = tempfile::tempdir().unwrap();
        let after = |script: &str, folder: &str| {
            let mut shell = std::process::Command::new("sh");
            assert!(shell.args(["-ec", script]).current_dir(&root).status().unwrap().success());
            number_of(&root.path().join(folder))
        };
        let first =
            after("truncate -s 16M disk; mkfs.ext4 -q disk; mkdir a b; mount -o loop disk a", "a");
        let bound = after("mount --bind a b; umount a", "b/not-made-yet");
        let second = after("umount b; mount -o loop disk a", "a");
        after("umount a", "a");
        assert!(first.is_some() && bound == first, "{first:?}, {bound:?}");
        assert!(second.is_some() && second != first);
    }
}
