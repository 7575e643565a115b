//! Room on the disk of a data folder.
//!
//! A full disk is not a broken one: nothing is lost by it, and it ends. So what must be written waits until
//! there is room ([`insist`]), after it has used up a reserve that was put aside for votes and for what is under
//! way. To make that rare, a folder is *short* of room long before: then nodes refuse new writes, their
//! primaries go elsewhere, and checkpoints are given up.

mod claims;

pub use claims::Lack;

use crate::sync::lock;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use crate::faults;

/// The file whose space is the reserve.
pub const RESERVE_FILE: &str = "reserve";

/// Room below which a folder is short of it. A quarter of a second of writes at the speed of a good disk, four
/// times over; on small disks an eighth of them.
const SHORT_BYTES: u64 = 256 << 20;
/// No disk takes so much in a second.
const PLENTY_BYTES: u64 = 8 << 30;
/// A disk that takes fewer new files counts as full.
const FILES_MIN: u64 = 16;
/// Given away at once, so that whoever fills the disk does not get all of the reserve.
const RESERVE_PARTS: u64 = 8;
/// Between two tries of a write that found no room.
const AGAIN: Duration = Duration::from_millis(50);

/// The folders that are looked after in this process: writes know only their paths.
static FOLDERS: Mutex<Vec<Weak<Room>>> = Mutex::new(Vec::new());
static GIVEN_UP: AtomicBool = AtomicBool::new(false);
static WAITS: AtomicBool = AtomicBool::new(false);

/// What is left on the disk of one data folder.
#[derive(Debug, Default)]
pub struct Room {
    folder: PathBuf,
    /// What that path led to at first. Held open, so that its number lasts.
    opened: Option<File>,
    total: u64,
    /// It is short of room when less than this is left.
    short_below: u64,
    left: AtomicU64,
    short: AtomicBool,
    /// Of `left`, by all [`Earmark`]s.
    earmarked: AtomicU64,
    /// How many replicas have their logs here.
    logs: AtomicU64,
    /// Bytes that the reserve should have, and has.
    reserve_wanted: u64,
    reserve: Mutex<u64>,
    log_disk: OnceLock<LogDisk>,
    claims: claims::Claims,
}

/// Another disk, which has the folder's log. It has no reserve: writes are refused when it is short, like those for the folder's own.
#[derive(Debug)]
struct LogDisk {
    folder: PathBuf,
    total: u64,
    short_below: u64,
    left: AtomicU64,
}

/// Room that a checkpoint will need: the folder is short of it before the log has taken that. Only a checkpoint lets
/// the log shrink again.
#[derive(Debug)]
pub struct Earmark {
    room: Arc<Room>,
    bytes: Mutex<u64>,
}

impl Earmark {
    /// Of nothing yet.
    pub fn new(room: Arc<Room>) -> Self {
        Self { room, bytes: Mutex::new(0) }
    }

    /// It counts from the next look on.
    pub fn set(&self, bytes: u64) {
        let mut own = lock(&self.bytes);
        // Wraps around to less.
        self.room.earmarked.fetch_add(bytes.wrapping_sub(*own), Ordering::Relaxed);
        *own = bytes;
    }
}

impl Drop for Earmark {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Room {
    /// Looks after a folder from now on, and keeps `reserve` bytes aside in it, less on a small disk.
    pub fn of_folder(folder: &Path, reserve: u64) -> io::Result<Arc<Self>> {
        let disk = rustix::fs::statvfs(folder)?;
        let total = disk.f_blocks * disk.f_frsize;
        let reserve_wanted = reserve.min(total / 16);
        let reserve = fs::metadata(folder.join(RESERVE_FILE)).map_or(0, |file| file.len());
        let room = Arc::new(Self {
            folder: folder.to_owned(),
            opened: Some(File::open(folder)?),
            total,
            short_below: SHORT_BYTES.min(total / 8),
            reserve_wanted,
            reserve: Mutex::new(reserve),
            ..Self::default()
        });
        lock(&FOLDERS).push(Arc::downgrade(&room));
        room.look();
        Ok(room)
    }

    /// One without a disk, for simulations, which say what is left.
    pub fn imagined(total: u64, short_below: u64) -> Self {
        Self { total, short_below, left: AtomicU64::new(total), ..Self::default() }
    }

    /// The log is in this folder, which an operator may have linked to another disk, or mounted there.
    pub fn find_log(&self, folder: &Path) {
        let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
        let apart = on_disk_of(folder).filter(|_| device(folder) != device(&self.folder));
        if let Some((left, total)) = apart {
            let (folder, short_below) = (folder.to_owned(), SHORT_BYTES.min(total / 8));
            self.log_disk.get_or_init(|| LogDisk { folder, total, short_below, left: left.into() });
            self.look();
        }
    }

    /// Looks how much is left, and fills the reserve up if that is plenty.
    pub fn look(&self) {
        self.end_if_replaced();
        if let Some(log) = self.log_disk.get()
            && let Some(left) = left_in(&log.folder)
        {
            log.left.store(left, Ordering::Relaxed);
        }
        let Some(left) = left_in(&self.folder) else { return };
        self.note_left(left);
        let wanted = self.reserve_wanted;
        let mut reserve = lock(&self.reserve);
        if *reserve < wanted && left >= 2 * (self.short_below + wanted) {
            match put_aside(&self.folder.join(RESERVE_FILE), wanted) {
                Ok(()) => *reserve = wanted,
                Err(error) => tracing::debug!(%error, "no disk space is reserved"),
            }
        }
    }

    /// Whether its path leads to another folder now, as when a volume is mounted late.
    fn is_replaced(&self) -> bool {
        let number = |folder: fs::Metadata| (folder.dev(), folder.ino());
        let own = self.opened.as_ref().and_then(|folder| folder.metadata().ok());
        own.is_some_and(|own| fs::metadata(&self.folder).is_ok_and(|it| number(it) != number(own)))
    }

    fn end_if_replaced(&self) {
        if self.is_replaced() {
            let folder = self.folder.display();
            tracing::error!(
                "{folder} is not the same directory as at startup; the process exits, and can be started on it"
            );
            std::process::exit(1);
        }
    }

    /// How often to [`look`](Self::look). Room that is taken at one stroke is missed by the next write in any case.
    pub fn look_period(&self) -> Duration {
        let least = self.left().min(self.left_for_log().unwrap_or(u64::MAX));
        Duration::from_millis(if least >= PLENTY_BYTES { 1000 } else { 100 })
    }

    /// So many bytes are left.
    pub fn note_left(&self, left: u64) {
        self.left.store(left, Ordering::Relaxed);
        // A little more before it counts as enough again: it would go back and forth otherwise.
        let quarters = if self.is_nearly_full() { 5 } else { 4 };
        let short_log =
            self.log_disk.get().filter(|log| log.left() < log.short_below / 4 * quarters);
        let short = short_log.is_some()
            || left < self.short_below / 4 * quarters + self.earmarked.load(Ordering::Relaxed);
        if self.short.swap(short, Ordering::Relaxed) != short {
            let (folder, left) =
                short_log.map_or((&self.folder, left), |log| (&log.folder, log.left()));
            let folder = folder.display();
            if short {
                tracing::warn!(%folder, left, "the disk is nearly full");
            } else {
                tracing::info!(%folder, left, "the disk has free space again");
            }
        }
    }

    /// New data must not come here.
    pub fn is_short(&self) -> bool {
        self.is_nearly_full() || self.claims.has_lack()
    }

    /// It is short of room, and not only for a [`Lack`].
    pub fn is_nearly_full(&self) -> bool {
        self.short.load(Ordering::Relaxed)
    }

    /// Bytes left when it was looked at last.
    pub fn left(&self) -> u64 {
        self.left.load(Ordering::Relaxed)
    }

    /// Whether so much more can be earmarked while writes go on.
    pub fn can_spare(&self, bytes: u64) -> bool {
        self.left() >= 2 * self.short_below + self.earmarked.load(Ordering::Relaxed) + bytes
    }

    /// The same of the disk that has the log.
    pub fn can_spare_for_log(&self, bytes: u64) -> bool {
        let apart = self.log_disk.get().map(|log| log.left() >= 2 * log.short_below + bytes);
        apart.unwrap_or_else(|| self.can_spare(bytes))
    }

    /// Bytes left on the disk of the log, if that is another one.
    fn left_for_log(&self) -> Option<u64> {
        self.log_disk.get().map(LogDisk::left)
    }

    /// How much can be [spared](Self::can_spare).
    pub fn spare(&self) -> u64 {
        self.left().saturating_sub(2 * self.short_below + self.earmarked.load(Ordering::Relaxed))
    }

    /// The same of the disk that has the log.
    pub fn spare_for_log(&self) -> u64 {
        let apart = self.log_disk.get().map(|log| log.left().saturating_sub(2 * log.short_below));
        apart.unwrap_or_else(|| self.spare())
    }

    /// What could be spared if so much were freed and nothing were earmarked.
    pub fn spare_after(&self, freed: u64) -> u64 {
        self.left().saturating_add(freed).saturating_sub(2 * self.short_below)
    }

    /// What a checkpoint may take: it leaves a half of what the log has when the folder is short.
    pub fn left_for_checkpoints(&self) -> u64 {
        self.left().saturating_sub(self.short_below / 2)
    }

    /// What a checkpoint may take that replaces a much longer one: it leaves an eighth.
    pub fn left_for_making_room(&self) -> u64 {
        self.left().saturating_sub(self.short_below / 8)
    }

    /// `bytes`, or that part of the disk if it is less.
    pub fn at_most(&self, bytes: u64, part: u64) -> u64 {
        // Some file systems do not say how large they are.
        if self.total == 0 { bytes } else { bytes.min(self.total / part) }
    }

    /// The same of the disk that has the log.
    pub fn at_most_for_log(&self, bytes: u64, part: u64) -> u64 {
        let apart = self.log_disk.get().map(|log| bytes.min(log.total / part));
        apart.unwrap_or_else(|| self.at_most(bytes, part))
    }

    /// So many replicas have their logs here.
    pub fn note_logs(&self, count: usize) {
        self.logs.store(count as u64, Ordering::Relaxed);
    }

    /// `bytes`, or one log's share of that part of the disk if it is less.
    pub fn share_of_a_log(&self, bytes: u64, part: u64) -> u64 {
        self.at_most_for_log(bytes, part * self.logs.load(Ordering::Relaxed).max(1))
    }

    /// Gives a part of the reserve to whoever writes next; false if there is none.
    fn draw_on_reserve(&self) -> bool {
        let mut reserve = lock(&self.reserve);
        if *reserve == 0 {
            return false;
        }
        let part = self.reserve_wanted.div_ceil(RESERVE_PARTS).max(1);
        let rest = reserve.saturating_sub(part);
        let file = OpenOptions::new().write(true).open(self.folder.join(RESERVE_FILE));
        let cut = file.and_then(|file| file.set_len(rest));
        // A file that is gone holds nothing back.
        *reserve = if cut.is_ok() { rest } else { 0 };
        tracing::warn!(left = *reserve, "the disk is full, reserved space is released");
        cut.is_ok()
    }
}

impl LogDisk {
    fn left(&self) -> u64 {
        self.left.load(Ordering::Relaxed)
    }
}

/// `None`: the disk will say what is wrong with it when it is written to.
fn left_in(folder: &Path) -> Option<u64> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    // Not every file system counts its files.
    let is_full = faults::is_full() || (disk.f_files > 0 && disk.f_favail < FILES_MIN);
    Some(if is_full { 0 } else { disk.f_bavail * disk.f_frsize })
}

fn put_aside(path: &Path, bytes: u64) -> io::Result<()> {
    let file = File::options().create(true).truncate(false).write(true).open(path)?;
    let taken = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, bytes);
    if let Err(error) = taken {
        file.set_len(0)?;
        return Err(error.into());
    }
    Ok(())
}

/// The room of the folder that `path` lies in, if it is looked after.
pub fn around(path: &Path) -> Option<Arc<Room>> {
    let mut folders = lock(&FOLDERS);
    folders.retain(|room| room.strong_count() > 0);
    folders.iter().filter_map(Weak::upgrade).find(|room| path.starts_with(&room.folder))
}

/// Before a file is made, renamed or removed. Ends the process if another folder has taken the place of its own: it
/// would mix its files with that one's.
pub fn guard(path: &Path) {
    if let Some(room) = around(path) {
        room.end_if_replaced();
    }
}

/// What is left on the disk of a folder, and how large that disk is; `None` if it does not say.
pub fn on_disk_of(folder: &Path) -> Option<(u64, u64)> {
    let disk = rustix::fs::statvfs(folder).ok()?;
    let (left, total) = (disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize);
    (total > 0).then_some((left, total))
}

/// The same, for what makes many small files: no greater part of it is left than of the files that it can have.
pub fn for_files_on_disk_of(folder: &Path) -> Option<(u64, u64)> {
    let ((left, total), disk) = (on_disk_of(folder)?, rustix::fs::statvfs(folder).ok()?);
    Some((left.min(left_by_files(total, disk.f_favail, disk.f_files)), total))
}

fn left_by_files(total_bytes: u64, files_left: u64, files: u64) -> u64 {
    let left = (u128::from(total_bytes) * u128::from(files_left)).checked_div(files.into());
    // Not every file system counts its files.
    left.and_then(|left| left.try_into().ok()).unwrap_or(u64::MAX)
}

/// There was no room for what was to be written.
pub fn is_lack_of_room(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

/// Does what must be written at `path` again and again until it finds room. Other errors are returned.
pub fn insist<T>(path: &Path, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match write() {
            Err(error) if is_lack_of_room(&error) => {
                if !draw_on_reserve(path) {
                    if GIVEN_UP.load(Ordering::Relaxed) {
                        return Err(error);
                    }
                    wait_for_room(path);
                }
            }
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => {
                if WAITS.load(Ordering::Relaxed) && result.is_ok() {
                    WAITS.store(false, Ordering::Relaxed);
                    tracing::info!("there is free space on the disk again");
                }
                return result;
            }
        }
    }
}

/// Whether there is something again for a write that found no room.
fn draw_on_reserve(path: &Path) -> bool {
    let Some(room) = around(path) else { return false };
    if let Some(log) = room.log_disk.get().filter(|log| path.starts_with(&log.folder)) {
        log.left.store(0, Ordering::Relaxed);
        room.note_left(room.left());
        return false;
    }
    room.note_left(0);
    room.draw_on_reserve()
}

fn wait_for_room(path: &Path) {
    if !WAITS.swap(true, Ordering::Relaxed) {
        tracing::error!(path = %path.display(), "no space left on device: waiting for free space");
    }
    thread::sleep(AGAIN);
}

/// The process ends: what finds no room from now on is not waited for.
pub fn stop_waiting() {
    GIVEN_UP.store(true, Ordering::Relaxed);
}

/// Removes what was being written when the process ended: it would take room that others need. Nothing may
/// be written in `folder` yet.
pub fn remove_leftovers(folder: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(folder) {
        // Not ours: `lost+found` of a file system.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        let path = entry.path();
        if entry.file_type()?.is_dir() {
            remove_leftovers(&path)?;
        } else if path.extension().is_some_and(|end| end == "tmp") {
            tracing::info!(path = %path.display(), "removing what was not finished");
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn what_is_earmarked_is_not_for_new_data() {
        let room = Arc::new(Room::imagined(1000, 100));
        let [one, other] = [(); 2].map(|()| Earmark::new(Arc::clone(&room)));
        let is_short_with = |left| {
            room.note_left(left);
            room.is_short()
        };
        one.set(200);
        other.set(100);
        assert!(!is_short_with(400) && is_short_with(399));
        one.set(50);
        drop(other);
        assert!(!is_short_with(175));
    }

    #[test]
    fn a_folder_is_short_of_room_early_and_has_enough_a_little_later() {
        let room = Room::imagined(800 * MIB, 100 * MIB);
        assert!(!room.is_short());
        room.note_left(99 * MIB);
        assert!(room.is_short(), "before it is full");
        assert_eq!(room.left_for_checkpoints(), 49 * MIB);
        room.note_left(120 * MIB);
        assert!(room.is_short());
        room.note_left(126 * MIB);
        assert!(!room.is_short());
        assert_eq!((room.at_most(64 * MIB, 8), room.at_most(MIB, 8)), (64 * MIB, MIB));
    }

    #[test]
    fn a_write_uses_the_reserve_before_it_waits() {
        let folder = tempfile::tempdir().unwrap();
        let room = Room::of_folder(folder.path(), 8 * MIB).unwrap();
        let size = || fs::metadata(folder.path().join(RESERVE_FILE)).unwrap().len();
        let full = size();
        assert_eq!(full, 8 * MIB);
        let mut refusals = 3;
        let written = insist(&folder.path().join("x/log"), || {
            refusals -= 1;
            if refusals == 0 { Ok(7) } else { Err(rustix::io::Errno::NOSPC.into()) }
        });
        assert_eq!(written.unwrap(), 7);
        assert_eq!(size(), 6 * MIB);
        assert!(room.is_short());
        room.look();
        assert_eq!((size(), room.is_short()), (full, false), "filled up again");
    }

    #[test]
    fn what_was_not_finished_is_removed() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("shard-1")).unwrap();
        for name in ["identity.json", "topology.tmp", "shard-1/taken.tmp", "shard-1/a.rdb"] {
            fs::write(folder.path().join(name), b"x").unwrap();
        }
        remove_leftovers(folder.path()).unwrap();
        let left = |name| folder.path().join(name).exists();
        assert!(left("identity.json") && left("shard-1/a.rdb"));
        assert!(!left("topology.tmp") && !left("shard-1/taken.tmp"));
    }

    #[test]
    fn a_folder_is_told_from_one_that_takes_its_place() {
        let root = tempfile::tempdir().unwrap();
        let folder = root.path().join("data");
        fs::create_dir(&folder).unwrap();
        let room = Room::of_folder(&folder, 0).unwrap();
        assert!(!room.is_replaced());
        fs::remove_dir_all(&folder).unwrap();
        fs::create_dir(&folder).unwrap();
        assert!(room.is_replaced());
    }

    #[test]
    fn a_disk_whose_files_run_out_is_as_full_for_small_ones() {
        assert_eq!(left_by_files(20 << 30, 131_072, 1_310_720), 2 << 30);
        assert_eq!(left_by_files(20 << 30, 0, 0), u64::MAX);
    }
}
