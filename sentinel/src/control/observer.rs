//! What every sentinel does: it keeps a view of the nodes, tells the others its opinion and judges by
//! all of them. The one that leads the group also acts ([`Leader`]).

use holdfast_proto::ids::{InstanceId, NodeId, ProxyId, RaftId, SentinelId, ShardId};
use std::collections::BTreeMap;
use std::time::Duration;

pub use super::config::ObserverConfig;
use crate::effect::{Delivery, Effect, NodeOrder};
use holdfast_proto::topology::Founding;
use holdfast_proto::v1;

use super::leader::Leader;
use crate::failover::policy;
use crate::health::detector::Change;
use crate::health::heard::Seen;
use crate::health::undelivered::Undelivered;
use crate::health::verdict::{OPINION_REPEAT, Opinions, Verdict};
use crate::health::view::{ClusterView, Primary};
use crate::jobs::reseed;
use crate::jobs::reshard::totals::Totals;
use crate::raft::group::Published;
use crate::time::Now;

/// A follower has the leader's entries within a moment, even on a busy machine.
const BEHIND_MAX: Duration = Duration::from_secs(3);
const BEHIND: &str =
    "entries of the leader, whom it hears: perhaps it cannot reach the leader's peer address";
/// Without news a sentinel looks around this often: opinions age, damping ends.
const LOOK_AROUND: Duration = Duration::from_millis(500);

/// What a sentinel can learn.
#[derive(Debug)]
pub enum Input {
    /// From the heartbeats; also when there is nothing new but the time.
    Seen(Seen),
    /// The metadata group has news.
    Group(Published),
    /// Of another sentinel.
    Opinion(v1::SentinelOpinion),
    /// A node's replica serves now.
    Primary { shard: ShardId, primary: Primary },
    /// A replica may have lost acknowledged entries and does not run.
    Amnesia(v1::ReportAmnesiaRequest),
    /// A heartbeat of a proxy.
    Proxy(ProxyId),
    /// An operator wants another primary; `to_node` 0 is the best. Ends in [`Effect::HandedOver`].
    HandOver { ticket: u64, shard: ShardId, to_node: NodeId },
    /// The answer to an order; `None`: there was none in time.
    Answered(NodeOrder, Option<Box<v1::OrderReply>>),
}

/// One per sentinel.
pub struct Observer {
    config: ObserverConfig,
    view: ClusterView,
    opinions: Opinions,
    opinion: v1::SentinelOpinion,
    /// When the heartbeats were last looked at, and when the others were last told.
    seen_at: Duration,
    shared_at: Duration,
    /// Who leads the sentinels.
    known_leader: Option<SentinelId>,
    /// A version of the topology that the leader has and this one has not, and since when that is known.
    missed: Option<(u64, Duration)>,
    /// See [`Published::waits_for`].
    group_waits_for: String,
    /// The sentinels that vote in the group.
    voters: Vec<SentinelId>,
    /// Of this sentinel's leadership, with its term.
    leader: Option<(u64, Leader)>,
    /// When its last leadership began.
    leads_since: Duration,
    undelivered: Undelivered,
}

impl Observer {
    pub fn new(now: Now, config: ObserverConfig) -> Self {
        // A restarted sentinel's opinions have greater numbers than its former ones, unless its clock
        // was set back; then they count when the old ones have aged.
        let sequence = now.unix_ms * 1000;
        let opinion = v1::SentinelOpinion {
            sentinel: config.own.0,
            sequence,
            knows_moves: true,
            knows_returned_places: true,
            knows_kept_copies: true,
            knows_level_4: true,
            knows_worker_floor: true,
            knows_instances: true,
            ..Default::default()
        };
        Self {
            view: ClusterView::default(),
            opinions: Opinions::new(config.sentinels.len()),
            opinion,
            seen_at: now.monotonic,
            shared_at: Duration::ZERO,
            known_leader: None,
            missed: None,
            group_waits_for: String::new(),
            voters: Vec::new(),
            leader: None,
            leads_since: now.monotonic,
            undelivered: Undelivered::new(config.link_patience),
            config,
        }
    }

    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    /// See [`ClusterView::ended_logs`], [`ClusterView::archived`] and [`ClusterView::awaited_in_archive`].
    pub fn hear_archivist(
        &mut self,
        instance: InstanceId,
        archivist: &crate::jobs::archive::Archivist,
    ) {
        let ClusterView { topology, ended_logs, archived, .. } = &mut self.view;
        let is_of_another =
            |shard: &ShardId| topology.shard(*shard).is_some_and(|it| it.instance() != instance);
        ended_logs.retain(is_of_another);
        ended_logs.extend(archivist.ended());
        archived.retain(|shard, _| is_of_another(shard));
        archived.extend(archivist.archived());
        self.view.awaited_in_archive =
            self.leader.as_ref().map(|(_, it)| it.awaited_in_archive()).unwrap_or_default();
    }

    /// Whether it knows nodes, and has seen or missed each of them: one that has just started has not.
    pub fn has_looked_around(&self) -> bool {
        let is_watched = |node: &&v1::NodeInfo| !node.heartbeat_addr.is_empty();
        let mut watched = self.view.topology.nodes.iter().filter(is_watched).peekable();
        watched.peek().is_some() && watched.all(|n| self.view.verdict(n.id()) != Verdict::Unknown)
    }

    /// Whether it hears the leader and gets no entries: its answers may not arrive. Nobody is to watch it then.
    pub fn is_behind(&self) -> bool {
        self.missed.is_some_and(|(_, since)| self.seen_at >= since + BEHIND_MAX)
    }

    /// See [`Opinions::without_instances`].
    pub fn sentinel_without_instances(&self) -> Option<SentinelId> {
        self.opinions.without_instances()
    }

    /// What this sentinel itself sees.
    pub fn opinion(&self) -> &v1::SentinelOpinion {
        &self.opinion
    }

    /// What is left of a shard, for an operator; `None`: there is no such shard.
    pub fn remains(&self, shard: ShardId) -> Option<v1::RecoverShardReply> {
        let lost = self.leader.as_ref().map(|(_, leader)| leader.lost());
        let info = self.view.shard(shard)?;
        Some(reseed::examine(&self.view, info, &lost.unwrap_or_default()))
    }

    /// What is being done about the shards' copies; only the leader knows.
    pub fn copies(&self) -> Vec<v1::ShardCopies> {
        self.leader.as_ref().map(|(_, leader)| leader.copies(&self.view)).unwrap_or_default()
    }

    /// How the resharding goes, or the last one went; only the leader knows.
    pub fn resharding(&self, instance: InstanceId) -> Option<v1::ReshardingProgress> {
        self.leader.as_ref().map(|(_, leader)| leader.resharding(instance))
    }

    /// Of the moves of slots since this sentinel leads.
    pub fn move_totals(&self) -> Totals {
        self.leader.as_ref().map(|(_, leader)| leader.move_totals()).unwrap_or_default()
    }

    /// A heartbeat has come to this follower. The leader is told: the proxy may not reach it, and would be retired.
    pub fn pass_heartbeat_on(&mut self, request: &v1::ProxyHeartbeatRequest) {
        let topology = &self.view.topology;
        if topology.proxies.iter().any(|proxy| proxy.id == request.proxy_id)
            && !topology.founding().differs_from(Founding(request.founding))
            && !self.opinion.proxies.contains(&request.proxy_id)
        {
            self.opinion.proxies.push(request.proxy_id);
        }
    }

    /// Before the order's [`Input::Answered`].
    pub fn note_delivery(&mut self, now: Duration, order: &NodeOrder, delivery: Delivery) {
        // Those that may take long may have arrived.
        if delivery == Delivery::Unanswered && order.patience() >= Duration::from_secs(1) {
            return;
        }
        let is_lost = delivery != Delivery::Arrived && self.view.verdict(order.node) == Verdict::Up;
        self.undelivered.note(now, order.node, is_lost);
    }

    /// Whether the orders to a node that lives have been lost for some seconds.
    pub fn takes_no_orders(&self, now: Duration, node: NodeId) -> bool {
        self.undelivered.is_cut_off(now, node)
    }

    /// The sentinels that have not heard a node for some seconds.
    pub fn missed_by(&self, now: Duration, node: NodeId) -> impl Iterator<Item = SentinelId> {
        self.opinions.missed_by(now, node, self.config.link_patience)
    }

    /// When a proxy was last heard, by the leader.
    pub fn proxy_heard(&self, proxy: ProxyId) -> Option<Duration> {
        self.leader.as_ref()?.1.proxy_heard(proxy)
    }

    /// How much of the group's log this member is known to have stored: one who has less has lost
    /// something.
    pub fn stored(&self, raft_id: RaftId) -> u64 {
        self.opinion.stored.get(&raft_id.0).copied().unwrap_or(0)
    }

    /// What the leader knows of the present members. A new leader does not know yet what a former one did.
    fn note_stored(&mut self, stored: &BTreeMap<u64, u64>) {
        let known = std::mem::take(&mut self.opinion.stored);
        let greater = |(id, index): (&u64, &u64)| (*id, *known.get(id).unwrap_or(&0).max(index));
        self.opinion.stored = stored.iter().map(greater).collect();
    }

    /// The sentinels as this one sees them.
    pub fn sentinels(&self, now: Duration) -> Vec<v1::SentinelStatus> {
        let status = |info: &v1::SentinelInfo| {
            let waits_for = self.opinions.waits_for(now, info.id());
            v1::SentinelStatus {
                sentinel: info.id,
                votes: self.voters.contains(&info.id()),
                seen: waits_for.is_some(),
                waits_for: waits_for.unwrap_or_default().to_owned(),
            }
        };
        self.config.sentinels.iter().map(status).collect()
    }

    /// When [`Input::Seen`] is due, if nothing else comes first.
    pub fn next_wake(&self) -> Duration {
        let around = self.seen_at + LOOK_AROUND;
        self.leader.as_ref().map_or(around, |(_, leader)| leader.next_wake().min(around))
    }

    pub fn step(&mut self, now: Now, input: Input, out: &mut Vec<Effect>) {
        self.step_all(now, [input], out);
    }

    /// Looks at every shard once for all of them.
    pub fn step_all(
        &mut self,
        now: Now,
        inputs: impl IntoIterator<Item = Input>,
        out: &mut Vec<Effect>,
    ) {
        let (mut news, mut is_due) = (Vec::new(), false);
        for input in inputs {
            is_due |= !matches!(input, Input::Proxy(_));
            self.take(now, input, &mut news, out);
        }
        if is_due {
            self.act(now, news, out);
        }
    }

    fn take(
        &mut self,
        now: Now,
        input: Input,
        news: &mut Vec<policy::Input>,
        out: &mut Vec<Effect>,
    ) {
        match input {
            Input::Seen(seen) => self.see(now.monotonic, seen, news, out),
            Input::Group(published) => self.follow(now.monotonic, &published, out),
            Input::Opinion(opinion) => {
                let sender = SentinelId(opinion.sentinel);
                if Some(SentinelId(opinion.sentinel)) == self.known_leader
                    && !opinion.stored.is_empty()
                {
                    self.note_stored(&opinion.stored);
                }
                if Some(sender) == self.known_leader {
                    let missed = self.missed.unwrap_or((opinion.topology_version, now.monotonic));
                    let is_ahead = opinion.topology_version > self.opinion.topology_version;
                    self.missed = is_ahead.then_some(missed);
                }
                // One that lags has no topologies for that proxy either, which must not go on with old passwords.
                let is_current = opinion.topology_version >= self.opinion.topology_version;
                if let Some((_, leader)) = self.leader.as_mut().filter(|_| is_current) {
                    let hear = |id: &u64| leader.hear_proxy(now.monotonic, ProxyId(*id));
                    opinion.proxies.iter().for_each(hear);
                }
                self.opinions.hear(now.monotonic, &opinion);
            }
            Input::Primary { shard, primary } => self.view.primary_reported(shard, primary),
            input => {
                let Some((_, leader)) = &mut self.leader else { return refuse(input, out) };
                match input {
                    Input::Proxy(proxy) => leader.hear_proxy(now.monotonic, proxy),
                    Input::Amnesia(report) => {
                        leader.amnesia(now.monotonic, &self.view, report, out)
                    }
                    Input::HandOver { ticket, shard, to_node } => {
                        leader.hand_over(now.monotonic, &self.view, ticket, shard, to_node, out);
                    }
                    Input::Answered(order, reply) => {
                        news.extend(leader.answered(now, order, reply, out));
                    }
                    _ => unreachable!("handled above"),
                }
            }
        }
    }

    fn act(&mut self, now: Now, mut news: Vec<policy::Input>, out: &mut Vec<Effect>) {
        let ObserverConfig { own, link_patience, .. } = self.config;
        for (id, node) in &mut self.view.nodes {
            node.verdict = match self.opinions.judge(now.monotonic, *id, node.incarnation) {
                Verdict::SubjectivelyDown
                    if self.opinions.blame_links(now.monotonic, *id, own, link_patience) =>
                {
                    Verdict::Up
                }
                verdict => verdict,
            };
        }
        if let Some((_, leader)) = &mut self.leader {
            news.push(policy::Input::Wake);
            leader.step(now, &self.config, &self.view, news, out);
            self.give_way_if_cut_off(now.monotonic, out);
        }
    }

    fn give_way_if_cut_off(&mut self, now: Duration, out: &mut Vec<Effect>) {
        let Self { undelivered, leads_since, view, opinions, .. } = self;
        let is_heard = |node| opinions.heard_by(now, node).next().is_some();
        if let Some(node) = undelivered.give_way_for(now, *leads_since, view, is_heard) {
            tracing::warn!(%node, "this sentinel does not reach a node that lives: another one is to lead");
            out.push(Effect::GiveWay);
        }
    }

    fn see(
        &mut self,
        now: Duration,
        seen: Seen,
        news: &mut Vec<policy::Input>,
        out: &mut Vec<Effect>,
    ) {
        self.seen_at = now;
        log_changes(&seen.changes);
        for (at, reply) in seen.fresh {
            news.extend(self.view.heartbeat(at, reply).map(policy::Input::Restarted));
        }
        let essence = |n: &v1::NodeOpinion| (n.node, n.health, n.hard_evidence, n.incarnation);
        let before = self.opinion.nodes.iter().map(essence);
        let changed = !before.eq(seen.opinions.iter().map(essence));
        self.opinion.sequence += 1;
        self.say_what_is_awaited();
        (self.opinion.impaired, self.opinion.nodes) = (seen.impaired, seen.opinions);
        self.opinions.hear(now, &self.opinion);
        if changed || now >= self.shared_at + OPINION_REPEAT {
            self.shared_at = now;
            self.share(now, changed, out);
            self.opinion.proxies.clear();
        }
    }

    fn say_what_is_awaited(&mut self) {
        let is_behind = self.group_waits_for.is_empty() && self.is_behind();
        let text = if is_behind { BEHIND } else { &self.group_waits_for };
        text.clone_into(&mut self.opinion.waits_for);
    }

    /// The others are told at once when the opinion changed, and the leader every second anyway. The leader tells those
    /// whom it does not hear: they may still hear it.
    fn share(&self, now: Duration, with_all: bool, out: &mut Vec<Effect>) {
        let others =
            self.config.sentinels.iter().map(|s| s.id()).filter(|id| *id != self.config.own);
        let leader = self.known_leader;
        let is_silent = |id| self.leader.is_some() && self.opinions.waits_for(now, id).is_none();
        let with = others
            .filter(|id| with_all || leader.is_none_or(|leader| leader == *id) || is_silent(*id));
        let with: Vec<SentinelId> = with.collect();
        if !with.is_empty() {
            out.push(Effect::Share { opinion: self.opinion.clone(), with });
        }
    }

    fn follow(&mut self, now: Duration, group: &Published, out: &mut Vec<Effect>) {
        self.view.adopt(now, &group.topology);
        self.view.backing_up = group.metadata.backing_up().collect();
        self.known_leader = group.leader;
        self.voters.clone_from(&group.voters);
        self.opinion.topology_version = group.topology.version;
        self.missed.take_if(|(version, _)| group.leads || *version <= group.topology.version);
        self.group_waits_for.clone_from(&group.waits_for);
        self.say_what_is_awaited();
        if group.leads {
            self.note_stored(&group.stored);
        }
        let term = group.leads.then_some(group.term);
        if self.leader.as_ref().map(|(term, _)| *term) != term {
            // What a former leader had begun is its own or void; begin from what is seen now.
            if let Some((_, former)) = self.leader.take() {
                former.end(out);
            }
            self.leader = term.map(|term| (term, Leader::new(now)));
            self.leads_since = now;
        }
        if let Some((_, leader)) = &mut self.leader {
            leader.look_again(now);
        }
    }
}

fn refuse(input: Input, out: &mut Vec<Effect>) {
    if let Input::HandOver { ticket, .. } = input {
        let result = Err("this sentinel does not lead".to_owned());
        out.push(Effect::HandedOver { ticket, result });
    }
}

fn log_changes(changes: &[Change]) {
    for change in changes {
        match change {
            Change::Up { node } => tracing::info!(%node, "node answers"),
            Change::Restarted { node, .. } => tracing::info!(%node, "node runs a new process"),
            Change::SubjectivelyDown { node, hard } => {
                tracing::warn!(%node, hard, "node is subjectively down");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;
    use bytes::Bytes;
    use std::assert_matches;

    fn now(at: u64) -> Now {
        Now { monotonic: ms(at), unix_ms: at }
    }

    fn observer() -> Observer {
        let sentinels = (1..=3).map(|id| v1::SentinelInfo { id, ..Default::default() }).collect();
        let config = ObserverConfig::new(SentinelId(1), Bytes::new(), v1::ClusterSpec::default());
        Observer::new(now(0), ObserverConfig { sentinels, ..config })
    }

    fn step(observer: &mut Observer, at: u64, input: Input) -> Vec<Effect> {
        let mut out = Vec::new();
        observer.step(now(at), input, &mut out);
        out
    }

    fn group(leader: u64, term: u64) -> Input {
        let topology = three_nodes().topology;
        let (leads, leader) = (leader == 1, Some(leader));
        Input::Group(Published {
            topology,
            leader: leader.map(SentinelId),
            leads,
            term,
            ..Default::default()
        })
    }

    fn down(node: u64) -> Vec<v1::NodeOpinion> {
        let health = v1::NodeHealth::SubjectivelyDown.into();
        let hard_evidence = true;
        vec![v1::NodeOpinion { node, health, hard_evidence, ..Default::default() }]
    }

    #[test]
    fn an_opinion_is_told_to_all_when_it_changes_and_repeated_to_the_leader() {
        let mut observer = observer();
        step(&mut observer, 2000, group(3, 7));
        let mut told = |at, opinions| {
            let seen = Seen { opinions, ..Default::default() };
            match &step(&mut observer, at, Input::Seen(seen))[..] {
                [Effect::Share { with, .. }] => with.clone(),
                [] => vec![],
                other => panic!("{other:?}"),
            }
        };
        assert_eq!(told(2000, down(2)), [2, 3].map(SentinelId));
        assert!(told(2500, down(2)).is_empty());
        assert_eq!(told(3000, down(2)), [3].map(SentinelId));
        assert_eq!(told(3100, vec![]), [2, 3].map(SentinelId));
        assert_eq!(observer.next_wake(), ms(3600));
    }

    #[test]
    fn a_sentinel_that_stays_behind_its_leader_says_so() {
        let mut observer = observer();
        step(&mut observer, 1000, group(3, 7));
        let own = observer.opinion().topology_version;
        let mut is_behind_after = |at, sentinel, topology_version| {
            let opinion = v1::SentinelOpinion { sentinel, topology_version, ..Default::default() };
            step(&mut observer, at, Input::Opinion(opinion));
            step(&mut observer, at, Input::Seen(Seen::default()));
            assert_eq!(observer.opinion().waits_for == BEHIND, observer.is_behind());
            observer.is_behind()
        };
        assert!(!is_behind_after(1000, 2, own + 9), "that one may be of another founding");
        assert!(!is_behind_after(5000, 3, own + 1) && !is_behind_after(7000, 3, own + 2));
        assert!(is_behind_after(8000, 3, own + 2));
        let Input::Group(mut published) = group(3, 7) else { unreachable!() };
        std::sync::Arc::make_mut(&mut published.topology).version += 1;
        step(&mut observer, 8100, Input::Group(published));
        assert!(!observer.is_behind() && observer.opinion().waits_for.is_empty());
    }

    #[test]
    fn the_leader_tells_those_whom_it_does_not_hear() {
        let mut observer = observer();
        step(&mut observer, 1000, group(1, 7));
        let opinion = v1::SentinelOpinion { sentinel: 2, ..Default::default() };
        step(&mut observer, 2000, Input::Opinion(opinion));
        let effects = step(&mut observer, 2000, Input::Seen(Seen::default()));
        let told =
            |it: &Effect| matches!(it, Effect::Share { with, .. } if with[..] == [SentinelId(3)]);
        assert!(effects.iter().any(told), "{effects:?}");
    }

    #[test]
    fn a_proxy_that_reaches_only_a_follower_is_heard() {
        let [mut follower, mut leader] = [3, 1].map(|leader| {
            let (mut observer, Input::Group(mut published)) = (observer(), group(leader, 7)) else {
                unreachable!()
            };
            let proxy = v1::ProxyInfo { id: 4, ..Default::default() };
            std::sync::Arc::make_mut(&mut published.topology).proxies.push(proxy);
            step(&mut observer, 1000, Input::Group(published));
            observer
        });
        for proxy_id in [4, 4, 5] {
            follower
                .pass_heartbeat_on(&v1::ProxyHeartbeatRequest { proxy_id, ..Default::default() });
        }
        let effects = step(&mut follower, 9000, Input::Seen(Seen::default()));
        let [Effect::Share { opinion, .. }] = &effects[..] else { panic!("{effects:?}") };
        assert!(opinion.proxies == [4] && follower.opinion().proxies.is_empty());
        let opinion = v1::SentinelOpinion { sentinel: 2, ..opinion.clone() };
        step(&mut leader, 9000, Input::Opinion(opinion.clone()));
        assert_eq!(leader.proxy_heard(ProxyId(4)), Some(ms(9000)));
        let lags =
            v1::SentinelOpinion { topology_version: opinion.topology_version - 1, ..opinion };
        step(&mut leader, 9500, Input::Opinion(lags));
        assert_eq!(leader.proxy_heard(ProxyId(4)), Some(ms(9000)), "it gets no changes there");
    }

    /// Of a leader, to which the sentinels, itself first, say for how many seconds they have missed node 2.
    fn judged(silences: &[u64]) -> (Verdict, bool) {
        let mut observer = observer();
        let nodes = |seconds: u64| {
            let health = if seconds == 0 { v1::NodeHealth::Up.into() } else { down(2)[0].health };
            let silent_for_us = seconds * 1_000_000;
            vec![v1::NodeOpinion { node: 2, health, silent_for_us, ..Default::default() }]
        };
        let heard_at = 60_000 - 1000 * silences[0];
        step(&mut observer, heard_at, group(1, 7));
        let fresh = vec![(ms(heard_at), reply(2))];
        let seen = Seen { fresh, opinions: nodes(silences[0]), ..Default::default() };
        let mut effects = step(&mut observer, 60_000, Input::Seen(seen));
        for (sentinel, silence) in (2..).zip(&silences[1..]) {
            let nodes = nodes(*silence);
            let opinion = v1::SentinelOpinion { sentinel, nodes, ..Default::default() };
            effects.extend(step(&mut observer, 60_000, Input::Opinion(opinion)));
        }
        (observer.view().verdict(NodeId(2)), effects.contains(&Effect::GiveWay))
    }

    #[test]
    fn a_node_that_only_one_follower_keeps_missing_is_up() {
        assert_eq!(judged(&[0, 0, 9]), (Verdict::SubjectivelyDown, false));
        assert_eq!(judged(&[0, 0, 10]), (Verdict::Up, false));
        assert_eq!(judged(&[0, 10]), (Verdict::SubjectivelyDown, false), "no majority hears it");
        assert_eq!(judged(&[10, 0, 0]), (Verdict::SubjectivelyDown, true), "its picture is old");
        assert_eq!(judged(&[10]), (Verdict::SubjectivelyDown, false), "nobody hears it");
    }

    #[test]
    fn who_has_just_started_has_no_picture_of_the_cluster() {
        let mut observer = observer();
        assert!(!observer.has_looked_around());
        step(&mut observer, 1000, group(3, 7));
        assert!(!observer.has_looked_around());
        let up = |node| v1::NodeOpinion { health: v1::NodeHealth::Up.into(), ..down(node)[0] };
        for (nodes, done) in [(vec![up(1), up(2)], false), (vec![up(1), up(2), down(3)[0]], true)] {
            step(&mut observer, 1100, Input::Seen(Seen { opinions: nodes, ..Default::default() }));
            assert_eq!(observer.has_looked_around(), done);
        }
    }

    #[test]
    fn a_majority_of_opinions_makes_the_leader_act_and_nobody_else() {
        for (leader, expected) in [(1, 2), (3, 0)] {
            let mut observer = observer();
            step(&mut observer, 1000, group(leader, 7));
            let fresh = (1..=3).map(|node| (ms(1000), reply(node))).collect();
            let seen = Seen { fresh, opinions: down(1), ..Default::default() };
            step(&mut observer, 1000, Input::Seen(seen));
            let opinion = v1::SentinelOpinion { sentinel: 2, nodes: down(1), ..Default::default() };
            let effects = step(&mut observer, 1020, Input::Opinion(opinion));
            let orders = effects.iter().filter(|effect| matches!(effect, Effect::Order(_)));
            assert_eq!(orders.count(), expected, "{effects:?}");
        }
    }

    #[test]
    fn a_hand_over_ends_with_the_leadership_of_its_sentinel() {
        let mut observer = observer();
        let hand_over = || Input::HandOver { ticket: 5, shard: ShardId(SHARD), to_node: NodeId(2) };
        let refused = |effects: Vec<Effect>| {
            let end = effects.into_iter().find(|e| matches!(e, Effect::HandedOver { .. }));
            assert_matches!(end, Some(Effect::HandedOver { ticket: 5, result: Err(_) }));
        };
        refused(step(&mut observer, 1000, hand_over()));
        step(&mut observer, 1000, group(1, 7));
        let fresh = (1..=3).map(|node| (ms(1000), reply(node))).collect();
        step(&mut observer, 1000, Input::Seen(Seen { fresh, ..Default::default() }));
        let effects = step(&mut observer, 1000, hand_over());
        assert_matches!(effects[0], Effect::Order(_), "{effects:?}");
        refused(step(&mut observer, 1010, group(1, 8)));
    }
}
