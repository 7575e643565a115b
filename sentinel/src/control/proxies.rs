//! Whether a proxy is registered, and above which ids its workers begin: both depend on what other sentinels have done
//! with the same nodes, which run on copies of these ones' folders or are of another [`Founding`].

use std::time::Duration;

use holdfast_proto::topology::Founding;
use holdfast_proto::v1;

use crate::health::view::ClusterView;
use crate::metadata::command::RegisterProxy;
use crate::metadata::{Command, worker_id_at};
use crate::time::Now;

/// A node that lives answers its first heartbeat sooner.
const FIRST_HEARD_WITHIN: Duration = Duration::from_secs(1);
/// No sentinel gives such an id, and the sources of messages have room for a third more.
const FLOOR_MAX: u64 = 3 << 38;

/// More worker ids than proxies that start together take.
const IDS_AHEAD_MIN: u64 = 1024;
/// A shard that does not serve after this long may never.
const SHARDS_SERVE_WITHIN: Duration = Duration::from_secs(60);
/// Ids leap by less than this: what time does in a quarter of an hour.
const LEAP_SPREAD: u64 = 1 << 16;

const NEVER_GIVEN: u64 = u64::MAX;

/// The change that registers a proxy, or why it has to ask again.
pub fn register(
    now: Now,
    view: &ClusterView,
    request: v1::RegisterProxyRequest,
) -> Result<Command, &'static str> {
    // The sentinels may have lost their data, and would give worker ids that are in use.
    if view.topology.shards.is_empty() {
        return Err("the cluster has no shards yet");
    }
    if is_foreign(view, request.founding) {
        return Err("this proxy has its ids from another bootstrap of the cluster");
    }
    if request.proxy_id == 0 {
        check_nodes(now.monotonic, view)?;
        if awaits_shards(now, view) {
            return Err("the shards have not told yet which worker ids they know");
        }
    }
    let was_there = |it: &v1::ProxyInfo| {
        it.id == request.proxy_id && request.former_admin_addrs.contains(&it.admin_addr)
    };
    let has_moved = view.topology.proxies.iter().any(was_there);
    let v1::RegisterProxyRequest { client_addr, admin_addr, workers, keeps, tls, .. } = request;
    // Like one that was retired it becomes a new proxy. Or each of the two would retire the other's workers, for good.
    let is_taken = !has_moved && is_of_another(&view.topology, request.proxy_id, &admin_addr);
    let proxy = if is_taken { NEVER_GIVEN } else { request.proxy_id };
    let floor = worker_floor(now, view);
    Ok(Command::RegisterProxy(RegisterProxy {
        client_addr,
        admin_addr,
        workers,
        proxy,
        keeps,
        tls,
        floor,
        has_moved,
    }))
}

/// Whether another proxy than the one at this address has the id: sentinels on old folders have given it again.
pub fn is_of_another(topology: &v1::Topology, id: u64, admin_addr: &str) -> bool {
    !admin_addr.is_empty()
        && topology.proxies.iter().any(|it| it.id == id && it.admin_addr != admin_addr)
}

/// The heartbeat of a proxy of another founding says nothing of the one that has its id here. That proxy is to end only when
/// its next process can start: until then it may be serving with the nodes of its own founding.
pub fn answer_if_foreign(
    now: Duration,
    view: &ClusterView,
    beat: &v1::ProxyHeartbeatRequest,
) -> Option<v1::ProxyHeartbeatReply> {
    let answer = || v1::ProxyHeartbeatReply {
        known: true,
        superseded: check_nodes(now, view).is_ok() && most_nodes_live(view),
        time_us: 0,
    };
    is_foreign(view, beat.founding).then(answer)
}

fn is_foreign(view: &ClusterView, founding: u64) -> bool {
    view.topology.founding().differs_from(Founding(founding))
}

/// Those of another founding answer no heartbeat. No proxy needs spares.
fn most_nodes_live(view: &ClusterView) -> bool {
    let needed =
        view.nodes.iter().filter(|(id, _)| view.hosts(**id) || view.topology.shards.is_empty());
    let live = needed.clone().filter(|(_, it)| it.incarnation != 0 && !it.verdict.is_down());
    2 * live.count() > needed.count()
}

/// The metadata of a copied deployment name the original's nodes: its proxies would bring their clients to the original's data.
fn check_nodes(now: Duration, view: &ClusterView) -> Result<(), &'static str> {
    let nodes = || view.nodes.values();
    let own = nodes().filter(|it| it.incarnation != 0 && !it.follows_others).count();
    // One that has gone since must not stand against those that have come over.
    let foreign =
        nodes().filter(|it| it.follows_others && (own == 0 || !it.verdict.is_down())).count();
    let unheard =
        nodes().filter(|it| it.incarnation == 0 && now < it.last_reply + FIRST_HEARD_WITHIN);
    if foreign > 0 && foreign >= own {
        Err(
            "the nodes follow sentinels at other addresses. If all sentinels have moved, restart the nodes with their new \
             addresses first. If this is a copy of a deployment, stop it: those nodes are the original's",
        )
    } else if own == 0 || foreign + unheard.count() > own {
        Err("the nodes were not heard yet")
    } else {
        Ok(())
    }
}

/// After clocks that were ahead, time does not keep ids apart from those that sentinels from old folders have forgotten. Only
/// shards can then, once they have gone through their logs.
fn awaits_shards(now: Now, view: &ClusterView) -> bool {
    let is_starting = |shard: &v1::ShardInfo| {
        let mut nodes = shard.replicas.iter().filter_map(|replica| view.nodes.get(&replica.node()));
        !view.has_heard_serving(shard.id())
            && nodes.any(|node| now.monotonic < node.heard_since + SHARDS_SERVE_WITHIN)
    };
    last_id_ahead(now, view).is_some() && view.topology.shards.iter().any(is_starting)
}

/// The last worker id that these sentinels have given, if it is ahead of time.
fn last_id_ahead(now: Now, view: &ClusterView) -> Option<u64> {
    let retired = view.topology.retired_workers.iter().map(|range| range.last);
    let living = view.topology.proxies.iter().flat_map(|proxy| proxy.workers.iter().copied());
    retired.chain(living).max().filter(|id| *id > worker_id_at(now.unix_ms) + IDS_AHEAD_MIN)
}

/// Where ids go on if neither time nor all shards can tell which are taken. A forgotten history has gone on from the same id,
/// one by one or with leaps of its own: this leap passes the former, and depends on the millisecond so as to miss the latter.
fn leap(now: Now, view: &ClusterView) -> Option<u64> {
    let is_unheard = |shard: &v1::ShardInfo| !view.has_heard_serving(shard.id());
    let is_blind = view.topology.shards.iter().any(is_unheard);
    let last = last_id_ahead(now, view).filter(|_| is_blind)?;
    Some(last + IDS_AHEAD_MIN + now.unix_ms % LEAP_SPREAD)
}

/// A shard refuses every session up to the last id that it has retired, whoever told it to. A worker with the id of one that
/// has written to it would be given that one's replies.
fn worker_floor(now: Now, view: &ClusterView) -> u64 {
    let replicas = view.nodes.values().flat_map(|node| &node.replicas);
    let floors = replicas.map(|it| it.last_worker).chain(leap(now, view));
    floors.filter(|id| *id <= FLOOR_MAX).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::Primary;
    use crate::health::view::testing::*;
    use holdfast_proto::ids::{NodeId, ShardId};

    fn floor(now: Duration, view: &ClusterView, proxy_id: u64) -> Option<u64> {
        match register(
            Now { monotonic: now, unix_ms: 0 },
            view,
            v1::RegisterProxyRequest { proxy_id, ..Default::default() },
        ) {
            Ok(Command::RegisterProxy(command)) => Some(command.floor),
            _ => None,
        }
    }

    #[test]
    fn a_proxy_whose_id_was_given_again_becomes_a_new_one() {
        let mut view = three_nodes();
        let admin_addr = "b:1".to_owned();
        topology_mut(&mut view).proxies =
            vec![v1::ProxyInfo { id: 5, admin_addr, ..Default::default() }];
        let registered_as = |admin_addr: &str| {
            let admin_addr = admin_addr.to_owned();
            let request =
                v1::RegisterProxyRequest { proxy_id: 5, admin_addr, ..Default::default() };
            match register(Now { monotonic: ms(0), unix_ms: 0 }, &view, request) {
                Ok(Command::RegisterProxy(command)) => command.proxy,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(["a:1", "b:1"].map(registered_as), [NEVER_GIVEN, 5]);
    }

    #[test]
    fn a_proxy_whose_machine_has_another_address_stays_who_it_is() {
        let registered_from = |former: &str| {
            let mut view = three_nodes();
            let topology = topology_mut(&mut view);
            topology.proxies =
                vec![v1::ProxyInfo { id: 5, admin_addr: "b:1".to_owned(), ..Default::default() }];
            let request = v1::RegisterProxyRequest {
                proxy_id: 5,
                admin_addr: "a:1".to_owned(),
                former_admin_addrs: vec![former.to_owned()],
                ..Default::default()
            };
            match register(Now { monotonic: ms(0), unix_ms: 0 }, &view, request) {
                Ok(Command::RegisterProxy(command)) => (command.proxy, command.has_moved),
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(registered_from("b:1"), (5, true));
        assert_eq!(registered_from("c:1"), (NEVER_GIVEN, false));
    }

    #[test]
    fn workers_begin_above_what_any_shard_has_retired() {
        let mut view = three_nodes();
        status_mut(&mut view, 2).last_worker = 70_000;
        status_mut(&mut view, 3).last_worker = u64::MAX;
        assert_eq!(floor(ms(0), &view, 4), Some(70_000));
    }

    #[test]
    fn while_ids_are_ahead_of_time_a_new_proxy_waits_for_shards_that_start() {
        let mut view = three_nodes();
        status_mut(&mut view, 1).serving = false;
        assert!(floor(ms(2_000), &view, 0).is_some());
        let mut living = view.clone();
        topology_mut(&mut living).proxies =
            vec![v1::ProxyInfo { workers: vec![70_000], ..Default::default() }];
        assert!(floor(ms(2_000), &living, 0).is_none());
        topology_mut(&mut view).retired_workers = vec![v1::WorkerRange { first: 1, last: 70_000 }];
        assert!(floor(ms(2_000), &view, 0).is_none());
        assert!(floor(ms(2_000) + SHARDS_SERVE_WITHIN, &view, 0).is_some(), "it may never serve");
        let (mut looping, late) = (view.clone(), ms(2_000) + SHARDS_SERVE_WITHIN);
        looping.heartbeat(late, v1::HeartbeatReply { incarnation: 101, ..reply(2) });
        assert!(floor(late, &looping, 0).is_some(), "a node may restart for ever");
        view.primary_reported(ShardId(SHARD), Primary { term: 5, node: NodeId(1) });
        assert!(floor(ms(2_000), &view, 0).is_none(), "its last heartbeat is from before");
        view.heartbeat(ms(2_000), reply(1));
        assert!(floor(ms(2_000), &view, 0).is_some());
    }

    #[test]
    fn ids_that_are_ahead_of_time_leap_while_a_shard_cannot_tell_which_it_knows() {
        let mut view = three_nodes();
        let floor_at = |view: &ClusterView, unix_ms, proxy_id| {
            let now = Now { monotonic: ms(2_000) + SHARDS_SERVE_WITHIN, unix_ms };
            let request = v1::RegisterProxyRequest { proxy_id, ..Default::default() };
            let Ok(Command::RegisterProxy(command)) = register(now, view, request) else {
                panic!()
            };
            command.floor
        };
        topology_mut(&mut view).retired_workers = vec![v1::WorkerRange { first: 1, last: 70_000 }];
        assert_eq!(floor_at(&view, 0, 0), 0, "all shards have told");
        status_mut(&mut view, 1).serving = false;
        for proxy in [0, 4] {
            assert!(floor_at(&view, 0, proxy) >= 70_000 + IDS_AHEAD_MIN);
            assert!(floor_at(&view, 5_000, proxy) > floor_at(&view, 0, proxy) + IDS_AHEAD_MIN);
        }
        assert_eq!(floor_at(&view, 2_000_000, 0), 0, "time has caught up");
    }

    #[test]
    fn no_new_proxy_is_led_to_the_nodes_of_other_sentinels() {
        let mut view = ClusterView::default();
        view.adopt(ms(0), &three_nodes().topology);
        assert!(floor(ms(2_000), &view, 0).is_none(), "those of the original may come first");
        for (node, follows_others, is_taken) in
            [(1, true, false), (2, false, false), (3, false, true)]
        {
            view.heartbeat(ms(2_000), v1::HeartbeatReply { follows_others, ..reply(node) });
            assert_eq!(floor(ms(2_000), &view, 0).is_some(), is_taken, "{node}");
            assert!(floor(ms(2_000), &view, 4).is_some(), "one that runs gets new sessions");
        }
    }

    #[test]
    fn a_proxy_of_another_founding_gets_no_ids_and_ends_when_most_nodes_have_come_over() {
        let (mut founded, mut view, now) = (three_nodes(), ClusterView::default(), ms(2_000));
        topology_mut(&mut founded).spec.get_or_insert_default().hash_seed = 7;
        let spares = [4, 5].map(|id| v1::NodeInfo { id, ..founded.topology.nodes[0].clone() });
        topology_mut(&mut founded).nodes.extend(spares);
        view.adopt(ms(0), &founded.topology);
        for (node, ends) in [(1, false), (2, true)] {
            view.heartbeat(now, reply(node));
            for (founding, expected) in [(0, None), (7, None), (8, Some(ends))] {
                let beat = v1::ProxyHeartbeatRequest { founding, ..Default::default() };
                assert_eq!(answer_if_foreign(now, &view, &beat).map(|it| it.superseded), expected);
                let request =
                    v1::RegisterProxyRequest { proxy_id: 4, founding, ..Default::default() };
                assert_eq!(
                    register(Now { monotonic: now, unix_ms: 0 }, &view, request).is_ok(),
                    expected.is_none()
                );
            }
        }
    }
}
