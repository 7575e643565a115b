//! Small file helpers: everything `up` writes appears whole or not at all.

use anyhow::{Context, ensure};
use holdfast_platform::config_file::to_hex;
use holdfast_platform::random;
use rustix::fs::{FlockOperation, XattrFlags, flock, fsetxattr, getxattr};
use rustix::io::Errno;
use std::fs::{File, Metadata, Permissions};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

const SECRET: u32 = 0o600;

pub(crate) fn write_public(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    write(path, bytes, 0o644)
}

/// Readable by the owner only. One that takes the place of another keeps its owner, and its group if that could read it.
pub(crate) fn write_secret(path: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    write(path, bytes, SECRET)
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> anyhow::Result<()> {
    // The disk may be full.
    let is_as_private = |former: Metadata| former.mode() & 0o007 == mode & 0o007;
    if path.metadata().is_ok_and(is_as_private) && std::fs::read(path).is_ok_and(|it| it == bytes) {
        return Ok(());
    }
    let write = || {
        let path = std::path::absolute(path)?;
        let folder = path.parent().unwrap_or(&path);
        // Of a name of its own: another process may write beside it.
        let mut file = tempfile::Builder::new()
            .permissions(Permissions::from_mode(mode))
            .tempfile_in(folder)?;
        // Whatever the umask is.
        file.as_file().set_permissions(Permissions::from_mode(mode))?;
        if let Ok(former) = std::fs::metadata(&path)
            && mode == SECRET
            && let Err(error) = keep_readers(file.as_file(), &path, &former)
        {
            let (path, user, group) = (path.display(), former.uid(), former.gid());
            eprintln!(
                "warning: {path} belonged to {user}:{group} and does not any more ({error}): see that its process can read it"
            );
        }
        file.write_all(bytes)?;
        file.as_file().sync_all()?;
        file.persist(&path)?;
        File::open(folder)?.sync_all()
    };
    write().with_context(|| format!("write {}", path.display()))
}

/// The processes may run as another user than the operator, and would notice only at their next start.
fn keep_readers(secret: &File, path: &Path, former: &Metadata) -> std::io::Result<()> {
    const ACL: &str = "system.posix_acl_access";
    // Not the group of a file that everybody could read: that was an oversight.
    let is_shared = former.mode() & 0o044 == 0o040;
    if is_shared {
        fchown(secret, None, Some(former.gid()))?;
        let mut acl = [0; 4096];
        // With a list the bit is its mask, and says nothing about the group.
        match getxattr(path, ACL, &mut acl[..]) {
            Ok(len) => fsetxattr(secret, ACL, &acl[..len], XattrFlags::empty())?,
            Err(Errno::NODATA | Errno::NOTSUP) => {
                secret.set_permissions(Permissions::from_mode(SECRET | 0o040))?;
            }
            Err(error) => return Err(error.into()),
        }
    }
    fchown(secret, Some(former.uid()), None)
}

/// Keeps other commands of this machine off a file or folder until what it returns is dropped.
pub(crate) fn lock(path: &Path) -> anyhow::Result<File> {
    let file = File::open(path).with_context(|| format!("open {}", path.display()))?;
    // Other errors are of file systems without such locks.
    let is_taken = flock(&file, FlockOperation::NonBlockingLockExclusive) == Err(Errno::WOULDBLOCK);
    ensure!(
        !is_taken,
        "another `holdfast` command is at work with {}: let it end first",
        path.display()
    );
    Ok(file)
}

/// Makes the key of the cluster's backups, unless there is one.
pub(crate) fn make_backup_key(path: &Path) -> anyhow::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    ensure!(
        !path.is_symlink(),
        "{} is a link to a key that is not there: is its volume mounted? Without the link a new key is made",
        path.display()
    );
    write_secret(path, format!("{}\n", random_hex::<32>()).as_bytes())
}

/// `N` random bytes as hexadecimal digits.
pub(crate) fn random_hex<const N: usize>() -> String {
    to_hex(&random::bytes::<N>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_to_a_key_that_is_away_is_not_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let link = folder.path().join("backup.key");
        std::os::unix::fs::symlink(folder.path().join("away/key"), &link).unwrap();
        assert!(make_backup_key(&link).is_err() && link.is_symlink());
    }

    #[test]
    fn files_of_one_stem_that_are_written_at_once_stay_apart() {
        let folder = tempfile::tempdir().unwrap();
        std::thread::scope(|scope| {
            for name in ["ca.crt", "ca.key"] {
                let path = folder.path().join(name);
                scope.spawn(move || {
                    for text in (0..50).map(|turn| format!("{name} {turn}")) {
                        write_secret(&path, text.as_bytes()).unwrap();
                        assert_eq!(std::fs::read_to_string(&path).unwrap(), text);
                        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
                    }
                });
            }
        });
    }

    #[test]
    fn a_secret_that_is_replaced_keeps_its_readers() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node-1.pem");
        write_secret(&path, b"old").unwrap();
        // Only root can give a file away.
        let _ = std::os::unix::fs::chown(&path, Some(1234), Some(4321));
        std::fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        let readers = || path.metadata().map(|it| (it.uid(), it.gid(), it.mode())).unwrap();
        let before = readers();
        write_secret(&path, b"new").unwrap();
        assert_eq!(readers(), before);
    }

    #[test]
    fn a_folder_is_changed_by_one_command_at_a_time() {
        let folder = tempfile::tempdir().unwrap();
        let _first = lock(folder.path()).unwrap();
        assert!(lock(folder.path()).unwrap_err().to_string().contains("at work"));
    }

    #[test]
    fn a_file_that_is_right_needs_no_room() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("secret");
        write_secret(&path, b"same").unwrap();
        let first = File::open(&path).unwrap();
        let is_first = || path.metadata().unwrap().ino() == first.metadata().unwrap().ino();
        write_secret(&path, b"same").unwrap();
        assert!(is_first());
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).unwrap();
        write_secret(&path, b"same").unwrap();
        assert!(!is_first(), "everybody could read it");
    }
}
