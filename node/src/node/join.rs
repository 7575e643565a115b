//! How a node finds its cluster: it registers with the sentinels, or goes by the last topology while none answers.

use super::Bound;
use crate::config::Config;
use crate::host::age::{Age, Inquiry};
use crate::shared::cluster_clock::ClusterClock;
use crate::shared::persistence::Persistence;
use crate::storage::data_dir::{DataDir, Identity};
use crate::storage::topology_cache;
use anyhow::Context;
use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_platform::starts::{self, Start};
use holdfast_platform::stop::Stop;
use holdfast_proto::ids::NodeId;
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::v1;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Without an answer of a sentinel for this long a node starts with what it knows.
const SENTINELS_TIMEOUT: Duration = Duration::from_secs(1);
/// Between two attempts to get back an address that another node has taken.
const REGISTER_AGAIN_AFTER: Duration = Duration::from_secs(5);

/// Who says what the cluster looks like.
pub enum Source {
    /// The sentinels of the configuration: register with them, follow their topology.
    Sentinels,
    /// A topology given from outside, and this node's id in it: for tests without sentinels.
    Fixed { node: NodeId, topology: watch::Receiver<Arc<v1::Topology>> },
}

/// What joining gave.
pub(super) struct Cluster {
    pub(super) node: NodeId,
    pub(super) topology: watch::Receiver<Arc<v1::Topology>>,
    pub(super) sentinels: Option<SentinelClient>,
    /// About the data folder; sentinels that were away have yet to answer.
    pub(super) inquiry: Option<Inquiry>,
}

impl Cluster {
    /// Waits for the first topology that has one.
    pub(super) async fn persistence(&self) -> anyhow::Result<Persistence> {
        let mut topology = self.topology.clone();
        let known =
            topology.wait_for(|it| it.spec.is_some()).await.context("wait for the topology")?;
        Ok(Persistence::of(&known))
    }

    /// Whether each shard has a voter on another node.
    pub(super) fn has_other_voters(&self) -> bool {
        let is_other =
            |it: &v1::ReplicaInfo| it.node() != self.node && it.role() == v1::ReplicaRole::Voter;
        self.topology.borrow().shards.iter().all(|shard| shard.replicas.iter().any(is_other))
    }
}

/// What a node needs to find its cluster.
pub(super) struct Joining<'a> {
    pub(super) config: &'a Config,
    pub(super) secret: &'a [u8; 32],
    pub(super) mtls: &'a Mtls,
    pub(super) bound: &'a Bound,
    pub(super) data: &'a DataDir,
    pub(super) stop: &'a Stop,
    pub(super) clock: &'a ClusterClock,
}

impl Joining<'_> {
    pub(super) async fn join(
        self,
        mut identity: Identity,
        age: &mut Age,
        source: Source,
    ) -> anyhow::Result<Cluster> {
        let Self { config, secret, mtls, bound, data, stop, clock } = self;
        if let Source::Fixed { node, topology } = source {
            return Ok(Cluster { node, topology, sentinels: None, inquiry: None });
        }
        let sentinels = SentinelClient::new(
            config.cluster_id.0.to_vec(),
            secret.to_vec(),
            config.sentinels.iter().cloned(),
        )
        .with_connector(grpc::connector(mtls, Role::Sentinel))
        // A node that went by the view of one instance would remove the replicas of the others.
        .for_installation();
        let known = topology_cache::load(&data.topology_file(), &config.cluster_id.0);
        let last_raft_id = known.as_ref().map_or(0, |known| known.last_raft_id);
        let mut inquiry = Inquiry::begin(&sentinels, &identity.instance, last_raft_id);
        // Who answers later is heard while the node runs.
        let _ = tokio::time::timeout(SENTINELS_TIMEOUT, inquiry.hear_enough(age)).await;
        if age.compare(&inquiry.known, false).context("note the age of the data directory")? {
            tracing::warn!("the sentinels remember a later state of this data directory");
        }
        let patience = if inquiry.has_answer() { SENTINELS_TIMEOUT } else { Duration::ZERO };
        let info = v1::NodeInfo {
            id: identity.node_id,
            instance: identity.instance.clone(),
            incarnation: age.start.number,
            level: holdfast_engine::LEVEL.into(),
            ..bound.info(config)?
        };
        let reply = match known.filter(|_| identity.node_id != 0) {
            None => {
                let is_elsewhere = !bound.listens_at(&info.heartbeat_addr).await;
                register(&sentinels, &info, None, is_elsewhere).await?
            }
            Some(known) => {
                let registered = register(&sentinels, &info, Some(&known), false);
                let patience = if has_moved(&info, &known) { Duration::MAX } else { patience };
                match tokio::time::timeout(patience, registered).await {
                    Ok(reply) => {
                        // The sentinels' folders may be old copies: they will ask for what this node knows.
                        let reply = reply?;
                        let topology = [known]
                            .into_iter()
                            .chain(reply.topology)
                            .max_by_key(v1::Topology::rank);
                        v1::RegisterNodeReply { topology, ..reply }
                    }
                    Err(_) => {
                        known.check_architecture(&info)?;
                        let version = known.version;
                        tracing::warn!(
                            version,
                            "no sentinel answers: starting with the last topology"
                        );
                        let (sentinels, info) = (sentinels.clone(), info.clone());
                        tokio::spawn(register_later(sentinels, info, known.clone(), stop.clone()));
                        v1::RegisterNodeReply {
                            id: identity.node_id,
                            topology: Some(known),
                            ..Default::default()
                        }
                    }
                }
            }
        };
        clock.hear_registration(&reply);
        if identity.node_id != reply.id {
            identity.node_id = reply.id;
            data.record(&identity)?;
        }
        tracing::info!(node = reply.id, "registered");
        if reply.topology.as_ref().is_some_and(|it| holdfast_proto::level::needs_bridge(it.level)) {
            return Err(holdfast_platform::bridge::take_over("the cluster").into());
        }
        let topology = sentinels.watch_as_node(reply.topology);
        let info = v1::NodeInfo { id: reply.id, ..info };
        tokio::spawn(stay_registered(sentinels.clone(), info, topology.clone(), stop.clone()));
        Ok(Cluster {
            node: NodeId(reply.id),
            topology,
            sentinels: Some(sentinels),
            inquiry: Some(inquiry),
        })
    }
}

/// Then it waits for a sentinel. The others would not find it without one; and if it is a copy, they would take it for its original.
fn has_moved(info: &v1::NodeInfo, known: &v1::Topology) -> bool {
    let own = known.nodes.iter().find(|node| node.id == info.id);
    let Some(own) = own.filter(|own| own.peer_addr != info.peer_addr) else { return false };
    tracing::info!(former = own.peer_addr, "this node has moved: it needs a sentinel to start");
    true
}

/// A copy of a data folder that is refused must not overtake its original by starting again and again.
pub(super) fn stay_refused(error: anyhow::Error, data: &DataDir, start: Start) -> anyhow::Error {
    let Some(ClientError::Refused(status)) = error.downcast_ref() else { return error };
    // Then the configuration is wrong, or it may be the sentinels' folders.
    let is_stranger = !holdfast_proto::stranger::is_ruled_out_by(status);
    match starts::take_back(&data.path, start) {
        Ok(()) if is_stranger || data.shard_dirs().next().is_none() => error,
        Ok(()) => error.context(
            "the sentinels do not take this data directory. If `holdfast status` shows that its shards serve with their keys, the node \
             gets new replicas with an empty one",
        ),
        Err(failure) => error.context(failure),
    }
}

/// Until a sentinel has registered this node.
async fn register(
    sentinels: &SentinelClient,
    info: &v1::NodeInfo,
    known: Option<&v1::Topology>,
    address_elsewhere: bool,
) -> anyhow::Result<v1::RegisterNodeReply> {
    loop {
        match sentinels.register_node_knowing(info.clone(), known.cloned(), address_elsewhere).await
        {
            Ok(reply) => return Ok(reply),
            Err(error @ ClientError::Refused(_)) => return Err(error).context("register"),
            Err(error) => tracing::warn!(%error, "no sentinel to register with, trying again"),
        }
    }
}

/// Takes this node's entry back if another one got its address, as a copy of its configuration may.
async fn stay_registered(
    sentinels: SentinelClient,
    info: v1::NodeInfo,
    mut topology: watch::Receiver<Arc<v1::Topology>>,
    stop: Stop,
) {
    let is_lost = |topology: &Arc<v1::Topology>| {
        let own = topology.nodes.iter().find(|node| node.id == info.id);
        own.is_some_and(|own| own.peer_addr != info.peer_addr)
    };
    while topology.wait_for(is_lost).await.is_ok() {
        let is_later =
            |node: &v1::NodeInfo| node.id == info.id && node.incarnation > info.incarnation;
        if topology.borrow().nodes.iter().any(is_later) {
            return stop.fatal(
                "a copy of this data directory has been started in this node's place. End that one, and start this one again",
            );
        }
        tracing::warn!("another node has this one's address for the sentinels: registering again");
        if let Err(error) = sentinels.register_node(info.clone()).await {
            tracing::warn!(%error, "this node cannot register");
        }
        // Until the answer's topology is here, or the other one is gone.
        tokio::time::sleep(REGISTER_AGAIN_AFTER).await;
    }
}

/// The sentinels must hear of this incarnation, and may know better who this node is.
async fn register_later(
    sentinels: SentinelClient,
    info: v1::NodeInfo,
    known: v1::Topology,
    stop: Stop,
) {
    match register(&sentinels, &info, Some(&known), false).await {
        Ok(reply) if reply.id == info.id => tracing::info!(node = reply.id, "registered"),
        Ok(reply) => stop.fatal(format!("the sentinels call this node {}", reply.id)),
        Err(error) => stop.fatal(format!("{error:#}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_old_folder_does_not_get_in_by_starting_again() {
        let folder = tempfile::tempdir().unwrap();
        let data = DataDir::open(folder.path()).unwrap();
        data.count_start().unwrap();
        for _ in 0..3 {
            let start = data.count_start().unwrap();
            assert_eq!(start.number, 2);
            let refusal = ClientError::Refused(tonic::Status::failed_precondition("stale"));
            let _ = stay_refused(refusal.into(), &data, start);
        }
    }
}
