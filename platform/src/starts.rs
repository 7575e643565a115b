//! What tells a process from its predecessors on the same data directory: a counter on disk.
//!
//! A clock does not: after it was set back a new process would look older than the one before it, and
//! nobody would listen to it until the clock had caught up.

use std::fs;
use std::io;
use std::path::Path;

use crate::{durable, random};

const FILE: &str = "starts";

/// One start of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Start {
    /// Drawn when the directory was first used: numbers of another one say nothing about this one's.
    pub directory: u64,
    /// Counts the processes that used the directory, from 1.
    pub number: u64,
}

/// Counts a start; durable when it returns.
pub fn count(folder: &Path) -> io::Result<Start> {
    let path = folder.join(FILE);
    let former = match fs::read_to_string(&path) {
        Ok(text) => parse(&text).ok_or_else(|| {
            let text = format!("{} is damaged", path.display());
            io::Error::new(io::ErrorKind::InvalidData, text)
        })?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Start { directory: random::number(), number: 0 }
        }
        Err(error) => return Err(crate::durable::naming(&path, error)),
    };
    let start = Start { number: former.number + 1, ..former };
    write(folder, start).map(|()| start)
}

/// For a start that nobody has heard of.
pub fn take_back(folder: &Path, start: Start) -> io::Result<()> {
    write(folder, Start { number: start.number - 1, ..start })
}

/// For a start in an old copy of a directory: it is counted as the one after `last`.
pub fn skip(folder: &Path, start: Start, last: u64) -> io::Result<Start> {
    let start = Start { number: last + 1, ..start };
    write(folder, start).map(|()| start)
}

fn write(folder: &Path, start: Start) -> io::Result<()> {
    durable::replace(
        &folder.join(FILE),
        format!("{:016x} {}\n", start.directory, start.number).as_bytes(),
    )
}

/// Counts anew where the counter is damaged: as on a directory that was never used.
pub fn restart(folder: &Path) -> io::Result<Start> {
    fs::remove_file(folder.join(FILE))?;
    count(folder)
}

fn parse(text: &str) -> Option<Start> {
    let (directory, number) = text.trim_end().split_once(' ')?;
    let directory = u64::from_str_radix(directory, 16).ok()?;
    Some(Start { directory, number: number.parse().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_start_has_a_greater_number_and_each_directory_a_name() {
        let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let starts = [(); 3].map(|()| count(first.path()).unwrap());
        assert_eq!(starts.map(|start| start.number), [1, 2, 3]);
        assert!(starts.iter().all(|start| start.directory == starts[0].directory));
        let other = count(second.path()).unwrap();
        assert_eq!(other.number, 1);
        assert_ne!(other.directory, starts[0].directory);
    }

    #[test]
    fn a_damaged_counter_is_not_begun_anew() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join(FILE), "12").unwrap();
        let error = count(folder.path()).unwrap_err().to_string();
        assert!(error.contains("starts is damaged"), "{error}");
    }
}
