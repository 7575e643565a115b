//! A reader for what is loaded into memory without anybody's promise that it fits.

use std::io::{self, Read};

/// Compressed values take up to ninety times as much.
const LOOK_EVERY_BYTES: usize = 64 << 10;

/// Fails once memory is short.
pub(super) struct WatchedReader<R, F> {
    file: R,
    is_short: F,
    unseen_bytes: usize,
    was_short: bool,
}

impl<R, F> WatchedReader<R, F> {
    pub(super) fn new(file: R, is_short: F) -> Self {
        Self { file, is_short, unseen_bytes: 0, was_short: false }
    }

    /// The rest of the file, if that is why reading has failed.
    pub(super) fn rest_if_short(self) -> Option<R> {
        self.was_short.then_some(self.file)
    }
}

impl<R: Read, F: Fn() -> bool> Read for WatchedReader<R, F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.unseen_bytes >= LOOK_EVERY_BYTES {
            (self.unseen_bytes, self.was_short) = (0, (self.is_short)());
        }
        if self.was_short {
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        let len = out.len().min(LOOK_EVERY_BYTES);
        let len = self.file.read(&mut out[..len])?;
        self.unseen_bytes += len;
        Ok(len)
    }
}
