//! What is left of a shard whose majority is gone for good, and whether an operator may have it founded anew
//! from that. Everything that can heal by itself, or by starting a node, must not end here: it loses what only
//! the others had.

use crate::failover::recovery::{is_outdated, knowledge};
use crate::health::closed::{Lost, Remains};
use crate::health::quorum::{is_majority, memberships};
use holdfast_proto::ids::{NodeId, RaftId, ShardId};
use std::cmp::Reverse;

use holdfast_proto::v1;
use holdfast_proto::v1::ReplicaRole;
use holdfast_proto::v1::order_request::Order;

use crate::effect::NodeOrder;
use crate::health::view::{ClusterView, quorum};
use crate::metadata::command::RefoundShard;
use crate::metadata::replicas::places;
use crate::schedule::allocator;

/// What an operator is shown.
pub fn examine(view: &ClusterView, shard: &v1::ShardInfo, lost: &Lost) -> v1::RecoverShardReply {
    let nodes = &view.topology.nodes;
    let is_there =
        |node: NodeId| nodes.iter().any(|n| n.id() == node && !n.heartbeat_addr.is_empty());
    let gone = |r: &&v1::ReplicaInfo| lost.contains_key(&r.raft_id()) || !is_there(r.node());
    // What a node that is gone said last is no copy.
    let present = shard.replicas.iter().filter(|replica| !gone(replica));
    let mut copies: Vec<v1::ShardCopy> =
        present.filter_map(|replica| copy(view, shard.id(), replica)).collect();
    let status =
        |copy: &v1::ShardCopy| view.status(NodeId(copy.node), shard.id(), RaftId(copy.raft_id));
    copies.sort_by_key(|copy| {
        Reverse((copy.last_term, copy.last_index, status(copy).map(knowledge)))
    });
    // Old folders that ran before they were found out may have later terms, and nothing in them.
    let is_put_back = |copy: &v1::ShardCopy| view.is_put_back(shard, RaftId(copy.raft_id));
    let intact = copies.iter().position(|copy| !is_put_back(copy));
    if let Some(at) = intact.filter(|at| copies[*at].last_index >= copies[0].last_index) {
        copies[..=at].rotate_right(1);
    }
    let is_old = |copy: &&v1::ShardCopy| is_put_back(copy) || view.has_missed_moves(shard.id());
    let put_back = copies.iter().filter(is_old).map(|copy| copy.node).collect();
    // A learner took the place of one that is gone, and never had its vote.
    let voter = |replica: &&v1::ReplicaInfo| replica.role() == ReplicaRole::Voter;
    let left: Vec<NodeId> =
        shard.replicas.iter().filter(|r| !is_unmade(r) && !gone(r)).map(|r| r.node()).collect();
    // A copy that was to leave may still count.
    let best = copies.first().and_then(status);
    let may_vote = |r: &&v1::ReplicaInfo| !gone(r) && !is_outdated(view, shard, r.raft_id());
    let is_left = |id| shard.replicas.iter().filter(may_vote).any(|r| r.raft_id() == id);
    let voters = || shard.replicas.iter().filter(may_vote).filter(voter);
    // One that is only stopped, or still being opened, has what an outdated one lacks.
    let is_awaited =
        copies.first().is_some_and(|best| is_outdated(view, shard, RaftId(best.raft_id)))
            && voters().any(|replica| !is_open(view, shard, replica));
    let may_elect = is_awaited
        || voters().count() >= quorum(shard)
            && best.into_iter().flat_map(memberships).all(|members| is_majority(members, is_left));
    // A learner that is away, or still being opened, may have everything.
    let is_empty = |r: &v1::ReplicaInfo| gone(&r) || is_unmade(r) && is_open(view, shard, r);
    let have_no_votes = shard.replicas.iter().all(is_empty);
    let is_lost = copies.is_empty() && have_no_votes;
    // Such as the one of two that went on alone, and is only stopped, or still being opened.
    let best_learns = copies.first().is_some_and(|best| {
        shard.replicas.iter().any(|r| r.raft_id == best.raft_id && is_unmade(r))
    });
    let mut others = shard.replicas.iter().filter(may_vote).filter(|r| !is_unmade(r));
    let ahead = others.find(|r| best_learns && !is_open(view, shard, r));
    // Whoever is only stopped, or still being opened, may have more than a damaged copy.
    let all_are_known = shard.replicas.iter().all(|r| gone(&r) || is_open(view, shard, r));
    let damaged = if all_are_known { add_damaged(view, shard, lost, &mut copies) } else { vec![] };
    let gone = shard.replicas.iter().filter(gone).map(|r| r.node).collect();
    let (undecided_index, mut refusal) = (
        undecided_index(view, shard.id()),
        refusal(view, shard, may_elect.then_some(&left[..]), copies.is_empty()),
    );
    let restores =
        is_lost && view.serving(shard.id()).is_none() && from_backups(view, shard).is_some();
    if restores {
        refusal.clear();
    }
    // A copy that was still being made may be far behind the archive, or ahead of it: the operator chooses.
    let only_learners = have_no_votes && refusal.is_empty();
    let restores = restores || only_learners && from_backups(view, shard).is_some();
    if let Some(ahead) = ahead.filter(|_| refusal.is_empty()) {
        refusal = format!(
            "shard {} has only a replica that is behind: start node {} and let it load. If its disk is gone \
             for good, say so with `holdfast node remove`",
            shard.id, ahead.node
        );
    }
    let is_read = |r: &&v1::ReplicaInfo| {
        lost.get(&r.raft_id()) == Some(&Remains::NotKnownYet) && is_there(r.node())
    };
    if let Some(replica) =
        shard.replicas.iter().find(is_read).filter(|_| refusal.is_empty() || copies.is_empty())
    {
        refusal = format!(
            "node {} is reading what is left of its replica of shard {}: look again in a moment",
            replica.node, shard.id
        );
    }
    if undecided_index > 0 {
        refusal = format!("shard {} is stalled at log entry {undecided_index}", shard.id);
    }
    v1::RecoverShardReply {
        copies,
        put_back,
        damaged,
        gone,
        newest_index: newest_index(view, shard.id()),
        refusal,
        done: false,
        undecided_index,
        restore_epoch: if restores { shard.epoch + 1 } else { 0 },
    }
}

/// Ranks what is left of lost replicas among the `copies`, behind intact ones that reach as far, and returns their nodes.
fn add_damaged(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    lost: &Lost,
    copies: &mut Vec<v1::ShardCopy>,
) -> Vec<u64> {
    let live = shard.replicas.iter().filter(|r| view.is_live(r.node()) && !view.is_gone(r.node()));
    let remains = |replica: &v1::ReplicaInfo| match lost.get(&replica.raft_id()) {
        Some(Remains::Copy(remains)) => Some(*remains),
        _ => None,
    };
    let mut damaged: Vec<_> = live.filter_map(remains).collect();
    // The order of the logs among each other must not depend on those.
    damaged.sort_by_key(v1::ShardCopy::is_checkpoint_alone);
    for remains in &damaged {
        let at = copies.iter().position(|copy| has_more(remains, copy));
        copies.insert(at.unwrap_or(copies.len()), *remains);
    }
    damaged.iter().map(|remains| remains.node).collect()
}

fn has_more(one: &v1::ShardCopy, other: &v1::ShardCopy) -> bool {
    if one.is_checkpoint_alone() {
        // All that is in it was committed. If it is older all the same, it is left of a history that was given up.
        let is_older = match (one.shard_time_ms, other.shard_time_ms) {
            (0, _) | (_, 0) => one.last_entry_ms < other.last_entry_ms,
            (one, other) => one < other,
        };
        return one.last_index > other.last_index && !is_older;
    }
    (one.last_term, one.last_index) > (other.last_term, other.last_index)
}

fn is_open(view: &ClusterView, shard: &v1::ShardInfo, replica: &v1::ReplicaInfo) -> bool {
    let status = view.status_of(shard, replica);
    view.is_live(replica.node()) && status.is_some_and(|status| status.membership.is_some())
}

/// The log entry that only an operator can decide about; 0: there is none.
fn undecided_index(view: &ClusterView, shard: ShardId) -> u64 {
    let live = view.nodes.iter().filter(|(node, _)| view.is_live(**node));
    let statuses = live.flat_map(|(_, node)| &node.replicas).filter(|r| r.shard() == shard);
    statuses.map(|status| status.undecided_index).max().unwrap_or(0)
}

/// The order to set a record aside; `None`: no live replica stands still there.
pub fn set_aside(view: &ClusterView, shard: ShardId, index: u64) -> Option<NodeOrder> {
    let says_so = |node: &&NodeId| {
        let replicas = view.nodes.get(node).map_or(&[][..], |node| &node.replicas);
        view.is_live(**node)
            && replicas.iter().any(|r| r.shard() == shard && r.undecided_index == index)
    };
    let node = *view.nodes.keys().find(says_so).filter(|_| index > 0)?;
    Some(NodeOrder { node, shard, order: Order::SetAside(v1::SetAsideRecord { index }) })
}

/// The order to go on from this copy.
pub fn command(view: &ClusterView, shard: &v1::ShardInfo, from: v1::ShardCopy) -> RefoundShard {
    let (id, expected_epoch) = (shard.id, shard.epoch);
    let term = statuses(view, ShardId(id)).map(|status| status.term).fold(shard.term, u64::max);
    RefoundShard { shard: id, expected_epoch, from: Some(from), term }
}

/// The order to restore a shard from its backups, if its only copy is gone for good. A node that is merely away is
/// waited for: it has writes that are not archived. A shard without slots has nothing to lose, and would hold up backups
/// and its own removal: it goes on when all that voted are gone.
pub fn restore(view: &ClusterView, shard: &v1::ShardInfo) -> Option<RefoundShard> {
    let is_gone = |replica: &v1::ReplicaInfo| {
        let node = view.topology.nodes.iter().find(|node| node.id == replica.node);
        node.is_none_or(|node| node.heartbeat_addr.is_empty())
    };
    let is_lost = if shard.slots.is_empty() {
        shard.replicas.iter().all(|replica| is_gone(replica) || is_unmade(replica))
            && (places(shard).count() == 1 || view.serving(shard.id()).is_none())
    } else {
        shard.replicas.iter().all(is_gone) && places(shard).count() == 1
    };
    (is_lost && !allocator::awaits_newcomer(view)).then(|| from_backups(view, shard)).flatten()
}

/// It is still to learn from those that vote, also if they are all gone.
fn is_unmade(replica: &v1::ReplicaInfo) -> bool {
    [ReplicaRole::Learner, ReplicaRole::Reserve].contains(&replica.role())
}

/// The order to restore a shard from its backups, whatever it has; `None`: no node can. For several copies an operator
/// gives it: that all are gone at once is rather a mistake, such as volumes that are not mounted.
pub fn from_backups(view: &ClusterView, shard: &v1::ShardInfo) -> Option<RefoundShard> {
    let node = |id: NodeId| view.topology.nodes.iter().find(|node| node.id() == id);
    let own = |unmade| {
        let replicas = shard.replicas.iter().filter(move |r| is_unmade(r) == unmade);
        replicas.map(v1::ReplicaInfo::node).filter(|id| view.is_live(*id))
    };
    // Behind a spare with room comes a node that lives, and whose copy is damaged.
    let heirs = own(true).chain(allocator::choose_for_restore(view, shard)).chain(own(false));
    let heir = heirs.chain(allocator::last_resort_for_restore(view, shard)).filter_map(node).find(
        |node| allocator::can_restore(view, shard, node) && !node.heartbeat_addr.is_empty(),
    )?;
    // How far the backups go is for the node to find out; any log reaches this far.
    let from = v1::ShardCopy { node: heir.id, last_term: 1, last_index: 1, ..Default::default() };
    Some(command(view, shard, from))
}

/// The order was carried out already: whoever gives it has lost the answer, and asks again.
pub fn is_done(shard: &v1::ShardInfo, from: RaftId) -> bool {
    let origins = shard.replicas.iter().filter_map(|replica| replica.origin);
    from != RaftId(0) && origins.into_iter().any(|origin| origin.raft_id == from.0)
}

/// Likewise for [`from_backups`], which has made `epoch` the shard's. A copy on the `gone` nodes is of an earlier time.
pub fn is_restored(shard: &v1::ShardInfo, epoch: u64, gone: &[u64]) -> bool {
    let left = shard.replicas.iter().filter(|replica| !gone.contains(&replica.node));
    (1..=shard.epoch).contains(&epoch) && left.filter_map(|r| r.origin).any(|o| o.raft_id == 0)
}

/// Empty if the shard may be founded anew. `majority`: the nodes that are left, if they are one.
fn refusal(
    view: &ClusterView,
    shard: &v1::ShardInfo,
    majority: Option<&[NodeId]>,
    none: bool,
) -> String {
    let id = shard.id;
    if view.has_missed_moves(ShardId(id)) && !none {
        return String::new();
    }
    if view.serving(ShardId(id)).is_some() {
        return format!("shard {id} serves");
    }
    if let Some((node, _)) = view.leading(ShardId(id)).filter(|(_, leader)| !leader.disk_hangs) {
        return format!(
            "node {node:#} leads shard {id}, and has not applied its log yet: look again in a minute"
        );
    }
    if let Some(left) = majority {
        let down: Vec<String> = left
            .iter()
            .filter(|node| !view.is_live(**node))
            .map(|node| node.0.to_string())
            .collect();
        let is_closed = |r: &&v1::ReplicaInfo| left.contains(&r.node()) && !is_open(view, shard, r);
        let closed: Vec<String> =
            shard.replicas.iter().filter(is_closed).map(|r| r.node.to_string()).collect();
        if down.is_empty() && !closed.is_empty() {
            return format!(
                "a majority of shard {id} is there, but its replica on node {} is not open yet. If it does \
                 not load, `holdfast events` says why, and it is tried again; to discard it, start its node \
                 on an empty data directory",
                closed.join(" and ")
            );
        }
        if down.is_empty() {
            return format!("a majority of shard {id} is there: it will serve by itself");
        }
        return format!(
            "a majority of shard {id} may come back: start node {}. If its disk is gone for good, say so \
             with `holdfast node remove`",
            down.join(" and ")
        );
    }
    if !none {
        return String::new();
    }
    let lacks = allocator::lacks_for_restore(view, shard).join(", ");
    let needs = if lacks.is_empty() || from_backups(view, shard).is_some() {
        "whose configuration names a store ([backup])".to_owned()
    } else {
        format!("that can hold its {} MiB ({lacks}): start one", allocator::size(view, shard) >> 20)
    };
    format!(
        "no replica of shard {id} can be reached. If all are gone for good (`holdfast node remove`), it can \
         be restored from its backups, on a node {needs}"
    )
}

fn copy(view: &ClusterView, shard: ShardId, replica: &v1::ReplicaInfo) -> Option<v1::ShardCopy> {
    let status = view.status(replica.node(), shard, replica.raft_id())?;
    let has_data = view.is_live(replica.node()) && status.last_index > 0;
    has_data.then_some(v1::ShardCopy {
        raft_id: replica.raft_id,
        node: replica.node,
        last_term: status.last_term,
        last_index: status.last_index,
        last_entry_ms: status.last_entry_ms,
        shard_time_ms: status.shard_time_ms,
    })
}

/// Also those of nodes that are gone, as they were last heard.
fn statuses(view: &ClusterView, shard: ShardId) -> impl Iterator<Item = &v1::ReplicaStatus> {
    view.nodes
        .values()
        .flat_map(|node| &node.replicas)
        .filter(move |status| status.shard() == shard)
}

fn newest_index(view: &ClusterView, shard: ShardId) -> u64 {
    statuses(view, shard).map(|status| status.last_index).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::verdict::Verdict;
    use crate::health::view::testing::*;

    /// Nodes 1 and 2 are down; the disks of some are gone.
    fn broken(gone: &[u64]) -> ClusterView {
        let mut view = three_nodes();
        for node in [1, 2] {
            verdict(&mut view, node, Verdict::ObjectivelyDown { hard: true });
        }
        for node in &mut topology_mut(&mut view).nodes {
            if gone.contains(&node.id) {
                node.heartbeat_addr.clear();
            }
        }
        let last = status_mut(&mut view, 3);
        (last.last_index, last.last_entry_ms) = (42, 4_200);
        status_mut(&mut view, 1).last_index = 45;
        status_mut(&mut view, 2).last_index = 41;
        view
    }

    /// Nobody watches a node that is gone, so nobody finds it down.
    #[test]
    fn what_a_node_that_is_gone_said_last_is_no_copy() {
        let mut view = broken(&[1, 2]);
        verdict(&mut view, 1, Verdict::Unknown);
        let found = look(&view, &[]);
        assert_eq!(found.copies.iter().map(|copy| copy.node).collect::<Vec<_>>(), [3]);
        assert_eq!(found.refusal, "", "what it served is over");
    }

    fn look(view: &ClusterView, lost: &[u64]) -> v1::RecoverShardReply {
        examine(
            view,
            view.shard(ShardId(SHARD)).unwrap(),
            &lost.iter().map(|id| (RaftId(*id), Remains::Nothing)).collect(),
        )
    }

    #[test]
    fn what_could_heal_is_not_founded_anew() {
        assert!(look(&three_nodes(), &[]).refusal.contains("serves"));
        let one_gone = look(&broken(&[1]), &[]);
        assert!(one_gone.refusal.contains("start node 2"), "{}", one_gone.refusal);
        let both_gone = look(&broken(&[1, 2]), &[]);
        assert_eq!((both_gone.refusal.as_str(), &both_gone.gone[..]), ("", &[1, 2][..]));
        let reported = look(&broken(&[1]), &[12]);
        assert_eq!((reported.refusal.as_str(), &reported.gone[..]), ("", &[1, 2][..]));
    }

    #[test]
    fn a_damaged_only_copy_is_restored_on_its_own_node() {
        let mut view = three_nodes();
        let topology = topology_mut(&mut view);
        topology.shards[0].replicas = vec![topology.shards[0].replicas[1]];
        topology.nodes[1].stores_backups = true;
        view.nodes.values_mut().for_each(|node| node.replicas.clear());
        verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
        assert_eq!(look(&view, &[]).restore_epoch, 0);
        assert_ne!(look(&view, &[12]).restore_epoch, 0);
        assert_eq!(from_backups(&view, &view.topology.shards[0]).unwrap().from.unwrap().node, 2);
    }

    #[test]
    fn an_unfinished_copy_leaves_the_choice_of_the_backups() {
        for (role, has_choice) in [(ReplicaRole::Voter, false), (ReplicaRole::Reserve, true)] {
            let mut view = broken(&[1, 2]);
            let topology = topology_mut(&mut view);
            topology.nodes[2].stores_backups = true;
            topology.shards[0].replicas[2].role = role.into();
            let found = look(&view, &[]);
            assert_eq!((found.copies.len(), &*found.refusal), (1, ""));
            assert_eq!(found.restore_epoch > 0, has_choice);
        }
    }

    /// Nodes 1 and 2 live, and their copies have lost all after these entries. That on node 3 ends at 42.
    fn damaged(ends: [u64; 2]) -> (ClusterView, Lost) {
        let mut view = broken(&[]);
        let last_term = status_mut(&mut view, 3).last_term;
        let mut lost = Lost::new();
        for (node, last_index) in (1..).zip(ends) {
            verdict(&mut view, node, Verdict::Up);
            view.nodes.get_mut(&NodeId(node)).unwrap().replicas.clear();
            let raft_id = 10 + node;
            let remains =
                v1::ShardCopy { raft_id, node, last_term, last_index, ..Default::default() };
            lost.insert(RaftId(raft_id), Remains::Copy(remains));
        }
        (view, lost)
    }

    fn offered(view: &ClusterView, lost: &Lost) -> Result<Vec<u64>, String> {
        let found = examine(view, &view.topology.shards[0], lost);
        let nodes = found.copies.iter().map(|copy| copy.node).collect();
        if found.refusal.is_empty() { Ok(nodes) } else { Err(found.refusal) }
    }

    #[test]
    fn a_damaged_copy_goes_first_only_if_it_has_more() {
        let (view, lost) = damaged([40, 42]);
        assert_eq!(offered(&view, &lost), Ok(vec![3, 2, 1]));
        let (view, lost) = damaged([40, 43]);
        assert_eq!(offered(&view, &lost), Ok(vec![2, 3, 1]));
    }

    #[test]
    fn a_checkpoint_goes_before_logs_that_end_earlier() {
        let order = |last_index, last_entry_ms| {
            let (mut view, mut lost) = damaged([0, 40]);
            status_mut(&mut view, 3).last_entry_ms = 1000;
            let alone = v1::ShardCopy {
                raft_id: 11,
                node: 1,
                last_term: 1,
                last_index,
                last_entry_ms,
                shard_time_ms: 0,
            };
            lost.insert(RaftId(11), Remains::Copy(alone));
            offered(&view, &lost).unwrap()
        };
        assert_eq!(order(43, 1000), [1, 3, 2]);
        assert_eq!(order(42, 1000), [3, 1, 2]);
        assert_eq!(order(40, 1000), [3, 2, 1]);
        assert_eq!(order(99, 999)[0], 3, "it is of a history that was given up");
    }

    #[test]
    fn a_checkpoint_does_not_bring_a_former_primarys_log_to_the_front() {
        let (mut view, mut lost) = damaged([50, 100]);
        status_mut(&mut view, 3).last_term = 3;
        for (raft_id, term) in [(11, 1), (12, 2)] {
            let Some(Remains::Copy(copy)) = lost.get_mut(&RaftId(raft_id)) else { panic!() };
            (copy.last_term, copy.last_entry_ms) = (term, 5000);
        }
        assert_eq!(offered(&view, &lost), Ok(vec![1, 3, 2]));
    }

    #[test]
    fn damaged_copies_are_offered_only_when_all_others_are_known() {
        let (mut view, mut lost) = damaged([40, 41]);
        verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
        assert!(offered(&view, &lost).is_err(), "node 3 is only stopped");
        view.nodes.get_mut(&NodeId(3)).unwrap().replicas.clear();
        lost.insert(RaftId(13), Remains::NotKnownYet);
        assert!(offered(&view, &lost).is_err_and(|refusal| refusal.contains("node 3 is reading")));
        lost.insert(RaftId(13), Remains::Nothing);
        assert_eq!(offered(&view, &lost), Ok(vec![2, 1]));
    }

    #[test]
    fn a_copy_that_leaves_and_is_down_is_named() {
        let mut view = three_nodes();
        let replicas = &mut topology_mut(&mut view).shards[0].replicas;
        replicas.truncate(2);
        replicas[0].set_role(ReplicaRole::Leaving);
        verdict(&mut view, 1, Verdict::ObjectivelyDown { hard: true });
        let refusal = look(&view, &[]).refusal;
        assert!(refusal.contains("start node 1"), "{refusal}");
    }

    #[test]
    fn a_copy_that_missed_a_recovery_makes_no_majority() {
        let mut view = broken(&[1]);
        verdict(&mut view, 2, Verdict::Up);
        assert!(look(&view, &[]).refusal.contains("by itself"));
        let (number, floor_term, floor_index) = (1, 5, 40);
        topology_mut(&mut view).shards[0].recovery = Some(v1::ShardRecovery {
            number,
            floor_term,
            floor_index,
            left_out: vec![12],
            outdated: vec![],
            lossless: false,
        });
        status_mut(&mut view, 3).recovery = number;
        assert_eq!(look(&view, &[]).refusal, "");

        topology_mut(&mut view).shards[0].recovery.as_mut().unwrap().outdated = vec![12];
        verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
        assert!(look(&view, &[]).refusal.contains("start node 3"), "nor is it gone on from");
    }

    #[test]
    fn a_shard_without_slots_goes_on_without_any_of_its_copies() {
        let mut view = broken(&[1, 2, 3]);
        let topology = topology_mut(&mut view);
        topology.shards[0].slots = vec![v1::SlotRange { first: 0, last: 9 }];
        let heartbeat_addr = "db4:7003".to_owned();
        let spare =
            v1::NodeInfo { id: 4, heartbeat_addr, stores_backups: true, ..Default::default() };
        topology.nodes.push(spare);
        view.heartbeat(ms(1000), v1::HeartbeatReply { node: 4, ..Default::default() });
        verdict(&mut view, 4, Verdict::Up);
        assert_eq!(restore(&view, &view.topology.shards[0]), None);
        topology_mut(&mut view).shards[0].slots.clear();
        assert_eq!(restore(&view, &view.topology.shards[0]).unwrap().from.unwrap().node, 4);
        topology_mut(&mut view).nodes[3].stores_backups = false;
        assert_eq!(restore(&view, &view.topology.shards[0]).unwrap().from.unwrap().node, 4);
        let learner = &mut topology_mut(&mut view).shards[0].replicas[0];
        (learner.node, learner.role) = (4, ReplicaRole::Learner.into());
        assert_eq!(restore(&view, &view.topology.shards[0]).unwrap().from.unwrap().node, 4);
    }

    #[test]
    fn a_shard_of_several_copies_is_offered_its_backups_only_when_all_are_gone() {
        let with_spare = |gone| {
            let mut view = broken(gone);
            verdict(&mut view, 3, Verdict::ObjectivelyDown { hard: true });
            let topology = topology_mut(&mut view);
            topology.shards[0].slots = vec![v1::SlotRange { first: 0, last: 9 }];
            let heartbeat_addr = "db4:7003".to_owned();
            let spare =
                v1::NodeInfo { id: 4, heartbeat_addr, stores_backups: true, ..Default::default() };
            topology.nodes.push(spare);
            view.heartbeat(ms(1000), v1::HeartbeatReply { node: 4, ..Default::default() });
            verdict(&mut view, 4, Verdict::Up);
            view
        };
        let mut view = with_spare(&[1, 2]);
        for role in [ReplicaRole::Voter, ReplicaRole::Learner] {
            topology_mut(&mut view).shards[0].replicas[2].role = role.into();
            let found = look(&view, &[]);
            assert!(found.restore_epoch == 0 && found.refusal.contains("node remove"), "{found:?}");
        }
        let view = with_spare(&[1, 2, 3]);
        let found = look(&view, &[]);
        assert_eq!((found.restore_epoch, &*found.refusal), (view.topology.shards[0].epoch + 1, ""));
        let mut shard = view.topology.shards[0].clone();
        shard.replicas[0].origin = Some(v1::ReplicaOrigin::default());
        assert!(
            is_restored(&shard, shard.epoch, &[]) && !is_restored(&shard, shard.epoch, &found.gone)
        );

        let mut opening = with_spare(&[1, 2]);
        verdict(&mut opening, 3, Verdict::Up);
        topology_mut(&mut opening).shards[0].replicas[2].role = ReplicaRole::Learner.into();
        let status = status_mut(&mut opening, 3);
        (status.last_index, status.membership) = (0, None);
        assert_eq!(look(&opening, &[]).restore_epoch, 0);
    }

    #[test]
    fn the_copy_that_went_on_alone_is_waited_for() {
        let two = |gone| {
            let mut view = broken(gone);
            let replicas = &mut topology_mut(&mut view).shards[0].replicas;
            replicas.remove(1);
            replicas[1].role = ReplicaRole::Learner.into();
            look(&view, &[])
        };
        let stopped = two(&[]);
        assert!(stopped.refusal.contains("start node 1") && stopped.gone.is_empty(), "{stopped:?}");
        let removed = two(&[1]);
        assert_eq!((&*removed.refusal, &removed.gone[..]), ("", &[1][..]));
    }

    #[test]
    fn who_orders_it_twice_hears_that_it_is_done() {
        let mut view = broken(&[1, 2]);
        let shard = &mut topology_mut(&mut view).shards[0];
        assert!(!is_done(shard, RaftId(13)));
        shard.replicas[2].origin = Some(v1::ReplicaOrigin { raft_id: 13, ..Default::default() });
        assert!(
            is_done(shard, RaftId(13)) && !is_done(shard, RaftId(12)) && !is_done(shard, RaftId(0))
        );
    }

    #[test]
    fn a_record_that_may_have_been_answered_is_an_operators_to_decide() {
        let mut view = three_nodes();
        let leader = status_mut(&mut view, 1);
        (leader.serving, leader.stands_still, leader.undecided_index) = (false, true, 47);
        let found = look(&view, &[]);
        assert_eq!(found.undecided_index, 47);
        assert!(!found.refusal.is_empty(), "it is not founded anew");
        let order = set_aside(&view, ShardId(SHARD), 47).map(|order| (order.node, order.shard));
        assert_eq!(
            (order, set_aside(&view, ShardId(SHARD), 46)),
            (Some((NodeId(1), ShardId(SHARD))), None)
        );
        assert_eq!(set_aside(&view, ShardId(SHARD), 0), None);
    }

    #[test]
    fn what_would_be_lost_is_known_from_the_last_heartbeats() {
        let view = broken(&[1, 2]);
        let found = look(&view, &[]);
        assert_eq!((found.copies.len(), found.newest_index), (1, 45));
        assert_eq!((found.copies[0].node, found.copies[0].last_index), (3, 42));
        let command = command(&view, view.shard(ShardId(SHARD)).unwrap(), found.copies[0]);
        assert_eq!((command.term, command.from.unwrap().raft_id), (5, 13));
    }

    #[test]
    fn copies_that_were_put_back_are_offered_only_when_no_other_may_come() {
        let mut view = broken(&[]);
        verdict(&mut view, 2, Verdict::Up);
        for node in [2, 3] {
            let status = status_mut(&mut view, node);
            (status.held, status.put_back) = (true, true);
        }
        assert!(look(&view, &[]).refusal.contains("start node 1"));
        verdict(&mut view, 1, Verdict::Up);
        let opening = status_mut(&mut view, 1);
        *opening =
            v1::ReplicaStatus { shard: SHARD, raft_id: opening.raft_id, ..Default::default() };
        assert!(look(&view, &[]).refusal.contains("node 1 is not open yet"));
        let found = look(&view, &[11]);
        assert_eq!((found.refusal.as_str(), found.copies[0].node), ("", 3));
    }

    #[test]
    fn a_later_term_does_not_put_an_old_folder_before_a_longer_log() {
        let mut view = broken(&[2]);
        verdict(&mut view, 1, Verdict::Up);
        let old = status_mut(&mut view, 3);
        (old.put_back, old.last_term) = (true, 9);
        let found = look(&view, &[]);
        assert_eq!((found.copies[0].node, &found.put_back[..]), (1, &[3][..]));
        status_mut(&mut view, 1).last_index = 20;
        assert_eq!(look(&view, &[]).copies[0].node, 3);
    }

    #[test]
    fn a_checkpoint_is_not_older_because_the_clocks_were_set_back() {
        let copy = |last_term, last_index, last_entry_ms, shard_time_ms| v1::ShardCopy {
            last_term,
            last_index,
            last_entry_ms,
            shard_time_ms,
            ..Default::default()
        };
        let (checkpoint, log) = (copy(1, 900, 1000, 9000), copy(4, 500, 8000, 8000));
        assert!(checkpoint.is_checkpoint_alone() && has_more(&checkpoint, &log));
        assert!(!has_more(&copy(1, 900, 9000, 7000), &log));
    }
}
