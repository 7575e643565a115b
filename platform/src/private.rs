//! Keeps users' data and secrets from the other users of the machine.

use rustix::fs::Mode;
use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

const GROUP_AND_OTHERS: u32 = 0o077;
const OTHERS: u32 = 0o007;
const STICKY: u32 = 0o1000;

/// From now on, whatever this process or its libraries create is for its own user only.
pub fn restrict_new_files() {
    rustix::process::umask(Mode::RWXG | Mode::RWXO);
}

/// Creates a directory for its owner only, or [`restrict`]s the one that exists.
///
/// Missing parents stay open: other users' processes may have their directories beside this one.
pub fn create_dir(path: &Path) -> io::Result<()> {
    let is_missing = |parent: &&Path| !parent.as_os_str().is_empty() && !parent.exists();
    let missing: Vec<_> = path.ancestors().skip(1).take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    for parent in missing {
        // Fails if another user's process created it meanwhile.
        let _ = fs::set_permissions(parent, Permissions::from_mode(0o755));
    }
    restrict(path);
    Ok(())
}

/// Leaves a file or directory that everybody can access to its owner. Access for a group alone was granted on purpose,
/// and stays; so does a shared directory such as `/tmp`.
pub fn restrict(path: &Path) {
    let Ok(mode) = path.metadata().map(|found| found.permissions().mode()) else { return };
    if mode & OTHERS != 0
        && mode & STICKY == 0
        && let Err(error) =
            fs::set_permissions(path, Permissions::from_mode(mode & !GROUP_AND_OTHERS))
    {
        tracing::warn!(path = %path.display(), %error, "cannot take access away from other users");
    }
}

/// Writes a file that only this user can read. It is not synced.
pub fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let mut options = std::fs::OpenOptions::new();
    let mut file = options.write(true).create(true).truncate(true).mode(0o600).open(path)?;
    io::Write::write_all(&mut file, bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        path.metadata().unwrap().permissions().mode() & 0o7777
    }

    #[test]
    fn a_new_directory_is_private_and_its_parents_are_not() {
        let root = tempfile::tempdir().unwrap();
        create_dir(&root.path().join("data/node-1")).unwrap();
        assert_eq!(["data", "data/node-1"].map(|it| mode(&root.path().join(it))), [0o755, 0o700]);
    }

    #[test]
    fn an_existing_directory_is_closed_unless_it_is_shared_on_purpose() {
        let root = tempfile::tempdir().unwrap();
        for (before, after) in [(0o755, 0o700), (0o750, 0o750), (0o1777, 0o1777)] {
            fs::set_permissions(root.path(), Permissions::from_mode(before)).unwrap();
            create_dir(root.path()).unwrap();
            assert_eq!(mode(root.path()), after);
        }
    }
}
