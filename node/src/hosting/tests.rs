use super::*;

const NODE: NodeId = NodeId(1);
const SHARD: ShardId = ShardId(1);

/// Shards 1, 2, … with a replica of these ids on the node, and others elsewhere.
fn topology(raft_ids: &[u64]) -> Arc<v1::Topology> {
    let shard = |(at, raft_id): (usize, &u64)| {
        let replica = |raft_id, node| v1::ReplicaInfo { raft_id, node, ..Default::default() };
        let replicas = vec![replica(1000 + at as u64, 2), replica(*raft_id, NODE.0)];
        v1::ShardInfo { id: at as u32 + 1, replicas, ..Default::default() }
    };
    let shards = raft_ids.iter().enumerate().map(shard).collect();
    Arc::new(v1::Topology { shards, ..Default::default() })
}

struct Node {
    hosting: Hosting,
    now: Duration,
}

impl Node {
    fn new() -> Self {
        Self { hosting: Hosting::new(NODE, BTreeMap::new()), now: Duration::from_secs(100) }
    }

    fn with(raft_ids: &[u64]) -> Self {
        let mut node = Self::new();
        node.step(Input::Topology(topology(raft_ids)));
        for at in 1..=raft_ids.len() as u32 {
            node.opened(ShardId(at), Ok(()));
        }
        node
    }

    /// What is to be done, in short.
    fn step(&mut self, input: Input) -> Vec<String> {
        let mut effects = Vec::new();
        self.hosting.step(self.now, input, &mut effects);
        let text = |effect| match effect {
            Effect::Open(what) => format!("open {} of {}", what.raft_id(), what.shard()),
            Effect::Close { shard, hand_over: true } => format!("hand over and close {shard}"),
            Effect::Close { shard, .. } => format!("close {shard}"),
            Effect::Forget { shard } => format!("forget {shard}"),
            Effect::ReportAmnesia(report) => match (RaftId(report.raft_id), report.remains) {
                (raft_id, _) if report.may_open => format!("doubtful {raft_id}"),
                (raft_id, None) => format!("lost {raft_id}"),
                (raft_id, Some(left)) => format!("lost {raft_id} after {}", left.last_index),
            },
            Effect::Examine(what) => format!("examine {}", what.raft_id()),
            Effect::Report { kind, .. } => kind.to_owned(),
            Effect::Restarted { result, .. } => format!("restarted: {result:?}"),
        };
        effects.into_iter().map(text).collect()
    }

    fn opened(&mut self, shard: ShardId, result: Result<(), OpenError>) -> Vec<String> {
        self.step(Input::Opened { shard, result })
    }
}

/// None waits for a larger one.
#[test]
fn what_the_topology_places_here_is_opened_side_by_side() {
    let mut node = Node::new();
    let topology = topology(&[11, 12]);
    assert_eq!(node.step(Input::Topology(topology)), ["open r11 of s1", "open r12 of s2"]);
    assert!(node.opened(ShardId(2), Ok(())).is_empty());
    assert!(node.opened(SHARD, Ok(())).is_empty());
}

#[test]
fn a_replica_that_was_replaced_while_it_was_opened_makes_way() {
    let mut node = Node::new();
    node.step(Input::Topology(topology(&[11])));
    assert!(node.step(Input::Topology(topology(&[12]))).is_empty());
    assert_eq!(node.opened(SHARD, Ok(())), ["close s1"]);
    assert_eq!(node.step(Input::Closed { shard: SHARD }), ["open r12 of s1"]);
}

#[test]
fn a_loss_is_reported_until_the_replica_is_replaced() {
    let mut node = Node::new();
    node.step(Input::Topology(topology(&[11])));
    let lost = Err(OpenError::Amnesia("the log is gone".to_owned()));
    assert_eq!(node.opened(SHARD, lost), ["lost r11", "examine r11"]);
    node.now += REOPEN_AFTER - Duration::from_millis(1);
    assert!(node.step(Input::Wake).is_empty());
    node.now += Duration::from_millis(1);
    assert_eq!(node.hosting.next_wake(), Some(node.now));
    assert_eq!(node.step(Input::Wake), ["lost r11"]);
    assert_eq!(node.step(Input::Topology(topology(&[12]))), ["open r12 of s1"]);
}

#[test]
fn what_is_left_of_a_lost_replica_is_told_at_once_and_again() {
    let mut node = Node::new();
    node.step(Input::Topology(topology(&[11])));
    node.opened(SHARD, Err(OpenError::Amnesia("the log ends early".to_owned())));
    let remains = Some(v1::ShardCopy { last_index: 42, ..Default::default() });
    assert_eq!(
        node.step(Input::Examined { shard: SHARD, raft_id: RaftId(11), remains }),
        ["lost r11 after 42"]
    );
    node.now += REOPEN_AFTER;
    assert_eq!(node.step(Input::Wake), ["lost r11 after 42"]);
}

#[test]
fn a_checkpoint_that_does_not_load_is_reported_and_tried_again() {
    let mut node = Node::new();
    node.step(Input::Topology(topology(&[11])));
    let unloadable = Err(OpenError::Unloadable("permission denied".to_owned()));
    assert_eq!(node.opened(SHARD, unloadable), ["replica-does-not-open", "doubtful r11"]);
    let later = || Err(OpenError::Other(anyhow::anyhow!("not now")));
    let anew = &["replica-does-not-open", "doubtful r11"][..];
    for (result, effects) in [(later(), anew), (later(), &["doubtful r11"]), (Ok(()), &[])] {
        node.now += REOPEN_AFTER;
        assert_eq!(node.step(Input::Wake), ["open r11 of s1"]);
        assert_eq!(node.opened(SHARD, result), effects);
    }
}

#[test]
fn what_is_said_late_of_a_replaced_replica_does_not_hurt_its_successor() {
    let mut node = Node::with(&[12]);
    let (shard, reason) = (SHARD, "late".to_owned());
    assert!(node.step(Input::Amnesia { raft_id: RaftId(11), reason: reason.clone() }).is_empty());
    let late = Input::Unreadable { shard, raft_id: RaftId(11), reason: reason.clone() };
    assert_eq!(node.step(late), ["replica-stopped"]);
    assert_eq!(node.step(Input::Amnesia { raft_id: RaftId(12), reason }), ["close s1"]);
    assert_eq!(node.step(Input::Closed { shard }), ["lost r12", "examine r12"]);
}

#[test]
fn what_only_another_build_understands_stays_closed() {
    let mut node = Node::new();
    node.step(Input::Topology(topology(&[11])));
    let newer = Err(OpenError::Newer("version 9".to_owned()));
    assert_eq!(node.opened(SHARD, newer), ["replica-stopped"]);
    node.now += 10 * REOPEN_AFTER;
    assert!(node.step(Input::Wake).is_empty());
    assert!(node.step(Input::Topology(topology(&[11]))).is_empty());
    let answer = node.step(Input::Restart { shard: SHARD });
    assert!(answer[0].contains("it does not open: version 9"), "{answer:?}");
}

#[test]
fn a_replica_that_does_not_open_is_tried_again_and_at_once_when_asked() {
    let mut node = Node::new();
    node.step(Input::Topology(topology(&[11])));
    let failed = || Err(anyhow::anyhow!("no such file").into());
    assert_eq!(node.opened(SHARD, failed()), ["replica-does-not-open"]);
    assert_eq!(node.step(Input::Restart { shard: SHARD }), ["open r11 of s1"]);
    let answer = node.opened(SHARD, failed());
    assert!(answer[0].contains("no such file"), "{answer:?}");
    node.now += REOPEN_AFTER;
    assert_eq!(node.step(Input::Wake), ["open r11 of s1"]);
}

#[test]
fn a_restart_hands_over_closes_and_opens() {
    let mut node = Node::with(&[11]);
    assert_eq!(node.step(Input::Restart { shard: SHARD }), ["hand over and close s1"]);
    assert_eq!(node.step(Input::Closed { shard: SHARD }), ["open r11 of s1"]);
    assert_eq!(node.opened(SHARD, Ok(())), ["restarted: Ok(())"]);
    let elsewhere = node.step(Input::Restart { shard: ShardId(7) });
    assert_eq!(elsewhere, ["restarted: Err(\"no such replica here\")"]);
}

#[test]
fn a_node_that_is_told_to_stop_ends_when_all_are_closed() {
    let mut node = Node::with(&[11]);
    node.step(Input::Topology(topology(&[11, 12])));
    assert_eq!(node.step(Input::Stop), ["hand over and close s1"]);
    assert!(node.step(Input::Closed { shard: SHARD }).is_empty());
    assert!(!node.hosting.has_ended(), "one is still being opened");
    assert_eq!(node.opened(ShardId(2), Ok(())), ["hand over and close s2"]);
    node.step(Input::Closed { shard: ShardId(2) });
    assert!(node.hosting.has_ended());
}

#[test]
fn a_replica_that_moved_elsewhere_leaves_nothing_behind() {
    let mut node = Node::with(&[11]);
    let away = |last_raft_id| {
        let replicas = vec![v1::ReplicaInfo { raft_id: 15, node: 2, ..Default::default() }];
        let shards = vec![v1::ShardInfo { id: 1, replicas, ..Default::default() }];
        Input::Topology(Arc::new(v1::Topology { shards, last_raft_id, ..Default::default() }))
    };
    assert_eq!(node.step(away(15)), ["close s1"]);
    assert_eq!(node.step(Input::Closed { shard: SHARD }), ["forget s1"]);
    // It comes back as another one, when the old one is gone.
    assert!(node.step(Input::Topology(topology(&[16]))).is_empty());
    assert_eq!(node.step(Input::Forgotten { shard: SHARD }), ["open r16 of s1"]);

    // This topology is from before replica 11 was made.
    let mut node = Node::with(&[11]);
    assert_eq!(node.step(away(10)), ["close s1"]);
    assert!(node.step(Input::Closed { shard: SHARD }).is_empty());
}

#[test]
fn what_is_found_at_the_start_goes_if_it_is_nobodys_any_more() {
    let hosting =
        Hosting::new(NODE, BTreeMap::from([(SHARD, RaftId(11)), (ShardId(2), RaftId(12))]));
    let mut node = Node { hosting, now: Duration::from_secs(100) };
    let mut topology = v1::Topology::clone(&topology(&[11]));
    topology.last_raft_id = 2000;
    assert_eq!(node.step(Input::Topology(Arc::new(topology))), ["open r11 of s1", "forget s2"]);
}

#[test]
fn a_former_replica_is_offered_and_not_replaced_until_the_source_of_a_reseed_has_served() {
    let reseeded = |term| {
        let mut topology = Arc::unwrap_or_clone(topology(&[21]));
        let shard = &mut topology.shards[0];
        shard.replicas[0].origin =
            Some(v1::ReplicaOrigin { raft_id: 12, term: 5, ..Default::default() });
        shard.term = term;
        Input::Topology(Arc::new(topology))
    };
    let mut node = Node::with(&[11]);
    assert_eq!(node.step(reseeded(5)), ["close s1"]);
    assert_eq!(node.step(Input::Closed { shard: SHARD }), ["lost r21", "examine r21"]);
    let remains = Some(v1::ShardCopy { last_index: 70, ..Default::default() });
    let examined = Input::Examined { shard: SHARD, raft_id: RaftId(21), remains };
    assert_eq!(node.step(examined), ["lost r21 after 70"]);
    assert_eq!(node.step(reseeded(6)), ["open r21 of s1"]);
    assert!(node.opened(SHARD, Ok(())).is_empty());
}
