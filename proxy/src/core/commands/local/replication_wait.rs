//! WAIT and WAITAOF: on how many replicas the writes of a connection are.
//!
//! Each shard that it has written to is asked for its applied index, and then how many replicas have come that far. The
//! fewest count. Under `aof-everysec` WAITAOF waits for a later entry that the replicas fsync before they acknowledge it.

use super::number;
use super::shard_info::{ShardInfo, info_request};
use crate::core::base::Base;
use crate::core::commands::inquiry::{Goal, Step};
use crate::core::index::{ClientIndex, ShardIndex};
use crate::core::upstream::{Kind, READ_COMMAND, Router};
use crate::core::{WorkerCore, respond};
use bytes::{Bytes, BytesMut};
use holdfast_proto::inquiry::{PROGRESS, SYNC};
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::v1::PersistenceMode;
use std::collections::BTreeMap;

const NO_AOF: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";

/// A WAIT or WAITAOF under way.
pub(in crate::core) struct ReplicationWait {
    level: Level,
    wanted: Counts,
    deadline_us: Option<u64>,
    shards: BTreeMap<ShardIndex, Progress>,
}

/// What a replica must have done with the writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    /// WAIT: it has them in its log.
    Stored,
    /// WAITAOF: it has synced them, by the rules of this mode.
    Synced(PersistenceMode),
}

#[derive(Clone, Copy, Default)]
struct Counts {
    /// 1: the primary.
    local: i64,
    replicas: i64,
}

/// Of one shard.
#[derive(Default)]
struct Progress {
    /// The client's writes are at or before this index.
    written: Option<u64>,
    /// A replica that acknowledges this index has reached the [`Level`].
    target: Option<u64>,
    reached: Counts,
}

pub(super) fn wait(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    match ReplicationWait::parse(&core.base, request) {
        Ok(mut wait) => {
            let written =
                core.base.clients.get(index).map_or_default(|client| client.written_shards);
            let map = core.base.upstream.map();
            let shards = map.serving_shards().iter().copied().filter(|it| written.contains(*it));
            wait.shards = shards.map(|shard| (shard, Progress::default())).collect();
            core.inquiries.inquire_for(&mut core.base, index, Goal::Replication(wait));
        }
        Err(text) => encode::error(out, text),
    }
}

/// Inside a transaction nothing waits. The reply is what every acknowledged write has: a majority.
pub(crate) fn wait_at_once(
    core: &mut WorkerCore,
    _: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let majority =
        Counts { local: 1, replicas: core.base.upstream.map().replicas_min() as i64 / 2 };
    match ReplicationWait::parse(&core.base, request).map(|wait| wait.level) {
        Ok(level) if level.is_implied_by_acknowledgement() => level.encode(majority, out),
        Ok(level) => level.encode(Counts::default(), out),
        Err(text) => encode::error(out, text),
    }
}

impl ReplicationWait {
    /// The errors are those of Redis, in its order.
    fn parse(base: &Base, request: &RawRequest) -> Result<Self, &'static str> {
        let integer = |at| number::<i64>(request.arg(at)).ok_or(respond::NOT_AN_INTEGER);
        let (level, wanted) = if request.len() == 3 {
            (Level::Stored, Counts { local: 0, replicas: integer(1)? })
        } else {
            let local @ 0..=1 = integer(1)? else {
                return Err("ERR value is out of range, value must between 0 and 1");
            };
            let Ok(replicas @ 0..) = integer(2) else {
                return Err("ERR value is out of range, must be positive");
            };
            (Level::Synced(base.persistence()), Counts { local, replicas })
        };
        let timeout_ms = match integer(request.len() - 1) {
            Ok(..0) => return Err("ERR timeout is negative"),
            Ok(ms) if ms.checked_add((base.unix_us / 1000) as i64).is_some() => ms as u64,
            Ok(_) => return Err("ERR timeout is out of range"),
            Err(_) => return Err("ERR timeout is not an integer or out of range"),
        };
        if wanted.local > 0 && !base.has_aof() {
            return Err(NO_AOF);
        }
        let deadline_us =
            (timeout_ms > 0).then(|| base.now_us.saturating_add(timeout_ms.saturating_mul(1000)));
        Ok(Self { level, wanted, deadline_us, shards: BTreeMap::new() })
    }

    pub(in crate::core) fn questions(&mut self, map: &Router) -> Vec<(ShardIndex, Kind, Bytes)> {
        let serving = map.serving_shards();
        if self.shards.keys().any(|shard| !serving.contains(shard)) {
            // Its slots may have gone to any of the others.
            self.shards = serving.iter().map(|shard| (*shard, Progress::default())).collect();
        } else if self.shards.is_empty() {
            // Without writes it is about the replicas that are connected.
            self.shards = map.shards_up().into_iter().map(|it| (it, Progress::default())).collect();
        }
        let needs_sync = self.level == Level::Synced(PersistenceMode::AofEverysec)
            && self.wanted.local + self.wanted.replicas.min(1) > 0;
        let question = |(shard, progress): (&ShardIndex, &Progress)| {
            let words: &[&str] = if needs_sync && progress.target.is_none() {
                &[PROGRESS, SYNC]
            } else {
                &[PROGRESS]
            };
            (*shard, READ_COMMAND, info_request(words))
        };
        self.shards.iter().map(question).collect()
    }

    pub(in crate::core) fn step(&mut self, answers: &[(ShardIndex, Bytes)]) -> Step {
        for (shard, answer) in answers {
            if let Some((progress, info)) = self.shards.get_mut(shard).zip(ShardInfo::read(answer))
            {
                progress.update(self.level, &info);
            }
        }
        let Counts { local, replicas } = self.reached();
        if local >= self.wanted.local && replicas >= self.wanted.replicas {
            Step::Done(self.reply())
        } else {
            Step::Later
        }
    }

    pub(in crate::core) fn is_over(&self, now_us: u64) -> bool {
        self.deadline_us.is_some_and(|deadline_us| now_us >= deadline_us)
    }

    /// By what is known so far.
    pub(in crate::core) fn reply(&self) -> Bytes {
        let mut out = BytesMut::new();
        self.level.encode(self.reached(), &mut out);
        out.freeze()
    }

    fn reached(&self) -> Counts {
        let fewer = |a: Counts, b: Counts| Counts {
            local: a.local.min(b.local),
            replicas: a.replicas.min(b.replicas),
        };
        self.shards.values().map(|progress| progress.reached).reduce(fewer).unwrap_or_default()
    }
}

impl Level {
    fn is_implied_by_acknowledgement(self) -> bool {
        matches!(self, Self::Stored | Self::Synced(PersistenceMode::AofAlways))
    }

    fn encode(self, counts: Counts, out: &mut BytesMut) {
        if self != Self::Stored {
            encode::array(out, 2);
            encode::integer(out, counts.local);
        }
        encode::integer(out, counts.replicas);
    }
}

impl Progress {
    fn update(&mut self, level: Level, info: &ShardInfo) {
        let Some(applied) = info.number("applied_index") else { return };
        let written = *self.written.get_or_insert(applied);
        self.target = self.target.or_else(|| match level {
            _ if level.is_implied_by_acknowledgement() => Some(written),
            Level::Synced(PersistenceMode::AofEverysec) => {
                info.number("synced_index").filter(|synced| *synced >= written)
            }
            // As replicas of Redis with `appendonly no`, these never count.
            _ => None,
        });
        let Some(target) = self.target else { return };
        let local = info.number("persisted_index").unwrap_or(applied) >= target;
        let replicas = info.online_replica_offsets().filter(|offset| *offset >= target).count();
        self.reached = Counts { local: local.into(), replicas: replicas as i64 };
    }
}
