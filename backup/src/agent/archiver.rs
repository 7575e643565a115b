//! The log of a shard on its way into the store of backups, on orders of the sentinels.
//!
//! An order says up to where it is archived and up to where it is to be. Whatever this replica has stored of it by then
//! goes out in pieces; what another one has archived already is only stored twice.

use super::progress::ENOUGH;
use super::{Backups, Failure, Replica};
use crate::archive::{self, Complete, Heading, Piece, ShardLog, entries};
use crate::rebuild::{ShardArchive, Vault};
use crate::{KeyRing, Store, transfer};
use anyhow::{Context, ensure};
use holdfast_consensus::log::has_data;
use holdfast_consensus::{Entry, LogError, LogReader, StoredState};
use holdfast_platform::clock;
use holdfast_platform::config_file::to_hex;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::{BatchHeader, sets_aside};
use holdfast_proto::ids::{LogIndex, ShardId, Term};
use holdfast_proto::v1;
use std::io::{Cursor, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tonic::Status;

/// A follower is behind by a few milliseconds; another one may be asked next time.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
const LOOK_EVERY: Duration = Duration::from_millis(10);

type Place = (LogIndex, Term);

/// The log is read in steps of this size, which stay in the processor's cache until they are compressed.
const STEP_BYTES: u64 = 256 << 10;

/// Of a longer archive only so many of the last pieces are looked at: more than are stored between two listings.
const LISTED_PIECES: usize = 16 * 1024;

impl Backups {
    /// Carries out a request in an instance of so many shards.
    pub async fn archive_log(
        &self,
        replica: Arc<dyn Replica>,
        uuid: &[u8],
        shards: u32,
        request: v1::ArchiveLogRequest,
    ) -> Result<v1::ArchiveLogReply, Status> {
        let (index, term) = (request.archived_index, request.archived_term);
        if index > 0 {
            replica.archive().note_archived(LogIndex(index));
        } else {
            replica.archive().renew_archived(holdfast_platform::clock::monotonic());
        }
        if request.until_index == 0 {
            return Ok(v1::ArchiveLogReply { index, term, ..Default::default() });
        }
        let shared = self.store()?;
        let Ok(_inside) = tokio::time::timeout(ENOUGH, self.archiving.enter()).await else {
            return Ok(v1::ArchiveLogReply { index, term, more: true, ..Default::default() });
        };
        let archived = async {
            let store = shared.open()?;
            let keys = KeyRing::load(&shared.config().key_file)?;
            let cluster_id = to_hex(uuid);
            Archiver { replica, store, keys, cluster_id, shards }.run(&request).await
        };
        archived.await.map_err(|error: anyhow::Error| Failure::from(error).into())
    }
}

struct Archiver {
    replica: Arc<dyn Replica>,
    store: Store,
    keys: KeyRing,
    cluster_id: String,
    shards: u32,
}

/// What follows on the archive.
struct Next {
    reader: Box<dyn LogReader>,
    /// The entry before.
    before: Place,
    /// Of the log.
    end: Place,
    gap: bool,
}

/// A piece that is ready to be stored.
struct Gathered {
    piece: Piece,
    /// Compressed.
    content: Vec<u8>,
}

impl Archiver {
    async fn run(&self, request: &v1::ArchiveLogRequest) -> anyhow::Result<v1::ArchiveLogReply> {
        let (begun, replica) = (clock::monotonic(), &self.replica);
        while replica.state().applied.0 < request.until_index {
            let waited = clock::monotonic() - begun;
            ensure!(waited < CATCH_UP_TIMEOUT, "the replica is too far behind its primary");
            tokio::time::sleep(LOOK_EVERY).await;
        }
        let last = replica.state().applied;
        // As it is before the listing: if it is made or replaced from here on, the next order lists again.
        let folder_id = || self.store.log_folder_id(&self.cluster_id, replica.shard().0);
        let folder = folder_id().await;
        let lists =
            request.archived_index == 0 || lock(&replica.archive().listings).is_due(begun, folder);
        let mut next = self.next(request, lists).await?;
        let until_ms = request.until_ms;
        if next.before.0 >= last {
            let (index, term) = (next.before.0.0, next.before.1.0);
            let complete = Complete { index, term, until_ms };
            self.store.put_complete(&self.cluster_id, replica.shard().0, &complete).await?;
        }
        while next.before.0 < last && clock::monotonic() - begun < ENOUGH {
            let (reader, gathered) =
                self.gather(next.reader, (next.before, next.end), last, until_ms).await?;
            next.reader = reader;
            let Some(gathered) = gathered else {
                (next.before, next.gap) = (next.end, true);
                replica.archive().note_archived(last);
                break;
            };
            next.gap |= gathered.piece.first > next.before.0.0 + 1;
            next.before = (LogIndex(gathered.piece.last), Term(gathered.piece.term));
            let (size, sent_at) =
                (replica.archive().piece_size.before_upload(), clock::monotonic());
            self.put(gathered).await?;
            replica.archive().piece_size.after_upload(size, clock::monotonic() - sent_at);
            let now_at = folder_id().await;
            lock(&replica.archive().listings).note_upload(now_at);
            // The first piece makes its folder. Otherwise the log is kept until a listing has shown what the store has.
            ensure!(
                folder.is_none() || now_at == folder,
                "the archive's directory was replaced during an upload"
            );
            replica.archive().note_archived(next.before.0);
        }
        let (index, term) = (next.before.0.0, next.before.1.0);
        if lists {
            lock(&replica.archive().listings).note(begun, folder);
        }
        let more = next.before.0 < last;
        let until_ms = if more { 0 } else { until_ms };
        Ok(v1::ArchiveLogReply { index, term, until_ms, more, gap: next.gap })
    }

    /// Finds where the archive ends, and the log behind that.
    async fn next(&self, request: &v1::ArchiveLogRequest, lists: bool) -> anyhow::Result<Next> {
        let shard = self.replica.shard();
        let archive = match lists {
            true => Some(self.own_archive().await?),
            false => None,
        };
        let has_old_gap = match &archive {
            Some(archive) => self.has_open_gap(archive).await,
            None => false,
        };
        let known = Some((request.archived_index, request.archived_term));
        let archived = archive.as_ref().map_or(known, ShardLog::end);
        let archived = archived.map(|(index, term)| (LogIndex(index), Term(term)));
        let parted = format!(
            "the archive has entries that this replica has not. If all machines were restored from a snapshot, or a \
             recovery went on from one: move the directory {} out of the store, keep it, and make a backup",
            self.cluster_id
        );
        let (replica, read) = (Arc::clone(&self.replica), self.piece_reader());
        let found = tokio::task::spawn_blocking(move || {
            let (stored, mut reader) = replica.load_log()?;
            reader.refuse_beyond(entry_bytes_max);
            let stored = stored.context("there is no log")?;
            // A copy that was made from a checkpoint has no log before that. After a failure another replica is asked.
            let lacking =
                archived.map(|(index, _)| index.0 + 1).filter(|next| *next <= stored.truncated.0.0);
            if let Some(next) = lacking.filter(|_| !replica.state().is_leader) {
                ensure!(
                    replica.archive().unarchivable.swap(next, Ordering::Relaxed) == next,
                    "the log of this follower begins too late"
                );
            }
            let is_own = archive.is_none_or(|it| may_have(shard, &stored, &*reader, &it, read));
            let (before, gap) =
                follow(shard, &stored, &*reader, archived).filter(|_| is_own).context(parted)?;
            anyhow::Ok(Next { reader, before, end: stored.last, gap: gap || has_old_gap })
        });
        found.await.context("look for the log")?
    }

    /// The end of what is in the store of this shard's log.
    async fn own_archive(&self) -> anyhow::Result<ShardLog> {
        let (shard, cluster_id) = (self.replica.shard().0, self.cluster_id.clone());
        let mut log = self.store.end_of_log(&cluster_id, shard, LISTED_PIECES).await?;
        // They only take room, and the next listing tries again.
        let _ = self.store.remove_abandoned(&cluster_id, shard).await;
        let (store, keys, runtime) = (self.store.clone(), self.keys.clone(), Handle::current());
        let read = tokio::task::spawn_blocking(move || {
            let objects = &Vault { store, keys, runtime };
            ShardArchive { objects, cluster_id: &cluster_id, shard }.read_founding(&mut log);
            log
        });
        let (log, own) = (read.await.context("read the archive")?, self.replica.founding());
        let backups = match log.pieces.is_empty() {
            true => self.store.manifests(&self.cluster_id).await?,
            false => Vec::new(),
        };
        ensure!(
            !log.is_foreign_to(shard, &own, &backups),
            "the archive is of another cluster that was bootstrapped with this id. If this is the one that is to go on: move the \
             folder {} out of the store, keep it, and make a backup",
            self.cluster_id
        );
        Ok(log)
    }

    /// The sentinel that was told of a gap may have gone before a backup was made. In doubt there is one: that costs
    /// a backup, and an error would stop the archiving.
    async fn has_open_gap(&self, archive: &ShardLog) -> bool {
        let shard = self.replica.shard().0;
        let mut backups = self.store.manifests(&self.cluster_id).await.unwrap_or_default();
        backups.retain(|backup| backup.may_be_of(shard, &archive.founding));
        archive.has_gap_after(backups.iter().rev().find_map(|backup| backup.part(shard)))
    }

    /// For a thread that may block: the entries of a piece, as far as it can be read.
    fn piece_reader(&self) -> impl Fn(&Piece) -> Vec<entries::Entry> + use<> {
        let folder = archive::folder(&self.cluster_id, self.replica.shard().0);
        let (store, keys, runtime) = (self.store.clone(), self.keys.clone(), Handle::current());
        move |piece| {
            let name = format!("{folder}/{}", piece.name());
            let opened = runtime.block_on(transfer::open(&store, &keys, &name)).ok();
            let mut reader = opened.and_then(|piece| entries::EntryReader::open(piece).ok());
            std::iter::from_fn(|| reader.as_mut()?.next_entry().ok()?).collect()
        }
    }

    /// Reads entries after `before`, up to `last` or as many as make a piece. `None`: all up to `end` are left out.
    async fn gather(
        &self,
        reader: Box<dyn LogReader>,
        (before, end): (Place, Place),
        last: LogIndex,
        until_ms: u64,
    ) -> anyhow::Result<(Box<dyn LogReader>, Option<Gathered>)> {
        let replica = &self.replica;
        let (shard, ahead_ms) = (replica.shard(), replica.state().clock_ahead_ms);
        let engine = replica.engine().context("the replica is being opened")?;
        let mut heading = Heading::new(shard.0, engine.databases, engine.hash_seed, ahead_ms);
        heading.shards = self.shards;
        let bytes = replica.archive().piece_size.within(holdfast_platform::memory::unused());
        let replica = Arc::clone(replica);
        let gathered = tokio::task::spawn_blocking(move || {
            // After a failure another replica is asked, which may have the entry.
            let may_skip =
                |index| replica.archive().unarchivable.swap(index, Ordering::Relaxed) == index;
            let (before, found) =
                read_around_damage(&*reader, shard, (before, last, end), STEP_BYTES, may_skip)?;
            if found.is_empty() {
                return Ok((reader, None));
            }
            let found = read_on(&*reader, shard, found, last, bytes);
            let mut encoder = transfer::log_encoder()?;
            let piece = write_piece(&mut encoder, &heading, found, before, last, until_ms)?;
            anyhow::Ok((reader, Some(Gathered { piece, content: encoder.finish()? })))
        });
        gathered.await.context("read the log")?
    }

    async fn put(&self, gathered: Gathered) -> anyhow::Result<()> {
        let Gathered { piece, content } = gathered;
        let folder = archive::folder(&self.cluster_id, self.replica.shard().0);
        let (name, len) = (format!("{folder}/{}", piece.name()), content.len() as u64);
        let content = Cursor::new(content);
        transfer::upload(
            &self.store,
            &self.keys,
            &name,
            transfer::Content::CompressedLog,
            len,
            content,
            Arc::default(),
        )
        .await?;
        Ok(())
    }
}

/// The longest entry that this node could hold twice now, and go on serving. It would be asked for it again and again, and so would
/// the others.
pub(super) fn entry_bytes_max() -> u64 {
    let pool = holdfast_platform::memory::Pool::find();
    pool.unused().map_or(u64::MAX, |unused| unused.saturating_sub(pool.limit.bytes / 8) / 2)
}

/// Entries after `before`, and the place before them: a later one if the next entry is damaged, or too long for the memory that
/// is left. That leaves a gap, after which a backup is made. It may reach to the `end` of the log.
fn read_around_damage(
    reader: &dyn LogReader,
    shard: ShardId,
    (mut before, last, end): (Place, LogIndex, Place),
    bytes: u64,
    may_skip: impl Fn(u64) -> bool,
) -> Result<(Place, Vec<Entry>), LogError> {
    let read = |first, bytes| {
        let mut found = Vec::new();
        reader
            .entries(shard, LogIndex(first), LogIndex(last.0 + 1), bytes, &mut found)
            .map(|()| found)
    };
    let one = |index| read(index, 0).ok()?.into_iter().next();
    loop {
        let next = before.0.0 + 1;
        let damage = match read(next, bytes) {
            Err(damage @ LogError::Corrupt(_)) => damage,
            Err(too_long @ LogError::TooLong(_)) => too_long,
            found => return Ok((before, found?)),
        };
        // No more than a piece, since the damage is within that; unless memory has become free meanwhile.
        let mut taken = 0;
        let fits = |entry: &Entry| {
            let before = taken;
            taken += entry.data.len() as u64;
            before <= bytes
        };
        let sound: Vec<Entry> = (next..=last.0).map_while(one).take_while(fits).collect();
        if !sound.is_empty() {
            return Ok((before, sound));
        }
        // A piece names the term before it, so it begins behind an entry that can be read.
        let readable = (next + 1..last.0).find_map(one);
        // A long write may be the last one for long, and only that backup will have it.
        let is_last = readable.is_none() && end.0 == last && matches!(damage, LogError::TooLong(_));
        if is_last && may_skip(next) {
            tracing::error!(%shard, %damage, from = next, to = %last, "the archived log has a gap");
            return Ok((end, Vec::new()));
        }
        let Some(entry) = readable.filter(|_| may_skip(next)) else { return Err(damage) };
        tracing::error!(%shard, %damage, from = next, to = entry.index, "the archived log has a gap");
        before = (LogIndex(entry.index), Term(entry.term));
    }
}

/// The entry after which this log goes on where the archive ends, and whether the two do not meet.
/// `None`: this log does not go that far yet.
pub fn follow(
    shard: ShardId,
    stored: &StoredState,
    reader: &dyn LogReader,
    archived: Option<Place>,
) -> Option<(Place, bool)> {
    let (first, last) = (stored.truncated, stored.last);
    Some(match archived {
        Some((index, _)) if index < first.0 => (first, true),
        Some((index, term)) if index > last.0 && term >= last.1 => return None,
        Some(archived) if has(shard, stored, reader, archived) => (archived, false),
        // The shard has lost what was archived last, and went on from an earlier entry: from there on all is
        // archived again. The last backup may have those writes too, so a new one is needed, as after a gap.
        Some(_) => (first, true),
        // A restored instance owes a backup anyway.
        None => (first, first > (StoredState::ORIGIN, StoredState::GENESIS_TERM)),
    })
}

/// Whether the archive may be of this shard's past, kept or lost. A cluster whose machines were all put back counts the
/// same terms and indexes again, and pieces of its two histories could not be told apart. The last entry that both have
/// with the same term decides.
fn may_have(
    shard: ShardId,
    stored: &StoredState,
    reader: &dyn LogReader,
    archive: &ShardLog,
    read: impl Fn(&Piece) -> Vec<entries::Entry>,
) -> bool {
    const PIECES_MAX: usize = 4;
    let (first, last) = (stored.truncated.0.0 + 1, stored.last.0.0);
    let own = |index| {
        let mut found = Vec::new();
        // What is compacted meanwhile contradicts nothing.
        reader.entries(shard, LogIndex(index), LogIndex(index + 1), u64::MAX, &mut found).ok()?;
        found.pop()
    };
    let mut overlaps = archive
        .parts()
        .into_iter()
        .rev()
        .filter_map(|part| {
            let both =
                Some(part.first.max(first)..=part.last.min(last)).filter(|it| !it.is_empty())?;
            (own(*both.start())?.term <= part.piece.term).then_some((part.piece, both))
        })
        .take(PIECES_MAX);
    let are_equal = |(piece, both): (Piece, RangeInclusive<u64>)| {
        let mut entries = read(&piece).into_iter().rev().filter(|it| both.contains(&it.index));
        entries.find_map(|it| {
            Some(own(it.index).filter(|own| own.term == it.term)?.data[..] == it.data[..])
        })
    };
    archive.end().is_none_or(|(_, term)| term <= stored.last.1.0)
        && overlaps.find_map(are_equal).unwrap_or(true)
}

/// Whether the log has this entry, or begins after it. Of one that is too long to look at, that is known if the same leader
/// wrote the last one.
fn has(shard: ShardId, stored: &StoredState, reader: &dyn LogReader, place: Place) -> bool {
    match read_term(shard, stored, reader, place.0) {
        Err(LogError::TooLong(_)) => place.1 == stored.last.1,
        term => term.is_ok_and(|term| term == Some(place.1)),
    }
}

/// The term of an entry, if the log has it or begins after it.
pub fn term_at(
    shard: ShardId,
    stored: &StoredState,
    reader: &dyn LogReader,
    index: LogIndex,
) -> Option<Term> {
    read_term(shard, stored, reader, index).ok()?
}

fn read_term(
    shard: ShardId,
    stored: &StoredState,
    reader: &dyn LogReader,
    index: LogIndex,
) -> Result<Option<Term>, LogError> {
    if let Some((_, term)) = [stored.truncated, stored.last].iter().find(|it| it.0 == index) {
        return Ok(Some(*term));
    }
    let mut found = Vec::new();
    reader.entries(shard, index, LogIndex(index.0 + 1), u64::MAX, &mut found)?;
    Ok(found.first().map(|entry| Term(entry.term)))
}

/// `found` and the entries behind them, up to `last` or about so many bytes. They end before one that cannot be read, with which
/// the next piece has to deal.
fn read_on(
    reader: &dyn LogReader,
    shard: ShardId,
    found: Vec<Entry>,
    last: LogIndex,
    bytes_max: u64,
) -> impl Iterator<Item = Entry> {
    let (mut step, mut next, mut bytes) = (found.into_iter(), LogIndex(0), 0);
    std::iter::from_fn(move || {
        if step.len() == 0 && next <= last && bytes + STEP_BYTES <= bytes_max {
            let mut found = Vec::new();
            reader.entries(shard, next, LogIndex(last.0 + 1), STEP_BYTES, &mut found).ok()?;
            step = found.into_iter();
        }
        let entry = step.next()?;
        next = LogIndex(entry.index + 1);
        bytes += (entries::HEADER_LEN + entry.data.len()) as u64;
        Some(entry)
    })
}

/// Writes the entries that follow on `before` as a piece. `until_ms`: up to when the log is complete with the entry `last`.
pub fn write_piece(
    out: &mut impl Write,
    heading: &Heading,
    found: impl IntoIterator<Item = Entry>,
    before: Place,
    last: LogIndex,
    until_ms: u64,
) -> anyhow::Result<Piece> {
    let mut line = Vec::new();
    heading.write(&mut line);
    out.write_all(&line)?;
    let (mut end, mut first_ms, mut last_ms, mut skips) = (before, None, None, false);
    for entry in found {
        ensure!(entry.index == end.0.0 + 1, "the log goes on at {} by now", entry.index);
        end = (LogIndex(entry.index), Term(entry.term));
        if has_data(&entry) {
            let header = BatchHeader::decode(&entry.data).ok();
            last_ms = header.map(|it| it.time_ms.saturating_add_signed(heading.clock_ahead_ms));
            first_ms = first_ms.or(last_ms);
            skips |= sets_aside(&entry.data);
            entries::write_to(out, entry.index, entry.term, &entry.data)?;
        }
    }
    ensure!(end != before, "the log has a gap");
    Ok(Piece {
        first: before.0.0 + 1,
        last: end.0.0,
        before: before.1.0,
        term: end.1.0,
        from_ms: first_ms.unwrap_or(until_ms),
        // More entries of the last one's moment may follow.
        until_ms: if end.0 == last {
            until_ms
        } else {
            last_ms.map_or(0, |ms| ms.saturating_sub(1))
        },
        sets_aside: skips,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::progress::{LIST_EVERY, Listings, PieceSize};
    use crate::archive::PIECE_BYTES;
    use holdfast_consensus::log::memory::MemoryStore;
    use holdfast_consensus::{LogStore, LogWrite};
    use holdfast_proto::ids::RaftId;

    const SHARD: ShardId = ShardId(1);

    fn place(index: u64, term: u64) -> Place {
        (LogIndex(index), Term(term))
    }

    /// Entries 2 to 9: of term 1 up to 5, then of term 3.
    fn log() -> (StoredState, Box<dyn LogReader>) {
        let founding = StoredState::founding(RaftId(7), &[RaftId(7)]);
        let entry = |index| {
            let mut entry = Entry::default();
            (entry.index, entry.term) = (index, if index <= 5 { 1 } else { 3 });
            entry.data = vec![0].into();
            entry
        };
        let write = LogWrite {
            shard: SHARD,
            raft_id: RaftId(7),
            reset: Some(founding.checkpoint),
            entries: (2..=9).map(entry).collect(),
            ..LogWrite::default()
        };
        let mut store = MemoryStore::new();
        store.write(&[write], true).unwrap();
        (store.load(SHARD).unwrap().unwrap(), store.reader())
    }

    /// Entry 5 cannot be read.
    struct Damaged(Box<dyn LogReader>, fn() -> LogError);

    impl LogReader for Damaged {
        fn entries(
            &self,
            shard: ShardId,
            low: LogIndex,
            high: LogIndex,
            max_bytes: u64,
            out: &mut Vec<Entry>,
        ) -> Result<(), LogError> {
            self.0.entries(shard, low, high, max_bytes, out)?;
            let is_sound = out.iter().all(|entry| entry.index != 5);
            is_sound.then_some(()).ok_or_else(self.1)
        }
    }

    #[test]
    fn the_archive_goes_on_behind_a_damaged_entry() {
        goes_on_behind(&Damaged(log().1, || LogError::Corrupt("a checksum".to_owned())));
    }

    #[test]
    fn and_behind_one_that_is_too_long() {
        let (stored, reader) = log();
        let reader = Damaged(reader, || LogError::TooLong(1 << 30));
        goes_on_behind(&reader);
        let end = place(6, 3);
        let rest = read_around_damage(&reader, SHARD, (place(4, 1), end.0, end), 1000, |_| true);
        assert_eq!(rest.unwrap(), (end, Vec::new()));
        let has_gap = |archived| follow(SHARD, &stored, &reader, Some(archived)).unwrap().1;
        assert_eq!([place(5, 3), place(5, 1)].map(has_gap), [false, true]);
    }

    #[test]
    fn a_piece_ends_at_its_last_entry_at_its_size_or_before_damage() {
        let end = |reader: &dyn LogReader, last, bytes| {
            let mut found = Vec::new();
            reader.entries(SHARD, LogIndex(2), LogIndex(4), u64::MAX, &mut found).unwrap();
            let (last, heading) = (LogIndex(last), Heading::new(1, 16, 0, 0));
            let found = read_on(reader, SHARD, found, last, bytes);
            write_piece(&mut Vec::new(), &heading, found, place(1, 1), last, 0).unwrap().last
        };
        assert_eq!([end(&*log().1, 8, PIECE_BYTES), end(&*log().1, 8, STEP_BYTES)], [8, 3]);
        assert_eq!(end(&Damaged(log().1, || LogError::TooLong(1 << 30)), 8, PIECE_BYTES), 3);
    }

    fn goes_on_behind(reader: &Damaged) {
        let read = |before, last| {
            let (before, found) = read_around_damage(
                reader,
                SHARD,
                (before, LogIndex(last), place(9, 3)),
                1000,
                |_| true,
            )
            .ok()?;
            Some((before, found.iter().map(|entry| entry.index).collect::<Vec<_>>()))
        };
        assert_eq!(read(place(1, 1), 9), Some((place(1, 1), vec![2, 3, 4])));
        assert_eq!(read(place(4, 1), 6), None, "nothing would follow");
        assert_eq!(read(place(4, 1), 9), Some((place(6, 3), vec![7, 8, 9])));
        let first_time = read_around_damage(
            reader,
            SHARD,
            (place(4, 1), LogIndex(9), place(9, 3)),
            1000,
            |_| false,
        );
        assert!(first_time.is_err());
    }

    #[test]
    fn the_archive_of_another_history_is_not_taken_up() {
        let (stored, reader) = log();
        // One piece of one term, from entry 4 on.
        let may_have = |last, term, byte| {
            let (from_ms, until_ms, sets_aside) = (0, 0, false);
            let piece = Piece { first: 4, last, before: 1, term, from_ms, until_ms, sets_aside };
            let entry = |index| entries::Entry { index, term, data: vec![byte] };
            let archive = ShardLog { pieces: vec![piece], ..ShardLog::default() };
            may_have(SHARD, &stored, &*reader, &archive, |_| (4..=last).map(entry).collect())
        };
        assert!(may_have(7, 3, 0) && may_have(20, 1, 0), "kept, or lost in a recovery");
        assert!(!may_have(7, 3, 1) && !may_have(7, 4, 0));
        assert!(!may_have(20, 1, 1), "a longer one, from before the last election");
    }

    #[test]
    fn the_log_goes_on_where_the_archive_ends() {
        let (mut stored, reader) = log();
        let genesis = stored.truncated;
        let follow = |stored: &StoredState, archived| follow(SHARD, stored, &*reader, archived);
        assert_eq!(follow(&stored, None), Some((genesis, false)), "from the beginning");
        assert_eq!(follow(&stored, Some(place(4, 1))), Some((place(4, 1), false)));
        assert_eq!(follow(&stored, Some(place(9, 3))), Some((place(9, 3), false)), "nothing new");
        let lost = "archived, and lost in a recovery";
        assert_eq!(follow(&stored, Some(place(8, 2))), Some((genesis, true)), "{lost}");
        assert_eq!(follow(&stored, Some(place(12, 2))), Some((genesis, true)), "{lost}");
        assert_eq!(follow(&stored, Some(place(12, 3))), None, "a replica that lags");
        stored.truncated = place(5, 1);
        assert_eq!(follow(&stored, Some(place(5, 1))), Some((place(5, 1), false)));
        assert_eq!(follow(&stored, Some(place(4, 1))), Some((place(5, 1), true)), "a gap");
        assert_eq!(follow(&stored, None), Some((place(5, 1), true)), "there is no beginning");
    }

    #[test]
    fn pieces_shrink_until_they_get_through_and_grow_again() {
        let size = PieceSize::default();
        // Whether it was stored before the order was given up.
        let send = |bytes_per_second: u64| {
            let bytes = size.before_upload();
            let took = Duration::from_secs(bytes / bytes_per_second);
            (took.as_secs() < 90).then(|| size.after_upload(bytes, took)).is_some()
        };
        assert_eq!([20_000; 5].map(send), [false, false, true, true, true]);
        assert_eq!([10_000_000; 5].map(send), [true; 5]);
        assert_eq!(size.bytes(), PIECE_BYTES);
    }

    #[test]
    fn a_piece_fits_what_its_node_has_left() {
        let sizes =
            [None, Some(24 << 20), Some(0)].map(|unused| PieceSize::default().within(unused));
        assert_eq!(sizes, [PIECE_BYTES, 3 << 20, PieceSize::BYTES_MIN]);
    }

    #[tokio::test]
    async fn a_piece_that_went_to_another_folder_has_the_store_listed() {
        let root = tempfile::tempdir().unwrap();
        let (path, away) = (root.path().join("store"), root.path().join("away"));
        let config = toml::from_str(&format!("store = 'file://{}'\nkey-file = ''", path.display()));
        let store = Store::open(&config.unwrap()).unwrap();
        let upload = async || {
            let complete = Complete { index: 1, term: 1, until_ms: 1 };
            store.put_complete("0a", 1, &complete).await.unwrap();
            store.log_folder_id("0a", 1).await
        };
        let (mut listings, folder) = (Listings::default(), upload().await);
        listings.note(Duration::ZERO, folder);
        listings.note(LIST_EVERY, folder);
        listings.note_upload(upload().await);
        assert!(!listings.is_due(LIST_EVERY, folder));
        std::fs::rename(&path, &away).unwrap();
        listings.note_upload(upload().await);
        assert!(listings.is_due(LIST_EVERY, folder));
    }

    #[tokio::test]
    async fn a_store_is_listed_at_once_when_it_goes_and_when_it_is_back() {
        let root = tempfile::tempdir().unwrap();
        let (path, away) = (root.path().join("store"), root.path().join("away"));
        let config = toml::from_str(&format!("store = 'file://{}'\nkey-file = ''", path.display()));
        let store = Store::open(&config.unwrap()).unwrap();
        let (mut listings, mut now) = (Listings::default(), 10 * LIST_EVERY);
        listings.note(Duration::ZERO, None);
        let mut order = async || {
            now += Duration::from_secs(60);
            let folder = store.log_folder_id("0a", 1).await;
            let lists = listings.is_due(now, folder);
            if lists {
                listings.note(now, folder);
            }
            store
                .put_complete("0a", 1, &Complete { index: 1, term: 1, until_ms: 1 })
                .await
                .unwrap();
            lists
        };
        assert_eq!([order().await, order().await, order().await], [true, true, false]);
        std::fs::rename(&path, &away).unwrap();
        assert_eq!([order().await, order().await, order().await], [true, true, false]);
        std::fs::remove_dir_all(&path).unwrap();
        std::fs::rename(&away, &path).unwrap();
        assert_eq!([order().await, order().await], [true, false]);
    }
}
