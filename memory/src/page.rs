//! A page of a file as numbers that are stored without a system call, and stay when the process dies.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Deref;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::ptr::NonNull;
use std::sync::atomic::AtomicU64;

/// How many numbers a page has.
pub const WORDS: usize = 512;
const BYTES: usize = WORDS * size_of::<AtomicU64>();

pub struct Page(NonNull<[AtomicU64; WORDS]>);

// SAFETY: the mapping is this value's alone until it is dropped, and atomic numbers may be shared.
unsafe impl Send for Page {}
// SAFETY: as above.
unsafe impl Sync for Page {}

impl Page {
    /// The beginning of a file, which is made if need be.
    pub fn of_file(path: &Path) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        // Mapped, a bad sector would end the process at each start. Written anew, it is as if the file had been lost.
        if let Err(error) = file.read_exact_at(&mut [0; BYTES], 0) {
            if error.kind() != io::ErrorKind::UnexpectedEof {
                tracing::warn!(path = %path.display(), %error, "a file cannot be read, and is made anew");
            }
            // Every byte: a store into a hole of a file on a full disk would end the process.
            file.write_all_at(&[0; BYTES], 0)?;
        }
        Self::map(Some(&file))
    }

    /// Memory of this process only.
    pub fn anonymous() -> io::Result<Self> {
        Self::map(None)
    }

    fn map(file: Option<&File>) -> io::Result<Self> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let kind = libc::MAP_SHARED | if file.is_some() { 0 } else { libc::MAP_ANON };
        let fd = file.map_or(-1, AsRawFd::as_raw_fd);
        // SAFETY: a new mapping at an address of the system's choice touches no memory that is in use.
        let at = unsafe { libc::mmap(std::ptr::null_mut(), BYTES, access, kind, fd, 0) };
        let mapped = NonNull::new(at.cast()).filter(|_| at != libc::MAP_FAILED);
        mapped.map(Self).ok_or_else(io::Error::last_os_error)
    }
}

impl Deref for Page {
    type Target = [AtomicU64; WORDS];

    fn deref(&self) -> &Self::Target {
        // SAFETY: mapped until the value is dropped, aligned as pages are, and valid whatever it contains.
        unsafe { self.0.as_ref() }
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: mapped with this length, and nothing borrows from it any more.
        unsafe { libc::munmap(self.0.as_ptr().cast(), BYTES) };
    }
}
