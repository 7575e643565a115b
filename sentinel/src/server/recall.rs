//! What the nodes know of the cluster, for sentinels that have lost some of it or all.
//!
//! Sentinels whose folders are all empty cannot tell that the cluster is not new, and found an empty one. A node that
//! starts tells them otherwise. They do not go on from that by themselves: users and passwords would be those of the
//! founding again. Until an operator says so, nodes and proxies work as they do when no sentinel answers.
//!
//! Sentinels whose folders were all put back from old copies have forgotten already, and shards have acted on what they
//! lack. They take it unasked from most of the nodes that they know. If fewer are ahead, an operator decides here too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::topology::Rank;
use holdfast_proto::v1;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::orders::Orders;
use super::shared::Sentinel;
use crate::metadata::Command;
use crate::metadata::command::RecordEvent;

/// A folder is changed only between two processes, so a leader asks the nodes often at first.
const YOUNG_FOR: Duration = Duration::from_secs(15);
const ASK_EVERY_YOUNG: Duration = Duration::from_millis(500);
const ASK_EVERY: Duration = Duration::from_secs(30);

/// That the sentinels had made while all nodes that are left were away.
const UNHEARD_CHANGES_MAX: u64 = 10_000;

/// What such sentinels wait for.
pub(crate) const OPERATOR: &str = "an operator: nodes know of changes that the sentinels have lost. `holdfast recover sentinels` takes them from the nodes";

/// Runs as long as the process.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    let (mut began, reminder, mut told) = (Instant::now(), &sentinel.reminder, false);
    let own = || sentinel.group.published().topology;
    loop {
        if began.elapsed() > YOUNG_FOR && reminder.beside(&own()).is_none() {
            let _ = timeout(ASK_EVERY, reminder.brought.notified()).await;
        }
        sleep(ASK_EVERY_YOUNG).await;
        if !sentinel.group.leads() {
            // Another leader may be told by an operator that the node is given up.
            reminder.forget();
            // It may have waited long for the others.
            if sentinel.group.watch().wait_for(|group| group.leads).await.is_err() {
                return;
            }
            began = Instant::now();
            continue;
        }
        // Only what outlasts a look: a node may hear of a change a moment before this task does.
        let lasts = reminder.beside(&own()).is_some();
        let inquiry = Inquiry::make(&sentinel.orders, &own()).await;
        inquiry.newest.iter().for_each(|newest| reminder.keep(newest, &own()));
        let command = match inquiry.later_than(&own()).filter(|_| !own().shards.is_empty()) {
            Some(later) => Command::Recall(Box::new(later)),
            None if lasts && !told => {
                let (kind, text) =
                    ("sentinels-forgot".to_owned(), format!("waiting for {OPERATOR}"));
                tracing::error!(text);
                Command::RecordEvent(RecordEvent { kind, text, ..Default::default() })
            }
            None => continue,
        };
        let tells = matches!(command, Command::RecordEvent(_));
        match sentinel.group.propose(command).await {
            Ok(_) => told = tells,
            Err(error) => {
                tracing::warn!(%error, "the nodes know a later topology, which is not taken")
            }
        }
    }
}

/// What came of asking the nodes.
#[derive(Default)]
pub(crate) struct Inquiry {
    /// `None`: nobody has answered.
    pub(crate) newest: Option<v1::Topology>,
    /// By control address.
    answered: BTreeMap<String, Rank>,
}

impl Inquiry {
    /// Asks the nodes of `start`, and those that their answers name.
    pub(crate) async fn make(orders: &Arc<Orders>, start: &v1::Topology) -> Self {
        let (mut found, mut asked) = (Self::default(), BTreeSet::new());
        loop {
            let mut answers = JoinSet::new();
            for node in &found.newest.as_ref().unwrap_or(start).nodes {
                let (orders, addr) = (Arc::clone(orders), node.control_addr.clone());
                if !addr.is_empty() && asked.insert(addr.clone()) {
                    answers.spawn(async move { (orders.known_topology(&addr).await, addr) });
                }
            }
            if answers.is_empty() {
                return found;
            }
            for (answer, addr) in answers.join_all().await {
                let is_ours = |heard: &v1::Topology| {
                    heard.cluster_id == start.cluster_id
                        && !heard.founding().differs_from(start.founding())
                };
                let Some(heard) = answer.ok().filter(is_ours) else { continue };
                found.answered.insert(addr, heard.rank());
                if found.newest.as_ref().is_none_or(|newest| newest.rank() < heard.rank()) {
                    found.newest = Some(heard);
                }
            }
        }
    }

    /// What most nodes of `own` are ahead with: one alone is not believed. If they follow a group that was founded anew,
    /// this one may be the one to go.
    fn later_than(self, own: &v1::Topology) -> Option<v1::Topology> {
        let nodes = own.nodes.iter().filter(|node| !node.control_addr.is_empty());
        let is_ahead =
            |node: &&v1::NodeInfo| self.answered.get(&node.control_addr) > Some(&own.rank());
        let most_are = nodes.clone().filter(is_ahead).count() * 2 > nodes.count();
        self.newest.filter(|newest| most_are && newest.rank().refoundings == own.rank().refoundings)
    }

    /// The topology that an operator has sentinels with `own` go on from. It outranks whatever else is left of what they have
    /// forgotten: a proxy, or a node that was given up, may know more of that. Not so a move of slots, whose keys only its target has.
    pub(crate) fn verdict(
        self,
        own: &v1::Topology,
        lost: &[String],
    ) -> Result<v1::Topology, String> {
        self.check_complete(&v1::Topology::default(), lost)?;
        let mut newest = self.newest.ok_or_else(|| "no node answers: start them".to_owned())?;
        if newest.rank() > own.rank() {
            newest.version += UNHEARD_CHANGES_MAX;
            newest.last_raft_id += UNHEARD_CHANGES_MAX;
        }
        Ok(newest)
    }

    /// A node that is silent may know a newer topology than `own` and all answers, unless it is `lost` anyway.
    pub(crate) fn check_complete(&self, own: &v1::Topology, lost: &[String]) -> Result<(), String> {
        let newest = self.newest.as_ref().filter(|heard| heard.rank() >= own.rank()).unwrap_or(own);
        let is_silent = |node: &&v1::NodeInfo| {
            !node.control_addr.is_empty()
                && !self.answered.contains_key(&node.control_addr)
                && !lost.contains(&node.link_addr)
        };
        let silent: Vec<&str> =
            newest.nodes.iter().filter(is_silent).map(|node| node.link_addr.as_str()).collect();
        match silent.first() {
            None => Ok(()),
            Some(first) => Err(format!(
                "a node that does not answer may know more: start {}. If its disk is gone for good: --lost {first}",
                silent.join(" and ")
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::reminder::Reminder;

    #[test]
    fn one_node_alone_does_not_change_the_sentinels_mind() {
        let node =
            |addr: &str| v1::NodeInfo { control_addr: addr.to_owned(), ..Default::default() };
        let at = |version| v1::Topology {
            version,
            nodes: ["a", "b", "c"].map(node).into(),
            ..Default::default()
        };
        let taken = |a, b| {
            let answered = [("a".to_owned(), at(a).rank()), ("b".to_owned(), at(b).rank())].into();
            Inquiry { newest: Some(at(a)), answered }.later_than(&at(5)).is_some()
        };
        assert!(taken(7, 6) && !taken(7, 5) && !taken(1 << 32, 1 << 32));
    }

    #[test]
    fn what_an_operator_has_taken_outranks_what_was_forgotten_but_for_moves() {
        let at = |version| v1::Topology { version, ..Default::default() };
        let taken =
            |own| Inquiry { newest: Some(at(7)), ..Default::default() }.verdict(&at(own), &[]);
        let forgotten = v1::Topology { last_raft_id: 9, ..at(1000) };
        assert!(taken(5).unwrap().rank() > forgotten.rank());
        let shards = vec![v1::ShardInfo { slots_epoch: 1, ..Default::default() }];
        assert!(taken(5).unwrap().rank() < v1::Topology { shards, ..at(8) }.rank());
        assert!(taken(8).unwrap().rank() < at(8).rank(), "what is older is not taken");
    }

    #[test]
    fn sentinels_that_know_that_they_have_forgotten_give_no_copy_up() {
        let at = |version| v1::Topology { version, ..Default::default() };
        let reminder = Reminder::default();
        reminder.keep(&at(7), &at(5));
        let alone = Command::GoOnAlone(Default::default());
        assert!(reminder.forbids(&alone, &at(5)) && !reminder.forbids(&alone, &at(7)));
        let node = v1::NodeInfo::default();
        let register =
            Command::RegisterNode(crate::metadata::command::RegisterNode::new(node.clone()));
        assert!(reminder.forbids(&register, &at(5)));
        assert!(!reminder.forbids(&register, &v1::Topology { nodes: vec![node], ..at(5) }));
        assert!(!reminder.forbids(&Command::Recall(Box::new(at(7))), &at(5)));
    }

    #[test]
    fn every_node_has_answered_or_is_given_up() {
        let node = |name: &str| v1::NodeInfo {
            link_addr: format!("{name}:1"),
            control_addr: format!("{name}:4"),
            ..Default::default()
        };
        let nodes = vec![node("a"), node("b"), v1::NodeInfo::default()];
        let inquiry = || Inquiry {
            newest: Some(v1::Topology { nodes: nodes.clone(), ..Default::default() }),
            answered: [("a:4".to_owned(), v1::Topology::default().rank())].into(),
        };
        let own = inquiry().newest.unwrap();
        assert!(inquiry().verdict(&own, &[]).unwrap_err().ends_with("--lost b:1"));
        assert!(inquiry().verdict(&own, &["b:1".to_owned()]).is_ok());
        assert!(Inquiry::default().verdict(&own, &[]).is_err());
        assert!(Inquiry::default().check_complete(&own, &["b:1".to_owned()]).is_err());
    }
}
