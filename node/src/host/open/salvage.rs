//! What a shard can go on from when none of its replicas may run: what is offered to the operator (`holdfast recover`), and
//! how the chosen log comes back from where [`holdfast_consensus::log::damaged`] has put it. Where no log reaches as far, a checkpoint alone will do.

use crate::host::open::{ReplicaDisk, engine_config_of, has_run, last_entry_ms};
use crate::hosting::{self, OpenError, Opening};
use crate::shared::NodeShared;
use holdfast_consensus::log::{readable_part, visit_after_checkpoint};
use holdfast_consensus::state::HardState;
use holdfast_consensus::{LogReader, LogWrite, StoredState};
use holdfast_proto::ids::{LogIndex, RaftId, ShardId, Term};
use holdfast_proto::v1;

/// When it was: by the clocks, for people, and in the shard's time, for comparing.
struct LastWrite {
    unix_ms: u64,
    time_ms: u64,
}

/// What is left of a replica that must not run, if its shard could be founded anew from that. Blocks on the disk.
pub(crate) fn remains(
    node: &NodeShared,
    disk: &dyn ReplicaDisk,
    what: &Opening,
) -> anyhow::Result<Option<v1::ShardCopy>> {
    let (shard, raft_id) = (what.shard(), what.raft_id());
    let (present, log) = disk.load_log(shard)?;
    let has_log = present.is_some();
    // The disk then has the replica that this one is to replace.
    let awaits_source = hosting::awaits_source(&what.info, &what.replica);
    let present = present.filter(|stored| stored.raft_id == raft_id || awaits_source);
    let mut found = None;
    let mut look = |stored: &StoredState, log: &dyn LogReader| {
        let part = readable_part(log, shard, stored)?;
        // Otherwise the next start gives the present log up.
        if present.is_none() || part.last == stored.last {
            // Its entries do not tell how far the clock was ahead.
            let time_ms = last_entry_ms(log, shard, Some(&part));
            found = Some((LastWrite { unix_ms: time_ms, time_ms }, part));
        }
        Ok(())
    };
    match &present {
        Some(stored) => look(stored, &*log)?,
        // What it was to go on from has had less than was thought.
        None if (awaits_source || goes_on_from(what).is_some())
            && !has_run(disk, shard, raft_id) =>
        {
            disk.visit_damaged_log(shard, RaftId(0)..=raft_id, &mut look)?;
        }
        None => disk.visit_damaged_log(shard, raft_id..=raft_id, &mut look)?,
    }
    let mut alone = None;
    let ends_before_checkpoint = present.is_some_and(|it| it.last.0 < it.checkpoint.index);
    if found.is_some() || !has_log || ends_before_checkpoint {
        let (log_ms, log_end) =
            found.as_ref().map_or((0, 0), |(at, part)| (at.time_ms, part.last.0.0));
        alone = match checkpoint_alone(disk, shard, raft_id, LogIndex(log_end + 1)) {
            Ok(alone) => alone,
            Err(error) if found.is_none() => return Err(error.into()),
            // The log does without it.
            Err(_) => None,
        };
        // A replica that was founded anew keeps checkpoints of the history that was given up for a while.
        alone.take_if(|(at, _)| {
            (awaits_source || what.replica.origin.is_some()) && at.time_ms < log_ms
        });
    }
    for (LastWrite { unix_ms: last_entry_ms, time_ms: shard_time_ms }, stored) in
        [alone, found].into_iter().flatten()
    {
        let (recorded, (last_index, last_term)) = (stored.checkpoint.index, stored.last);
        let is_usable = last_index > StoredState::GENESIS
            && stored.contradiction().is_none()
            && (recorded <= StoredState::GENESIS
                || disk.has_checkpoint(
                    shard,
                    recorded,
                    engine_config_of(&node.cluster_id, what),
                )?);
        if is_usable {
            let (raft_id, node, last_term, last_index) =
                (raft_id.0, node.node.0, last_term.0, last_index.0);
            return Ok(Some(v1::ShardCopy {
                raft_id,
                node,
                last_term,
                last_index,
                last_entry_ms,
                shard_time_ms,
            }));
        }
    }
    Ok(None)
}

/// The time of the newest checkpoint, if it reaches entry `least`, and a log that has nothing after it. Its term was in the log, and is
/// given as the first of all: see [`v1::ShardCopy::is_checkpoint_alone`].
fn checkpoint_alone(
    disk: &dyn ReplicaDisk,
    shard: ShardId,
    raft_id: RaftId,
    least: LogIndex,
) -> std::io::Result<Option<(LastWrite, StoredState)>> {
    Ok(disk.newest_checkpoint(shard, least)?.map(|(index, summary)| {
        let mut stored = StoredState::founding(raft_id, &[raft_id]);
        (stored.checkpoint.index, stored.hard_state.commit) = (index, index);
        (stored.truncated.0, stored.last.0) = (index, index);
        (LastWrite { unix_ms: summary.unix_ms, time_ms: summary.time_ms }, stored)
    }))
}

/// Brings the log of the replica that a shard is to go on from back, if that was given up: up to where the operator was told.
pub(crate) fn bring_back_if_due(disk: &dyn ReplicaDisk, what: &Opening) -> Result<(), OpenError> {
    const WRITE_BYTES: usize = 16 << 20;
    let Some(origin) = goes_on_from(what) else { return Ok(()) };
    let (shard, raft_id) = (what.shard(), RaftId(origin.raft_id));
    let end = (LogIndex(origin.last_index), Term(origin.term));
    // A shorter one is what a process has left that ended here.
    if disk.load_log(shard)?.0.is_some_and(|it| it.raft_id > raft_id || it.last.0 >= end.0)
        || has_run(disk, shard, what.raft_id())
    {
        return Ok(());
    }
    disk.visit_damaged_log(shard, RaftId(0)..=raft_id, &mut |stored, log| {
        if readable_part(log, shard, stored)?.last.0 != end.0 {
            return Ok(());
        }
        tracing::warn!(%shard, %raft_id, end = %end.0, "reading what is left of a damaged log");
        let write = LogWrite { shard, raft_id, sync: true, ..Default::default() };
        let hard_state = HardState { commit: stored.checkpoint.index, ..stored.hard_state };
        disk.write_log(LogWrite {
            reset: Some(stored.checkpoint.clone()),
            hard_state: Some(hard_state),
            recovery: Some(stored.recovery),
            ..write.clone()
        })?;
        let (mut entries, mut bytes) = (Vec::new(), 0);
        visit_after_checkpoint(log, shard, &StoredState { last: end, ..stored.clone() }, |entry| {
            entries.push(entry.clone());
            bytes += entry.data.len();
            if bytes >= WRITE_BYTES || entry.index == end.0.0 {
                bytes = 0;
                disk.write_log(LogWrite {
                    entries: std::mem::take(&mut entries),
                    ..write.clone()
                })?;
                // Waits for the write, so that no more is in memory.
                disk.load_log(shard)?;
            }
            anyhow::Ok(())
        })
    })?;
    if disk.load_log(shard)?.0.is_none_or(|it| it.last.0 < end.0)
        && let Some((_, stored)) =
            checkpoint_alone(disk, shard, raft_id, end.0).map_err(anyhow::Error::from)?
        && stored.last.0 == end.0
    {
        tracing::warn!(%shard, %raft_id, end = %end.0, "no log reaches that far: going on from the checkpoint");
        let (reset, hard_state) = (Some(stored.checkpoint), Some(stored.hard_state));
        disk.write_log(LogWrite {
            shard,
            raft_id,
            reset,
            hard_state,
            sync: true,
            ..Default::default()
        })?;
    }
    // An operator decides again.
    let is_gone = || {
        "the log that it was to go on from has changed, or is gone (`raft.damaged-N`)".to_owned()
    };
    disk.load_log(shard)?.0.map(drop).ok_or_else(|| OpenError::Amnesia(is_gone()))
}

/// The replica from whose data an operator has had the shard founded anew.
fn goes_on_from(what: &Opening) -> Option<v1::ReplicaOrigin> {
    what.replica.origin.filter(|origin| origin.raft_id != 0)
}
