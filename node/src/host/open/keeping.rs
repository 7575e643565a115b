//! Whether a replica that is to be removed may have the last copy of its data, which are then [kept](crate::storage::kept).

use super::{DataDisk, Deadly, Later, ReplicaDisk, alone_on_a_thread, engine_config, may_pass};
use crate::shard::EXECUTOR_STACK_BYTES;
use crate::storage::kept::{self, Kept};
use crate::storage::loads::{Advice, KEEPING, Loads};
use crate::storage::marker::Life;
use crate::storage::owner;
use anyhow::Context;
use holdfast_backup::agent::restore;
use holdfast_consensus::log::is_only_voter;
use holdfast_consensus::{LogReader, StoredState};
use holdfast_engine::{Engine, EngineConfig};
use holdfast_platform::sync::lock;
use holdfast_proto::ids::{RaftId, ShardId};
use holdfast_proto::v1;
use std::time::Duration;

/// Whether the shard is known to be able to do without a copy that it has given up.
fn has_live_majority(topology: &v1::Topology, info: &v1::ShardInfo) -> bool {
    let is_live = |replica: &&v1::ReplicaInfo| {
        let node = topology.nodes.iter().find(|node| node.id == replica.node);
        node.is_some_and(|node| !node.peer_addr.is_empty() && node.health() == v1::NodeHealth::Up)
    };
    let voters = info.replicas.iter().filter(|replica| replica.role() == v1::ReplicaRole::Voter);
    voters.clone().filter(is_live).count() * 2 > voters.count() && info.unread_source().is_none()
}

/// Whether the shard has gone on from its backups after this replica's time.
fn was_restored_since(info: &v1::ShardInfo, former: &StoredState) -> bool {
    // It has gone on from no log, and from no replica that was missed.
    let is_restore = |it: &v1::ShardRecovery| {
        it.floor_index <= StoredState::GENESIS.0
            && it.left_out.is_empty()
            && it.number > former.recovery.number
    };
    info.recovery.as_ref().is_some_and(is_restore)
}

impl DataDisk {
    /// Before a replica is removed: see [`crate::storage::kept`].
    pub(super) fn keep_only_copy(&self, shard: ShardId) -> anyhow::Result<()> {
        let topology = self.topology.borrow().clone();
        let info = topology.shards.iter().find(|info| info.id() == shard);
        let was_open = lock(&self.opened).contains(&shard);
        let instance = match info {
            Some(info) => info.instance(),
            None => owner::read(&self.folder(shard)).context("read whose it is")?,
        };
        let is_missing = topology.uuid_of(instance).is_none();
        // Sentinels that went on from an earlier state may never have heard of it.
        let is_forgotten = is_missing && instance.0 > topology.last_instance_id;
        if is_missing && !is_forgotten {
            self.backups.forget(shard);
            return Ok(());
        }
        if info.is_none() && was_open && !is_forgotten {
            // It has handed its slots over itself.
            return Ok(());
        }
        let (Some(stored), mut log) = self.load_log(shard)? else { return Ok(()) };
        let mut is_only = Ok(false);
        alone_on_a_thread(&self.going_through, &mut || {
            let log = &mut log;
            is_only = is_only_voter(&**log, shard, &stored);
        });
        let is_only = is_only.context("read who votes")?;
        let may_be_last =
            is_only || is_forgotten || info.is_some_and(|info| !has_live_majority(&topology, info));
        let may_have_more = info.is_some_and(|info| was_restored_since(info, &stored));
        if !may_be_last && !may_have_more {
            return Ok(());
        }
        let spec =
            topology.spec_of(instance).or(topology.spec.as_ref()).cloned().unwrap_or_default();
        let config = engine_config(&self.node.cluster_id, &spec);
        let node = self.node.node;
        let fate = match self.replay_to_keep(shard, &stored, log, config, may_be_last) {
            Ok(None) => return Ok(()),
            Ok(Some(kept)) => format!(
                "What that replica had is kept on node {node:#} in {}, which `holdfast import` reads",
                kept.file().display()
            ),
            Err(error) if may_be_last && may_be_read_later(&error) => {
                if lock(&self.waiting).insert(shard) {
                    let text = format!(
                        "shard {shard:#} waits until node {node:#} can keep the data of its former only replica: {error:#}. If it serves elsewhere by now, the node tries again at its next start"
                    );
                    self.report(shard, "only-copy-waits", text);
                }
                return Err(error);
            }
            Err(error) => {
                let aside = kept::put_aside(&self.data.kept_dir(), &stored, &self.folder(shard))?;
                format!(
                    "That replica cannot be read ({error:#}); its checkpoints are kept on node {node:#} in {}",
                    aside.display()
                )
            }
        };
        let text = if is_forgotten {
            format!("the sentinels know nothing of the instance of shard {shard:#}. {fate}")
        } else if is_only {
            format!("shard {shard:#} was given up while its only replica was away. {fate}")
        } else {
            format!(
                "a former replica of shard {shard:#} is back while most present ones are away, or were made of backups. {fate}"
            )
        };
        self.report(shard, "only-copy-kept", text);
        Ok(())
    }

    /// On a thread like an executor's, and counting the processes that it ends.
    fn replay_to_keep(
        &self,
        shard: ShardId,
        stored: &StoredState,
        log: Box<dyn LogReader>,
        config: EngineConfig,
        may_be_last: bool,
    ) -> anyhow::Result<Option<Kept>> {
        let name = format!("keeping-{shard:#}");
        let (folder, life) = (self.folder(shard), Life::of_this_process()?);
        let tries = Loads::of(&folder.join(KEEPING), life)?;
        may_try(&tries, stored.raft_id, self.began.elapsed())?;
        let keep = move || {
            let engine = match stored.checkpoint.index {
                index if index <= StoredState::GENESIS => Engine::new(config),
                index => self.load_checkpoint(shard, stored.raft_id, index, config)?,
            };
            Kept::make(&self.data.kept_dir(), shard, stored, &*log, engine, may_be_last)
        };
        let thread = std::thread::Builder::new().name(name).stack_size(EXECUTOR_STACK_BYTES);
        tries.watch(|| {
            std::thread::scope(|scope| {
                let thread = thread.spawn_scoped(scope, keep)?;
                thread.join().unwrap_or_else(|_| anyhow::bail!("its log cannot be applied"))
            })
        })
    }
}

/// It may as well have been somebody's `kill`.
#[derive(Debug, thiserror::Error)]
#[error(
    "replaying its log has ended processes (too little memory?); an orderly restart tries at once"
)]
struct EndsProcesses;

fn may_try(tries: &Loads, raft_id: RaftId, uptime: Duration) -> anyhow::Result<()> {
    match tries.advice(raft_id, uptime) {
        Advice::Load => Ok(()),
        Advice::Replace | Advice::LoadIn { .. } => Err(EndsProcesses.into()),
    }
}

/// It may be whole; its checkpoint may not even have been tried.
fn may_be_read_later(error: &anyhow::Error) -> bool {
    may_pass(error)
        || error.is::<Later>()
        || error.is::<Deadly>()
        || error.is::<EndsProcesses>()
        || restore::is_too_new(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_whose_voters_are_displaced_or_down_may_need_a_former_copy() {
        let node = |id, peer_addr: &str, health: v1::NodeHealth| v1::NodeInfo {
            id,
            peer_addr: peer_addr.to_owned(),
            health: health.into(),
            ..Default::default()
        };
        let voter = |node| v1::ReplicaInfo {
            node,
            role: v1::ReplicaRole::Voter.into(),
            ..Default::default()
        };
        let info = v1::ShardInfo { replicas: [1, 2, 3].map(voter).into(), ..Default::default() };
        let with = |second| {
            let nodes = vec![node(1, "a:1", v1::NodeHealth::Up), second];
            has_live_majority(&v1::Topology { nodes, ..Default::default() }, &info)
        };
        assert!(with(node(2, "b:1", v1::NodeHealth::Up)));
        assert!(!with(node(2, "", v1::NodeHealth::Up)));
        assert!(!with(node(2, "b:1", v1::NodeHealth::ObjectivelyDown)));
    }

    #[test]
    fn a_log_whose_replay_has_ended_processes_stays_and_is_tried_again() {
        let folder = tempfile::tempdir().unwrap();
        let life = Life { boot: 7, build: 5 };
        let tries = || Loads::of(&folder.path().join(KEEPING), life).unwrap();
        let tried = |seconds| {
            may_try(&tries(), RaftId(3), Duration::from_secs(seconds))
                .map_err(|error| may_be_read_later(&error))
        };
        for _ in 0..3 {
            assert_eq!(tried(0), Ok(()));
            // The next process finds it under way.
            assert!(tries().watch(|| Err::<(), _>(tries())).is_err());
        }
        assert_eq!([tried(0), tried(5), tried(60)], [Err(true), Err(true), Ok(())]);
        crate::storage::loads::forgive_folders([folder.path().to_owned()].into_iter());
        assert_eq!(tried(0), Ok(()));
    }

    #[test]
    fn only_a_copy_that_is_damaged_is_not_waited_for() {
        use holdfast_consensus::LogError;
        use holdfast_engine::{LoadError, replay::ReplayError};
        use holdfast_proto::ids::LogIndex;
        use std::io::{Error, ErrorKind, Read};

        fn load(file: impl Read) -> anyhow::Error {
            Engine::load(EngineConfig::default(), file).err().unwrap().into()
        }
        let (shard, folder) = (ShardId(1), tempfile::tempdir().unwrap());
        let failed = || Error::from(rustix::io::Errno::IO);
        let whole: [anyhow::Error; 7] = [
            // The system refuses to read a folder.
            load(std::fs::File::open(folder.path()).unwrap()),
            LogError::Io(failed()).into(),
            Error::from(ErrorKind::StorageFull).into(),
            LoadError::Level(9999).into(),
            ReplayError::Level { index: 7, level: 9999 }.into(),
            Later { shard, seconds: 1, given_up: false }.into(),
            Deadly { shard, index: LogIndex(7) }.into(),
        ];
        for error in whole {
            let error = error.context("keep it");
            assert!(may_be_read_later(&error), "{error:#}");
        }
        let damaged: [anyhow::Error; 3] = [
            load(&b"REDIS"[..]),
            LogError::Corrupt("checksum".to_owned()).into(),
            Error::from(rustix::io::Errno::NOENT).into(),
        ];
        for error in damaged {
            assert!(!may_be_read_later(&error), "{error:#}");
        }
    }
}
