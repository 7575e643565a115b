//! SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE and `INFO persistence`. A checkpoint is both the snapshot and the rewrite of the log.
//!
//! The request goes through each shard's log, so all replicas take one, and a failover does not lose it.

use super::info::lines;
use super::is_word;
use super::shard_info::{ShardInfo, ShardNumbers, info_request};
use crate::core::base::Base;
use crate::core::commands::inquiry::{Goal, Step};
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Kind, READ_COMMAND, Router, WRITE_COMMAND};
use crate::core::{WorkerCore, respond};
use bytes::{Bytes, BytesMut};
use holdfast_proto::inquiry::{checkpoint_request, is_checkpoint_accepted};
use holdfast_proto::resp::{RawRequest, encode};
use std::collections::BTreeMap;

const REQUESTED_INDEX: &str = "checkpoint_requested_index";
const OLDER_NODE: &str = "ERR checkpoints can be requested once all nodes are upgraded";
const FAILED: &str = "ERR the checkpoint has failed and will be retried: see `holdfast status`";

/// A SAVE, BGSAVE or BGREWRITEAOF under way.
pub(in crate::core) struct Checkpointing {
    phase: Phase,
    /// The reply once all shards have the request. `None`: OK, once they have the checkpoints.
    started: Option<&'static str>,
}

enum Phase {
    ReadLastSave,
    Request {
        lastsave_unix_s: u64,
    },
    /// With the log index that each shard's checkpoint is to cover, as far as that is known.
    Await(BTreeMap<ShardIndex, u64>),
}

pub(super) fn save(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let started = match request.arg(0).to_ascii_lowercase().as_slice() {
        b"save" => None,
        b"bgrewriteaof" => Some("Background append only file rewriting started"),
        _ if has_wrong_option(request) => return encode::error(out, respond::SYNTAX),
        _ => Some("Background saving started"),
    };
    core.inquiries.inquire_for(
        &mut core.base,
        index,
        Goal::Checkpoint(Checkpointing { phase: Phase::ReadLastSave, started }),
    );
}

/// BGSAVE and BGREWRITEAOF inside a transaction: the checkpoint follows it.
pub(crate) fn schedule_save(
    core: &mut WorkerCore,
    _: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let scheduled = match request.arg(0).to_ascii_lowercase().as_slice() {
        b"bgrewriteaof" => "Background append only file rewriting scheduled",
        _ if has_wrong_option(request) => return encode::error(out, respond::SYNTAX),
        _ => "Background saving scheduled",
    };
    let is_coming = |goal: &Goal| {
        matches!(goal, Goal::Checkpoint(Checkpointing { phase: Phase::ReadLastSave, .. }))
    };
    if !core.inquiries.goals().any(is_coming) {
        let save = Checkpointing { phase: Phase::ReadLastSave, started: Some(scheduled) };
        core.inquiries.inquire(&mut core.base, None, Goal::Checkpoint(save));
    }
    encode::simple(out, scheduled);
}

fn has_wrong_option(bgsave: &RawRequest) -> bool {
    bgsave.len() > 2 || bgsave.len() == 2 && !is_word(bgsave.arg(1), "schedule")
}

impl Checkpointing {
    pub(in crate::core) fn questions(&self, map: &Router) -> Vec<(ShardIndex, Kind, Bytes)> {
        let (kind, body) = match self.phase {
            Phase::Request { lastsave_unix_s } => {
                (WRITE_COMMAND, checkpoint_request(lastsave_unix_s).into())
            }
            Phase::ReadLastSave | Phase::Await(_) => (READ_COMMAND, info_request(&[])),
        };
        map.serving_shards().iter().map(|shard| (*shard, kind, body.clone())).collect()
    }

    pub(in crate::core) fn step(&mut self, answers: &[(ShardIndex, Bytes)]) -> Step {
        let replies = || answers.iter().map(|(_, answer)| answer);
        if let Some(error) =
            replies().find(|it| it.starts_with(b"-") && !is_checkpoint_accepted(it))
        {
            return Step::Done(error.clone());
        }
        self.phase = match (&mut self.phase, self.started) {
            (Phase::ReadLastSave, _) => {
                let shards = ShardNumbers::read(replies());
                if shards.numbers("checkpoints").count() < answers.len() {
                    return Step::Done(respond::error_bytes(OLDER_NODE));
                }
                Phase::Request { lastsave_unix_s: last_save(&shards) }
            }
            (Phase::Request { .. }, Some(text)) => {
                return Step::Done(format!("+{text}\r\n").into());
            }
            (Phase::Request { .. }, None) => Phase::Await(BTreeMap::new()),
            (Phase::Await(targets), _) => return await_checkpoints(targets, answers),
        };
        Step::Next
    }
}

fn await_checkpoints(
    targets: &mut BTreeMap<ShardIndex, u64>,
    answers: &[(ShardIndex, Bytes)],
) -> Step {
    let mut step = Step::Done(Bytes::from_static(encode::OK));
    for (shard, answer) in answers {
        let Some(info) = ShardInfo::read(answer) else { continue };
        let Some(requested) = info.number(REQUESTED_INDEX) else { continue };
        // Later requests of other clients are not waited for.
        if info.number("checkpoint_index") < Some(*targets.entry(*shard).or_insert(requested)) {
            if info.is_set("checkpoint_failed") {
                return Step::Done(respond::error_bytes(FAILED));
            }
            step = Step::Later;
        }
    }
    step
}

/// The time of the oldest of the shards' last checkpoints. While any shard still owes a requested one it stays as it
/// was, though that oldest one may be replaced already: backup scripts take a change for the end of their BGSAVE.
fn last_save(shards: &ShardNumbers) -> u64 {
    let before = shards.numbers("lastsave_before_request").min();
    before.unwrap_or_else(|| shards.least("last_checkpoint_unix_s"))
}

pub(super) fn lastsave(base: &Base, shards: &ShardNumbers, out: &mut BytesMut) {
    // Without a shard it would be another time, which is taken for a finished save.
    if shards.shards.len() < base.upstream.map().serving_shards().len().max(1) {
        return encode::error(out, respond::SHARD_DOWN);
    }
    encode::integer(out, last_save(shards) as i64);
}

pub(super) fn info_persistence(base: &Base, shards: &ShardNumbers) -> String {
    let is_saving = shards.shards.iter().any(|shard| {
        shard.is_set("checkpoint_in_progress")
            || shard.is_set(REQUESTED_INDEX) && !shard.is_set("checkpoint_failed")
    });
    let in_progress = || u8::from(is_saving).to_string();
    let status = |name| if shards.most(name) > 0 { "err" } else { "ok" }.to_owned();
    let seconds = |name| shards.numbers(name).max().map_or(-1, |it| it as i64).to_string();
    // Each BGSAVE counts once, however many shards there are.
    let saves = || shards.most("checkpoints").to_string();
    // Nothing forks, so the copy-on-write figures are zero.
    lines(&[
        ("loading", "0".to_owned()),
        ("async_loading", "0".to_owned()),
        ("current_cow_peak", "0".to_owned()),
        ("current_cow_size", "0".to_owned()),
        ("current_cow_size_age", "0".to_owned()),
        ("rdb_changes_since_last_save", shards.sum("changes_since_checkpoint").to_string()),
        ("rdb_bgsave_in_progress", in_progress()),
        ("rdb_last_save_time", last_save(shards).to_string()),
        ("rdb_last_bgsave_status", status("checkpoint_failed")),
        ("rdb_last_bgsave_time_sec", seconds("last_checkpoint_took_s")),
        ("rdb_current_bgsave_time_sec", seconds("checkpoint_running_s")),
        ("rdb_saves", saves()),
        ("rdb_last_cow_size", "0".to_owned()),
        ("aof_enabled", u8::from(base.has_aof()).to_string()),
        ("aof_rewrite_in_progress", in_progress()),
        ("aof_rewrite_scheduled", "0".to_owned()),
        ("aof_last_rewrite_time_sec", seconds("last_checkpoint_took_s")),
        ("aof_current_rewrite_time_sec", seconds("checkpoint_running_s")),
        ("aof_last_cow_size", "0".to_owned()),
        ("aof_rewrites", saves()),
        ("aof_last_bgrewrite_status", status("checkpoint_failed")),
        ("aof_last_write_status", status("disk_full")),
        ("module_fork_in_progress", "0".to_owned()),
        ("module_fork_last_cow_size", "0".to_owned()),
    ])
}
