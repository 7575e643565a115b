//! A checkpoint is loaded on trial while it is written, and given up if that fails.
//!
//! All replicas write the same data with the same build. If a bug made something of them that cannot be loaded, all would cut
//! their logs for it, the backups would have it too, and the shard would be gone when they have restarted.

use holdfast_engine::{LoadError, TrialLoad};
use std::cell::Cell;
use std::io::{self, Read};
use std::path::Path;

/// In a replica's folder: the name of the key that was last found not to load.
const KEY_FILE: &str = "unloadable-key";
/// After so many bytes it is looked whether the machine can hold a second copy of the value at hand.
const LOOK_EVERY_BYTES: u64 = 128 << 10;
/// Memory for a byte of the file, at most. A stream of nothing but groups takes 70, and most of that after its last byte was read.
const MEMORY_PER_BYTE: u64 = 128;
/// No value takes more while it is loaded than so many times what its whole shard does.
const MEMORY_PER_SHARD: u64 = 4;
/// Is taken to be unused where that is not known.
const UNUSED_ASSUMED: u64 = 64 << 20;

/// What is known of the state that is written.
#[derive(Clone, Copy)]
pub(crate) struct Contents {
    pub(crate) key_count: u64,
    pub(crate) memory_bytes: u64,
}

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
        let name = match holdfast_platform::private::write(&path, name) {
            Ok(()) => format!("its name is in {}", path.display()),
            Err(error) => format!("its name could not be kept: {error}"),
        };
        format!("{}, in a key of database {db} ({name})", self.why)
    }
}

/// Tries a checkpoint. A failure of `file` counts as the checkpoint's.
pub(crate) fn run(
    file: impl Read,
    Contents { key_count, memory_bytes }: Contents,
    unused_memory: impl Fn() -> Option<u64>,
) -> Verdict {
    let (item_bytes, is_too_large) = (Cell::new(0), Cell::new(false));
    let file = Metered {
        file,
        read_bytes: 0,
        item_bytes: &item_bytes,
        needed_max: memory_bytes.saturating_mul(MEMORY_PER_SHARD),
        is_too_large: &is_too_large,
        unused_memory,
    };
    let unloadable =
        |error: LoadError, key| Verdict::Unloadable(Unloadable { why: error.to_string(), key });
    let mut trial = match TrialLoad::new(file) {
        Ok(trial) => trial,
        Err(_) if is_too_large.get() => return Verdict::Untried,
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
    read_bytes: u64,
    item_bytes: &'a Cell<u64>,
    needed_max: u64,
    is_too_large: &'a Cell<bool>,
    unused_memory: F,
}

impl<R: Read, F: Fn() -> Option<u64>> Read for Metered<'_, R, F> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let len = self.file.read(out)?;
        let before = self.read_bytes;
        self.read_bytes += len as u64;
        self.item_bytes.set(self.item_bytes.get() + len as u64);
        // Between values too: waiters and the like stay until the end.
        let looks = self.read_bytes / LOOK_EVERY_BYTES > before / LOOK_EVERY_BYTES;
        let needed =
            ((self.item_bytes.get() + LOOK_EVERY_BYTES) * MEMORY_PER_BYTE).min(self.needed_max);
        if looks && (self.unused_memory)().unwrap_or(UNUSED_ASSUMED) < needed {
            self.is_too_large.set(true);
            return Err(io::ErrorKind::OutOfMemory.into());
        }
        Ok(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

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
        assert_matches!(run(&file[..], keys(2), || None), Verdict::Loads);
        // The kind of the second value.
        file[9 + 8 + 5] = 99;
        let Verdict::Unloadable(found) = run(&file[..], keys(2), || None) else { panic!() };
        let folder = tempfile::tempdir().unwrap();
        assert!(found.explain(folder.path()).contains("unknown type of value"));
        assert_eq!(std::fs::read(folder.path().join(KEY_FILE)).unwrap(), b"1");
    }

    #[test]
    fn keys_that_are_left_out_or_written_twice_are_noticed() {
        for key_count in [1, 3] {
            let verdict = run(&file_of(&[5, 5])[..], keys(key_count), || None);
            assert_matches!(verdict, Verdict::Unloadable(Unloadable { key: None, .. }));
        }
    }

    fn keys(key_count: u64) -> Contents {
        Contents { key_count, memory_bytes: u64::MAX }
    }

    fn is_tried(lengths: &[u32], memory_mib: u64, unused_mib: u64) -> bool {
        let contents = Contents { key_count: lengths.len() as u64, memory_bytes: memory_mib << 20 };
        match run(&file_of(lengths)[..], contents, || Some(unused_mib << 20)) {
            Verdict::Loads => true,
            Verdict::Untried => false,
            Verdict::Unloadable(found) => panic!("{found:?}"),
        }
    }

    #[test]
    fn a_value_is_not_held_twice_unless_there_is_room() {
        assert!(is_tried(&[100 << 10; 40], 1000, 100));
        assert!(!is_tried(&[100 << 10; 40], 1000, 1));
        assert!(!is_tried(&[9 << 20], 1000, 100));
        assert!(is_tried(&[9 << 20], 1000, 1200) && is_tried(&[9 << 20], 10, 100));
    }

    /// As long in the file as a stream with 300,000 groups, which takes 154 MiB while it is loaded.
    #[test]
    fn a_short_value_that_takes_much_memory_is_not_held_twice() {
        assert!(!is_tried(&[2_700_000], 120, 150));
    }
}
