//! A checkpoint is loaded on trial while it is written, and given up if that fails.
//!
//! All replicas write the same data with the same build. If a bug made something of them that cannot be loaded, all would cut
//! their logs for it, the backups would have it too, and the shard would be gone when they have restarted.

use holdfast_engine::{LoadError, TrialLoad};
use std::cell::Cell;
use std::io::{self, Read, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

/// In a replica's folder: the name of the key that was last found not to load.
const KEY_FILE: &str = "unloadable-key";
/// Within one value it is looked after so many bytes whether the machine can hold a second copy.
const LOOK_EVERY_BYTES: u64 = 4 << 20;
/// Memory for a byte of the file, at most: a set of short numbers, while its table doubles.
const MEMORY_PER_BYTE: u64 = 16;

/// What a trial has found.
#[derive(Debug)]
pub(crate) enum Verdict {
    Loads,
    /// A value is too large to be held twice; the rest was not looked at.
    Untried,
    Unloadable(Unloadable),
}

#[derive(Debug)]
pub(crate) struct Unloadable {
    why: String,
    /// Database and name.
    key: Option<(u16, Vec<u8>)>,
}

impl Unloadable {
    /// What an operator is told. Names of keys are users' data, and go into a file in `folder`.
    pub(crate) fn explain(&self, folder: &Path) -> String {
        let Some((db, name)) = &self.key else { return self.why.clone() };
        let path = folder.join(KEY_FILE);
        let mut options = std::fs::OpenOptions::new();
        let file = options.write(true).create(true).truncate(true).mode(0o600).open(&path);
        let name = match file.and_then(|mut file| file.write_all(name)) {
            Ok(()) => format!("its name is in {}", path.display()),
            Err(error) => format!("its name could not be kept: {error}"),
        };
        format!("{}, in a key of database {db} ({name})", self.why)
    }
}

/// Tries the checkpoint of a state with `key_count` keys. A failure of `file` counts as the checkpoint's.
pub(crate) fn run(
    file: impl Read,
    key_count: u64,
    unused_memory: impl Fn() -> Option<u64>,
) -> Verdict {
    let (item_bytes, is_too_large) = (Cell::new(0), Cell::new(false));
    let file =
        Metered { file, item_bytes: &item_bytes, is_too_large: &is_too_large, unused_memory };
    let unloadable =
        |error: LoadError, key| Verdict::Unloadable(Unloadable { why: error.to_string(), key });
    let mut trial = match TrialLoad::new(file) {
        Ok(trial) => trial,
        Err(error) => return unloadable(error, None),
    };
    loop {
        match trial.step() {
            Ok(true) => item_bytes.set(0),
            Ok(false) if trial.key_count() == key_count => return Verdict::Loads,
            Ok(false) => {
                let why = format!("it has {} keys instead of {key_count}", trial.key_count());
                return Verdict::Unloadable(Unloadable { why, key: None });
            }
            Err(_) if is_too_large.get() => return Verdict::Untried,
            Err(error) => {
                return unloadable(error, trial.failed_key().map(|(db, name)| (db, name.to_vec())));
            }
        }
    }
}

/// Fails within an item that would take too much of the memory that is left.
struct Metered<'a, R, F> {
    file: R,
    item_bytes: &'a Cell<u64>,
    is_too_large: &'a Cell<bool>,
    unused_memory: F,
}

impl<R: Read, F: Fn() -> Option<u64>> Read for Metered<'_, R, F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(out)?;
        let before = self.item_bytes.get();
        let bytes = before + len as u64;
        self.item_bytes.set(bytes);
        if bytes / LOOK_EVERY_BYTES > before / LOOK_EVERY_BYTES
            && (self.unused_memory)().is_none_or(|unused| unused < bytes * MEMORY_PER_BYTE)
        {
            self.is_too_large.set(true);
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A file of strings of these lengths, whose keys are `0`, `1` and so on.
    fn file_of(lengths: &[u32]) -> Vec<u8> {
        let mut file = b"REDIS0004".to_vec();
        for (key, len) in (b'0'..).zip(lengths) {
            file.extend([0, 1, key, 0x80]);
            file.extend(len.to_be_bytes());
            file.resize(file.len() + *len as usize, b'x');
        }
        file.push(0xff);
        file
    }

    #[test]
    fn a_key_that_does_not_load_is_named_in_a_file_only() {
        let mut file = file_of(&[5, 5]);
        assert!(matches!(run(&file[..], 2, || None), Verdict::Loads));
        // The kind of the second value.
        file[9 + 8 + 5] = 99;
        let Verdict::Unloadable(found) = run(&file[..], 2, || None) else { panic!() };
        let folder = tempfile::tempdir().unwrap();
        assert!(found.explain(folder.path()).contains("unknown type of value"));
        assert_eq!(std::fs::read(folder.path().join(KEY_FILE)).unwrap(), b"1");
    }

    #[test]
    fn keys_that_are_left_out_or_written_twice_are_noticed() {
        for key_count in [1, 3] {
            let verdict = run(&file_of(&[5, 5])[..], key_count, || None);
            assert!(matches!(verdict, Verdict::Unloadable(Unloadable { key: None, .. })));
        }
    }

    #[test]
    fn a_value_is_not_held_twice_unless_there_is_room() {
        let tried = |lengths: &[u32], unused| {
            run(&file_of(lengths)[..], lengths.len() as u64, || Some(unused))
        };
        assert!(matches!(tried(&[3 << 20; 4], 0), Verdict::Loads));
        assert!(matches!(tried(&[9 << 20], 100 << 20), Verdict::Untried));
        assert!(matches!(tried(&[9 << 20], 200 << 20), Verdict::Loads));
    }
}
