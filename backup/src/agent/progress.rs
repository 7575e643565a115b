//! How far a replica's log is archived, and how the next piece is to be stored.

use crate::FolderId;
use crate::archive::PIECE_BYTES;
use holdfast_platform::sync::lock;
use holdfast_proto::ids::LogIndex;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Longer than sentinels need for anything: the log is not archived any more.
const ARCHIVE_SILENCE_MAX: Duration = Duration::from_secs(3600);

/// After this long an order is answered, whatever is left; the next one goes on.
pub(super) const ENOUGH: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct ArchiveProgress {
    /// Up to where the log is archived, and when that was last heard.
    archived: Mutex<Option<(LogIndex, Duration)>>,
    /// The checkpoint of a backup that still lacks its tail, and when it was taken.
    backed_up: Mutex<Option<(LogIndex, Duration)>>,
    pub(super) piece_size: PieceSize,
    /// The damaged entry at which archiving has failed last; 0: none.
    pub(super) unarchivable: AtomicU64,
    pub(super) listings: Mutex<Listings>,
}

impl ArchiveProgress {
    /// The log is archived up to this entry.
    pub fn note_archived(&self, index: LogIndex) {
        *lock(&self.archived) = Some((index, holdfast_platform::clock::monotonic()));
    }

    /// The log is still wanted, by somebody who does not know how far it is archived: a new leader, while the store fails.
    pub(super) fn renew_archived(&self, now: Duration) {
        if let Some((_, at)) = &mut *lock(&self.archived) {
            *at = now;
        }
    }

    /// A backup needs the log after this entry; `None`: no longer.
    pub(super) fn keep_for_backup(&self, index: Option<LogIndex>) {
        *lock(&self.backed_up) = index.map(|index| (index, holdfast_platform::clock::monotonic()));
    }

    /// Up to where neither the archive nor a backup needs the log; `None`: they need none of it.
    pub fn archived(&self, now: Duration) -> Option<LogIndex> {
        let noted = [&self.archived, &self.backed_up].into_iter().filter_map(|it| *lock(it));
        noted.filter(|(_, at)| now < *at + ARCHIVE_SILENCE_MAX).map(|(index, _)| index).min()
    }
}

/// How large a shard's next piece may be. Over a slow line a whole one takes longer than the sentinels wait, and a
/// backlog would be sent again and again without any of it being stored.
pub(super) struct PieceSize(AtomicU64);

impl Default for PieceSize {
    fn default() -> Self {
        Self(AtomicU64::new(PIECE_BYTES))
    }
}

impl PieceSize {
    pub(super) const BYTES_MIN: u64 = 256 * 1024;

    pub(super) fn bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// On a node with so much memory left: a piece may be held twice, and a kill would not make the next one smaller.
    pub(super) fn within(&self, unused_bytes: Option<u64>) -> u64 {
        self.bytes().min(unused_bytes.unwrap_or(u64::MAX) / 8).max(Self::BYTES_MIN)
    }

    /// Counts on a failure, as nothing runs after an order that is given up. Returns the size so far.
    pub(super) fn before_upload(&self) -> u64 {
        let bytes = self.bytes();
        self.0.store((bytes / 4).max(Self::BYTES_MIN), Ordering::Relaxed);
        bytes
    }

    pub(super) fn after_upload(&self, bytes: u64, took: Duration) {
        let next = if took < ENOUGH { 2 * bytes } else { bytes };
        self.0.store(next.min(PIECE_BYTES), Ordering::Relaxed);
    }
}

/// The store may have been moved, emptied, or mounted late: what the sentinels remember of it is checked after each start,
/// and then after pauses that double up to this.
pub(super) const LIST_EVERY: Duration = Duration::from_secs(3600);

/// When a replica first and last went on from what the store itself has.
#[derive(Default)]
pub(super) struct Listings {
    times: Option<(Duration, Duration)>,
    /// What was at the place of its archive the last time.
    folder: Option<FolderId>,
}

impl Listings {
    /// While a store is not mounted, pieces go into the folder beneath it.
    pub(super) fn is_due(&self, now: Duration, folder: Option<FolderId>) -> bool {
        let is_old = |(first, last): (Duration, Duration)| {
            now >= last + last.saturating_sub(first).min(LIST_EVERY)
        };
        folder != self.folder || self.times.is_none_or(is_old)
    }

    pub(super) fn note(&mut self, now: Duration, folder: Option<FolderId>) {
        self.times.get_or_insert((now, now)).1 = now;
        self.folder = folder;
    }

    /// After an upload. The next order may find the former folder again, without that piece.
    pub(super) fn note_upload(&mut self, folder: Option<FolderId>) {
        if folder != self.folder {
            self.times = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_is_kept_for_an_archive_whose_end_is_not_known_any_more() {
        let (archive, half) = (ArchiveProgress::default(), ARCHIVE_SILENCE_MAX / 2);
        archive.note_archived(LogIndex(7));
        let now = holdfast_platform::clock::monotonic();
        archive.renew_archived(now + half);
        let kept = [2, 3].map(|halves| archive.archived(now + half * halves));
        assert_eq!(kept, [Some(LogIndex(7)), None]);
    }

    #[test]
    fn it_is_kept_for_a_backup_with_the_archive_or_without() {
        let (archive, now) = (ArchiveProgress::default(), holdfast_platform::clock::monotonic());
        archive.keep_for_backup(Some(LogIndex(5)));
        assert_eq!(archive.archived(now), Some(LogIndex(5)));
        archive.note_archived(LogIndex(7));
        assert_eq!(archive.archived(now), Some(LogIndex(5)));
        archive.keep_for_backup(None);
        assert_eq!(archive.archived(now), Some(LogIndex(7)));
    }
}
