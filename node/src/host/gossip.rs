//! While the sentinels are away, nodes tell each other the newest settings that they have heard.
//!
//! A node that missed a change, and finds no sentinel that knows of it, still catches up on its shards' logs, votes and
//! leads. It would do so by the former settings: evict keys that are to stay, or answer before it has synced.
//!
//! Nothing else is taken on another node's word, and it is kept apart: no replica comes or goes by it, and
//! sentinels that have lost data still count how many nodes have heard a topology from them.

use crate::hosting::replicas_on;
use crate::shared::NodeShared;
use holdfast_platform::mtls::{Role, grpc};
use holdfast_proto::ids::NodeId;
use holdfast_proto::sentinel_client::MESSAGE_LEN_BYTES_MAX;
use holdfast_proto::v1;
use holdfast_proto::v1::node_control_client::NodeControlClient;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

/// Less than an election takes without sentinels.
const ASK_EVERY: Duration = Duration::from_millis(500);
const ANSWER_WITHIN: Duration = Duration::from_secs(3);
/// A node with only copies has no shard in common with any.
const PEERS_MIN: usize = 4;

/// The sentinels' topology, with the settings of what was `heard` from other nodes if that is newer.
pub(crate) fn with_settings(own: &Arc<v1::Topology>, heard: &v1::Topology) -> Arc<v1::Topology> {
    if !is_news(heard, own) {
        return Arc::clone(own);
    }
    Arc::new(amend(own, heard, v1::ClusterSpec::clone_from))
}

/// `own`, after `take` was given each of its specs with that of the same instance in `heard`.
fn amend(
    own: &v1::Topology,
    heard: &v1::Topology,
    take: impl Fn(&mut v1::ClusterSpec, &v1::ClusterSpec),
) -> v1::Topology {
    let mut amended = own.clone();
    for spec in amended.specs_mut() {
        let id = spec.instance();
        if let Some(newer) = heard.spec_of(id).filter(|_| heard.uuid_of(id) == own.uuid_of(id)) {
            take(spec, newer);
        }
    }
    amended
}

/// What a node says that it knows. Sentinels that go on from it need the settings that the data were written by, and the
/// number of shards that fits the rest.
pub(crate) fn answer(
    own: &v1::Topology,
    heard: &v1::Topology,
    request: &v1::KnownTopologyRequest,
) -> v1::Topology {
    if !is_news(heard, own) {
        return own.clone();
    }
    if request.also_hearsay {
        return heard.clone();
    }
    amend(own, heard, |spec, newer| {
        (spec.settings, spec.persistence) = (newer.settings.clone(), newer.persistence)
    })
}

pub(crate) fn is_news(heard: &v1::Topology, own: &v1::Topology) -> bool {
    heard.cluster_id == own.cluster_id && heard.succeeds(own) && !knows_later_start(own, heard)
}

/// Sentinels that went on from old folders may never reach the rank of what they have abandoned. What knows of a later start
/// of a node is later.
fn knows_later_start(one: &v1::Topology, other: &v1::Topology) -> bool {
    other.nodes.iter().any(|node| {
        one.nodes.iter().any(|it| it.instance == node.instance && it.incarnation > node.incarnation)
    })
}

/// Puts into `news` the newest topology that other nodes know, whenever the thread for heartbeats finds that one may be missed.
pub(crate) async fn run(
    node: Arc<NodeShared>,
    mut own: watch::Receiver<Arc<v1::Topology>>,
    news: watch::Sender<v1::Topology>,
) {
    let mut questions = JoinSet::new();
    // Whose answer is still to come: one that hangs does not hold up the others.
    let mut asked = BTreeSet::new();
    let mut round = 0;
    loop {
        let known = Arc::clone(&own.borrow_and_update());
        forget_stale(&news, &known);
        tokio::select! {
            () = node.misses_topology.notified() => round += 1,
            Ok(()) = own.changed() => continue,
        }
        while let Some(Ok(addr)) = questions.try_join_next() {
            asked.remove(&addr);
        }
        let peers = peers(&known, node.node, round);
        for addr in peers.into_iter().filter(|addr| asked.insert(addr.clone())) {
            let (node, own, news) = (Arc::clone(&node), own.clone(), news.clone());
            questions.spawn(async move {
                let answer = tokio::time::timeout(ANSWER_WITHIN, ask(&node, &addr)).await;
                let known = Arc::clone(&own.borrow());
                if let Ok(Ok(heard)) = answer
                    && is_news(&heard, &known)
                {
                    keep_newest(&news, heard, &known);
                }
                addr
            });
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

async fn ask(node: &NodeShared, addr: &str) -> anyhow::Result<v1::Topology> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))?.connect_timeout(ANSWER_WITHIN);
    let mut peer = NodeControlClient::new(grpc::connector(&node.mtls, Role::Node)(endpoint))
        .max_decoding_message_size(MESSAGE_LEN_BYTES_MAX);
    let request =
        v1::KnownTopologyRequest { secret: node.secret.to_vec().into(), also_hearsay: true };
    Ok(peer.known_topology(request).await?.into_inner())
}

/// Or it would be news again when the node is removed whose restart has shown that it is none.
fn forget_stale(news: &watch::Sender<v1::Topology>, own: &v1::Topology) {
    news.send_if_modified(|heard| {
        let is_stale = heard.version > 0 && !is_news(heard, own);
        if is_stale {
            *heard = v1::Topology::default();
        }
        is_stale
    });
}

fn keep_newest(news: &watch::Sender<v1::Topology>, heard: v1::Topology, own: &v1::Topology) {
    news.send_if_modified(|newest| {
        let starts = |one, other| (knows_later_start(one, other), v1::Topology::rank(one));
        let is_newer = !is_news(newest, own) || starts(&heard, newest) > starts(newest, &heard);
        if is_newer {
            tracing::info!(
                version = heard.version,
                "going by the settings that another node knows"
            );
            *newest = heard;
        }
        is_newer
    });
}

/// The control addresses of the nodes that have a shard in common with this one, and if those are few of others, in turns.
fn peers(topology: &v1::Topology, own: NodeId, round: usize) -> Vec<String> {
    let replicas = replicas_on(topology, own).flat_map(|(shard, _)| &shard.replicas);
    let mates: BTreeSet<NodeId> = replicas.map(v1::ReplicaInfo::node).collect();
    let others = topology.nodes.iter().filter(|it| it.id() != own && !it.control_addr.is_empty());
    let (mut peers, rest): (Vec<_>, Vec<_>) = others.partition(|it| mates.contains(&it.id()));
    let more = PEERS_MIN.saturating_sub(peers.len()).min(rest.len());
    peers.extend((0..more).map(|at| rest[(round * more + at) % rest.len()]));
    peers.into_iter().map(|it| it.control_addr.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_instance_takes_its_own_settings_and_none_comes_or_goes() {
        let at = |version: u64, instances: &[(u32, &'static str)]| {
            let spec = |instance: u32| {
                let settings = [("maxmemory".to_owned(), format!("{version}{instance}"))].into();
                Some(v1::ClusterSpec { instance, settings, ..Default::default() })
            };
            let instance = |&(id, uuid): &(u32, &'static str)| v1::Instance {
                id,
                uuid: uuid.into(),
                spec: spec(id),
                ..Default::default()
            };
            let instances = instances.iter().map(instance).collect();
            v1::Topology { version, spec: spec(0), instances, ..Default::default() }
        };
        let own = Arc::new(at(1, &[(1, "kept"), (2, "deleted"), (3, "forgotten")]));
        let heard = at(2, &[(1, "kept"), (3, "another"), (4, "new")]);
        let answered = answer(&own, &heard, &v1::KnownTopologyRequest::default());
        for mut amended in [answered, v1::Topology::clone(&with_settings(&own, &heard))] {
            let values: Vec<_> = amended.specs_mut().map(|it| &it.settings["maxmemory"]).collect();
            assert_eq!(values, ["20", "21", "12", "13"]);
        }
    }

    /// Its one shard, and the number of shards in its settings, tell which it is.
    fn topology(version: u32, founding: u64) -> v1::Topology {
        let spec = v1::ClusterSpec { hash_seed: founding, shards: version, ..Default::default() };
        v1::Topology {
            version: version.into(),
            spec: Some(spec),
            shards: vec![v1::ShardInfo { id: version, ..Default::default() }],
            ..Default::default()
        }
    }

    #[test]
    fn nodes_are_told_what_was_heard_and_sentinels_only_its_settings() {
        let mut heard = topology(6, 7);
        let spec = heard.spec.as_mut().unwrap();
        spec.settings.insert("maxmemory".to_owned(), "1".to_owned());
        spec.persistence = 2;
        let told = |also_hearsay| {
            let request = v1::KnownTopologyRequest { also_hearsay, ..Default::default() };
            let told = answer(&topology(5, 7), &heard, &request);
            let spec = told.spec.unwrap();
            (told.version, spec.shards, spec.settings.len(), spec.persistence)
        };
        assert_eq!([true, false].map(told), [(6, 6, 1, 2), (5, 5, 1, 2)]);
    }

    fn with_start(version: u32, incarnation: u64) -> v1::Topology {
        let nodes = vec![v1::NodeInfo { incarnation, ..Default::default() }];
        v1::Topology { nodes, ..topology(version, 7) }
    }

    #[test]
    fn an_abandoned_topology_gives_way_to_one_that_knows_a_later_start() {
        let kept = |told: [(u32, u64); 2]| {
            let news = watch::Sender::default();
            for (version, start) in told {
                keep_newest(&news, with_start(version, start), &with_start(5, 2));
            }
            news.borrow().version
        };
        let told = [[(9, 2), (7, 3)], [(7, 3), (9, 2)], [(7, 2), (9, 2)], [(9, 2), (7, 2)]];
        assert_eq!(told.map(kept), [7, 7, 9, 9]);
    }

    #[test]
    fn what_was_no_news_does_not_become_news_again() {
        let news = watch::Sender::new(with_start(9, 2));
        forget_stale(&news, &with_start(5, 2));
        assert!(is_news(&news.borrow(), &with_start(5, 2)));
        forget_stale(&news, &with_start(6, 3));
        assert!(!is_news(&news.borrow(), &topology(7, 7)));
    }

    #[test]
    fn a_node_with_only_copies_asks_all_others_in_turns() {
        let node = |id| v1::NodeInfo { id, control_addr: format!("{id}"), ..Default::default() };
        let topology = v1::Topology { nodes: (1..=8).map(node).collect(), ..Default::default() };
        let asked = [0, 1].map(|round| peers(&topology, NodeId(1), round).concat());
        assert_eq!(asked, ["2345", "6782"]);
    }

    #[test]
    fn what_is_from_before_a_start_that_the_sentinels_know_is_no_news() {
        assert_eq!(
            [2, 3].map(|start| is_news(&with_start(9, 2), &with_start(5, start))),
            [true, false]
        );
    }

    #[test]
    fn only_settings_are_taken_and_only_newer_ones_of_the_same_founding() {
        let taken = |heard| {
            let both = with_settings(&Arc::new(topology(5, 7)), &heard);
            assert_eq!((both.version, both.shards[0].id), (5, 5));
            both.spec.as_ref().unwrap().shards
        };
        let heard = [topology(6, 7), topology(4, 7), topology(6, 8), v1::Topology::default()];
        assert_eq!(heard.map(taken), [6, 5, 5, 5]);
    }
}
