//! Checkpoints on disk: `checkpoint-<index>.rdb`, and beside it `checkpoint-<index>.json`, which is
//! written last and says what the file is. A checkpoint without it does not exist.

use holdfast_engine::CheckpointSummary;
use holdfast_platform::durable::{self, DurableFile};
use holdfast_platform::room::{self, Room};
use holdfast_proto::ids::LogIndex;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// One checkpoint: the state after applying `index`. Its term and membership are in the log store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CheckpointFile {
    pub(crate) index: LogIndex,
    pub(crate) len_bytes: u64,
    pub(crate) crc32: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Description {
    index: u64,
    len_bytes: u64,
    crc32: u32,
}

impl CheckpointFile {
    fn to_json(self) -> String {
        let Self { index: LogIndex(index), len_bytes, crc32 } = self;
        let description = Description { index, len_bytes, crc32 };
        serde_json::to_string_pretty(&description).expect("numbers have a JSON form")
    }

    fn from_json(text: &str) -> Option<Self> {
        let Description { index, len_bytes, crc32 } = serde_json::from_str(text).ok()?;
        Some(Self { index: LogIndex(index), len_bytes, crc32 })
    }
}

pub(crate) fn rdb_path(folder: &Path, index: LogIndex) -> PathBuf {
    folder.join(format!("checkpoint-{}.rdb", index.0))
}

fn description_path(folder: &Path, index: LogIndex) -> PathBuf {
    folder.join(format!("checkpoint-{}.json", index.0))
}

/// How much is written before it is looked again whether there is room.
const LOOK_EVERY_BYTES: u64 = 4 << 20;

/// A sync of the log waits behind one of a checkpoint, so that is done in parts.
const SYNC_EVERY_BYTES: u64 = 4 << 20;

/// A checkpoint being written; without [`Writer::finish`] nothing remains of it. It is given up when it does
/// not fit on the disk: the log needs the rest. A failed sync ends the process.
pub(crate) struct Writer {
    folder: PathBuf,
    temporary: PathBuf,
    file: DurableFile,
    len_bytes: u64,
    crc: crc32fast::Hasher,
    room: Option<Arc<Room>>,
    looked_at: u64,
    /// Up to this length it may take a part of what is kept for the log.
    pub(crate) privileged_bytes: u64,
    finished: bool,
}

impl Writer {
    /// `kind` tells apart what may be written at the same time. It makes no `folder`: that may be gone with its replica.
    pub(crate) fn create(folder: &Path, kind: &str) -> io::Result<Self> {
        let temporary = folder.join(format!("{kind}.tmp"));
        let file = DurableFile::create(&temporary)?;
        Ok(Self {
            folder: folder.to_owned(),
            temporary,
            file,
            len_bytes: 0,
            crc: crc32fast::Hasher::new(),
            room: room::around(folder),
            looked_at: 0,
            privileged_bytes: 0,
            finished: false,
        })
    }

    /// Gives up at once what would be given up near its end: to try it again and again would keep the disk short of room.
    pub(crate) fn expect(&self, len_bytes: u64) -> io::Result<()> {
        let Some((room, wanted)) = self.room.as_ref().zip(len_bytes.checked_sub(LOOK_EVERY_BYTES))
        else {
            return Ok(());
        };
        room.look();
        check_room(room, wanted, false)
    }

    pub(crate) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.len_bytes % SYNC_EVERY_BYTES + bytes.len() as u64 >= SYNC_EVERY_BYTES {
            self.file.sync();
            durable::uncache(&self.file, self.len_bytes);
        }
        self.len_bytes += bytes.len() as u64;
        self.crc.update(bytes);
        if let Some(room) = &self.room
            && self.len_bytes >= self.looked_at + LOOK_EVERY_BYTES
        {
            self.looked_at = self.len_bytes;
            room.look();
            check_room(room, 0, self.len_bytes <= self.privileged_bytes)?;
        }
        self.file.try_write(bytes)
    }

    pub(crate) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// What was written so far.
    pub(crate) fn read_back(&self) -> io::Result<impl Read + use<>> {
        Ok(io::BufReader::with_capacity(1024 * 1024, File::open(&self.temporary)?))
    }

    /// Makes the checkpoint durable under its name.
    pub(crate) fn finish(mut self, index: LogIndex) -> io::Result<CheckpointFile> {
        let crc32 = self.crc.clone().finalize();
        let file = CheckpointFile { index, len_bytes: self.len_bytes, crc32 };
        self.file.sync();
        let path = rdb_path(&self.folder, index);
        room::guard(&path);
        fs::rename(&self.temporary, &path)?;
        self.finished = true;
        durable::sync_folder_of(&path)?;
        describe(&self.folder, file)?;
        Ok(file)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.finished {
            // A leftover is removed at the next start.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

/// What is in `folder`, newest first.
pub(crate) fn list(folder: &Path) -> io::Result<Vec<CheckpointFile>> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let (mut metas, mut unreadable) = (Vec::new(), Vec::new());
    for entry in entries {
        let path = entry?.path();
        let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        if !name.starts_with("checkpoint-") || !name.ends_with(".json") {
            continue;
        }
        let text = match fs::read_to_string(&path) {
            // A newer one has just taken its place.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) if error.kind() == io::ErrorKind::InvalidData => String::new(),
            Err(error) => {
                let number = &name["checkpoint-".len()..name.len() - ".json".len()];
                let error = durable::naming(&path, error);
                unreadable.push((LogIndex(number.parse().unwrap_or(u64::MAX)), error));
                continue;
            }
            Ok(text) => text,
        };
        let Some(meta) = CheckpointFile::from_json(&text) else {
            tracing::warn!(path = %path.display(), "a checkpoint's description is damaged");
            continue;
        };
        match fs::metadata(rdb_path(folder, meta.index)) {
            Ok(file) if file.len() == meta.len_bytes => metas.push(meta),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => tracing::warn!(path = %path.display(), "a checkpoint's file is missing or cut"),
        }
    }
    metas.sort_by_key(|meta| std::cmp::Reverse(meta.index));
    // Beside a newer one that can be read it is a bad sector. Else it may be the disk that fails, which says nothing about the file.
    let newest = metas.first();
    match unreadable.into_iter().find(|(index, _)| newest.is_none_or(|it| it.index <= *index)) {
        Some((_, error)) => Err(error),
        None => Ok(metas),
    }
}

/// Removes a replica's checkpoints.
pub(crate) fn remove_all(folder: &Path) -> io::Result<()> {
    room::guard(folder);
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn check_room(room: &Room, wanted: u64, privileged: bool) -> io::Result<()> {
    let left = if privileged { room.left_for_making_room() } else { room.left_for_checkpoints() };
    if left > wanted {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::StorageFull, "too little free disk space for it"))
}

/// Before a checkpoint is written: an error if it would not fit, even without older ones. The estimate of its length may be
/// too high, so it is tried if one like the last would. Returns [`Writer::privileged_bytes`].
pub(crate) fn make_room(folder: &Path, recorded: LogIndex, expected_len: u64) -> io::Result<u64> {
    let Some(room) = room::around(folder) else { return Ok(0) };
    let last = list(folder)?.first().map_or(0, |file| file.len_bytes);
    room.look();
    if !room.can_spare(expected_len) {
        remove_old(folder, recorded, 0)?;
        room.look();
    }
    // One that frees more than it takes may have some of the log's room: else a large file could stay for good.
    let privileged_bytes = if expected_len < last / 2 { last / 2 } else { 0 };
    check_room(&room, last.min(expected_len), privileged_bytes > 0)?;
    Ok(privileged_bytes)
}

/// Removes what a process that died has left of checkpoints: files without a description, but for the one that the log records.
pub(crate) fn remove_nameless(folder: &Path, recorded: Option<LogIndex>) -> io::Result<()> {
    let Ok(entries) = fs::read_dir(folder) else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        if path.extension().is_some_and(|end| end == "rdb")
            && !path.with_extension("json").try_exists()?
            && recorded.is_none_or(|index| rdb_path(folder, index) != path)
        {
            tracing::info!(path = %path.display(), "removing a checkpoint that was not finished");
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

/// What the file shows of itself, if its description is missing, or wrong in its length or in one digit of its checksum.
/// With more it is another file: successive checkpoints may well be equally long.
pub(crate) fn misdescribed(folder: &Path, index: LogIndex) -> io::Result<Option<CheckpointFile>> {
    let mut file = io::BufReader::new(File::open(rdb_path(folder, index))?);
    let (mut crc, mut len_bytes) = (crc32fast::Hasher::new(), 0);
    while let len @ 1.. = io::BufRead::fill_buf(&mut file)?.len() {
        crc.update(file.buffer());
        len_bytes += len as u64;
        io::BufRead::consume(&mut file, len);
    }
    let found = CheckpointFile { index, len_bytes, crc32: crc.finalize() };
    let said = fs::read_to_string(description_path(folder, index)).ok();
    let is_near = |said: CheckpointFile| {
        let [one, other] = [said, found].map(|file| format!("{:010}", file.crc32));
        let digits = one.bytes().zip(other.bytes()).filter(|(a, b)| a != b).count();
        digits + usize::from(said.len_bytes != len_bytes) == 1
    };
    Ok(said.as_deref().and_then(CheckpointFile::from_json).is_none_or(is_near).then_some(found))
}

pub(crate) fn describe(folder: &Path, file: CheckpointFile) -> io::Result<()> {
    durable::replace(&description_path(folder, file.index), file.to_json().as_bytes())
}

/// Removes what is older than the checkpoint that the log records, but for `spare`: a replica may just
/// be fetching that. Not if the data have halved since: no further checkpoint may come to free its room.
pub(crate) fn remove_old(folder: &Path, recorded: LogIndex, spare: usize) -> io::Result<()> {
    let (older, newer): (Vec<_>, Vec<_>) =
        list(folder)?.into_iter().partition(|file| file.index < recorded);
    let len_max = newer.last().map_or(u64::MAX, |file| 2 * file.len_bytes + (1 << 20));
    let spare = older.iter().take(spare).take_while(|file| file.len_bytes <= len_max).count();
    older[spare..].iter().try_for_each(|file| remove(folder, file.index))
}

/// Removes one checkpoint.
pub(crate) fn remove(folder: &Path, index: LogIndex) -> io::Result<()> {
    room::guard(folder);
    fs::remove_file(description_path(folder, index))?;
    fs::remove_file(rdb_path(folder, index))
}

/// Reads a checkpoint and checks its bytes against the description on the way: the end comes only if the
/// whole was right.
pub(crate) struct CheckedReader {
    file: io::BufReader<File>,
    crc: crc32fast::Hasher,
    left: u64,
    expected: u32,
}

/// Whether the checkpoint at `index` reads back as it was written, or a newer one has taken its place. An error says
/// nothing about the file.
pub(crate) fn is_sound(folder: &Path, index: LogIndex) -> io::Result<bool> {
    // Beside it, a newer one may as well be left of a log that was lost.
    let is_replaced = || {
        let is_gone = !rdb_path(folder, index).try_exists()?;
        Ok(list(folder)?.iter().any(|file| is_gone && file.index > index))
    };
    if is_whole(folder, index)? { Ok(true) } else { is_replaced() }
}

/// Whether the checkpoint at `index` is there, and reads back as it was written.
pub(crate) fn is_whole(folder: &Path, index: LogIndex) -> io::Result<bool> {
    let file = list(folder)?.into_iter().find(|file| file.index == index);
    match file.map(|file| CheckedReader::open(folder, &file)) {
        Some(Ok(reader)) => Ok(reader.verify().is_ok()),
        Some(Err(error)) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(false),
    }
}

/// Whether the file of the checkpoint at `index` is surely gone, or not as long as it was. Nothing of it is read.
pub(crate) fn is_missing(folder: &Path, index: LogIndex) -> bool {
    match fs::metadata(rdb_path(folder, index)) {
        Ok(file) => {
            let said = fs::read_to_string(description_path(folder, index)).unwrap_or_default();
            CheckpointFile::from_json(&said)
                .map_or(file.len() == 0, |said| said.len_bytes != file.len())
        }
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// The whole one with the latest write, unless it is of an entry before `least`. One with a higher index
/// may be left of a history that was given up.
pub(crate) fn newest_whole(
    folder: &Path,
    least: LogIndex,
) -> io::Result<Option<(LogIndex, CheckpointSummary)>> {
    let mut by_time = Vec::new();
    for CheckpointFile { index, .. } in list(folder)? {
        let summary = CheckpointSummary::read(File::open(rdb_path(folder, index))?);
        by_time.extend(summary.map(|summary| (summary, index)));
    }
    by_time.sort_unstable_by_key(|(summary, index)| (summary.time_ms, *index));
    for (summary, index) in by_time.into_iter().rev().take_while(|(_, index)| *index >= least) {
        if is_whole(folder, index)? {
            return Ok(Some((index, summary)));
        }
    }
    Ok(None)
}

impl CheckedReader {
    pub(crate) fn open(folder: &Path, meta: &CheckpointFile) -> io::Result<Self> {
        let file = File::open(rdb_path(folder, meta.index))?;
        Ok(Self {
            file: io::BufReader::with_capacity(128 * 1024, file),
            crc: crc32fast::Hasher::new(),
            left: meta.len_bytes,
            expected: meta.crc32,
        })
    }

    /// Reads what is left, to the end.
    pub(crate) fn verify(mut self) -> io::Result<()> {
        io::copy(&mut self, &mut io::sink()).map(drop)
    }
}

impl Read for CheckedReader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let got = self.file.read(out)?;
        if got == 0 && !out.is_empty() {
            let whole = self.left == 0 && self.crc.clone().finalize() == self.expected;
            let damaged = io::Error::new(io::ErrorKind::InvalidData, "the checksum differs");
            return if whole { Ok(0) } else { Err(damaged) };
        }
        self.crc.update(&out[..got]);
        if self.left % SYNC_EVERY_BYTES < got as u64 {
            let position = self.file.stream_position()?;
            durable::uncache(self.file.get_ref(), position);
        }
        self.left = self.left.saturating_sub(got as u64);
        Ok(got)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_finished_checkpoints_exist_and_old_ones_go() {
        let folder = tempfile::tempdir().unwrap();
        for index in [5, 9, 12] {
            let mut writer = Writer::create(folder.path(), "taken").unwrap();
            writer.write(b"data").unwrap();
            writer.finish(LogIndex(index)).unwrap();
        }
        let mut writer = Writer::create(folder.path(), "taken").unwrap();
        writer.write(b"half").unwrap();
        drop(writer);
        let found = list(folder.path()).unwrap();
        assert_eq!(found.iter().map(|m| m.index.0).collect::<Vec<_>>(), [12, 9, 5]);
        remove_old(folder.path(), LogIndex(9), 1).unwrap();
        assert_eq!(list(folder.path()).unwrap().len(), 3);
        remove_old(folder.path(), LogIndex(12), 1).unwrap();
        assert_eq!(list(folder.path()).unwrap().len(), 2);
        fs::write(rdb_path(folder.path(), LogIndex(15)), b"without a description").unwrap();
        fs::remove_file(description_path(folder.path(), LogIndex(12))).unwrap();
        remove_nameless(folder.path(), Some(LogIndex(12))).unwrap();
        let again = || misdescribed(folder.path(), LogIndex(12)).unwrap();
        assert_eq!(again(), Some(found[0]), "what the log records stays");
        for (crc32, is_near) in [(found[0].crc32 ^ 1, true), (1, false)] {
            describe(folder.path(), CheckpointFile { crc32, ..found[0] }).unwrap();
            assert_eq!(again().is_some(), is_near);
        }
        describe(folder.path(), found[0]).unwrap();
        assert_eq!(again(), None);
        assert!(!rdb_path(folder.path(), LogIndex(15)).exists());
        assert_eq!(list(folder.path()).unwrap().len(), 2);
        CheckedReader::open(folder.path(), &found[0]).unwrap().verify().unwrap();
        fs::write(rdb_path(folder.path(), LogIndex(12)), b"dat!").unwrap();
        assert!(CheckedReader::open(folder.path(), &found[0]).unwrap().verify().is_err());
        fs::write(rdb_path(folder.path(), LogIndex(12)), b"da").unwrap();
        assert_eq!(list(folder.path()).unwrap().len(), 1);
    }

    #[test]
    fn an_unreadable_description_hides_no_newer_checkpoint() {
        let folder = tempfile::tempdir().unwrap();
        Writer::create(folder.path(), "taken").unwrap().finish(LogIndex(7)).unwrap();
        let spoil =
            |index| fs::create_dir(description_path(folder.path(), LogIndex(index))).unwrap();
        spoil(5);
        assert_eq!(list(folder.path()).unwrap().len(), 1);
        spoil(9);
        assert!(list(folder.path()).unwrap_err().to_string().contains("9.json"));
    }

    #[test]
    fn a_scrub_finds_what_is_damaged_or_gone() {
        let folder = tempfile::tempdir().unwrap();
        let mut writer = Writer::create(folder.path(), "taken").unwrap();
        writer.write(b"state").unwrap();
        writer.finish(LogIndex(7)).unwrap();
        let sound = |index| is_sound(folder.path(), LogIndex(index)).unwrap();
        assert_eq!([6, 7, 8].map(sound), [true, true, false]);
        std::fs::write(rdb_path(folder.path(), LogIndex(7)), b"stale").unwrap();
        assert!(!sound(7));
        Writer::create(folder.path(), "taken").unwrap().finish(LogIndex(9)).unwrap();
        assert!(!sound(7), "that one may be of a log that was lost");
    }
}
