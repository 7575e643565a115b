//! What a seed stands for: the size of the cluster, the quality of network, disks and clocks, the
//! workload, and the list of faults with their times. The list can be cut down, which is how a
//! failing run is made short.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use holdfast_proto::ids::InstanceId;
use holdfast_proto::rng::Rng;
use holdfast_proto::v1::NodeDuty;

use super::scenes::Scene;

pub(crate) const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A process of the cluster, by kind and place in its list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proc {
    Node(usize),
    Proxy(usize),
    Sentinel(usize),
}

impl fmt::Display for Proc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Node(at) => write!(f, "node {}", at + 1),
            Self::Proxy(at) => write!(f, "proxy {}", at + 1),
            Self::Sentinel(at) => write!(f, "sentinel {}", at + 1),
        }
    }
}

/// How a cut separates a process from others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Nothing in either direction.
    Full,
    /// What it sends is lost.
    Outbound,
    /// What is sent to it is lost.
    Inbound,
}

/// One fault. Those with a length end by themselves.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// The process dies and starts again after some time.
    Kill {
        proc: Proc,
        down: Duration,
    },
    /// The process is asked to end and hands its leaderships over.
    Stop {
        node: usize,
        down: Duration,
    },
    /// The machine dies: writes that were not synced are lost, all or some of the last.
    PowerLoss {
        node: usize,
        down: Duration,
    },
    /// Every node's machine dies at the same time.
    PowerLossEverywhere {
        down: Duration,
    },
    /// A sentinel's machine dies, and comes back with an empty disk.
    SentinelDiskLost {
        sentinel: usize,
        down: Duration,
    },
    Pause {
        proc: Proc,
        length: Duration,
    },
    /// Between a process and all others.
    Isolate {
        proc: Proc,
        cut: Cut,
        length: Duration,
    },
    /// Between two processes.
    CutPair {
        from: Proc,
        to: Proc,
        cut: Cut,
        length: Duration,
    },
    /// All processes but one are in two halves; that one reaches both.
    Bridge {
        bridge: usize,
        length: Duration,
    },
    /// These processes on one side, all others on the other.
    Split {
        side: Vec<Proc>,
        length: Duration,
    },
    /// All connections of a process break; nothing else happens to it.
    Reset {
        proc: Proc,
    },
    /// Many messages are lost and connections break.
    Storm {
        length: Duration,
    },
    /// The node's log writes take this long.
    DiskStall {
        node: usize,
        length: Duration,
    },
    /// Little room is left: writes of clients are refused, checkpoints given up, and what is written anyway
    /// waits once there is none.
    DiskFull {
        node: usize,
        length: Duration,
    },
    /// The same on all machines.
    AllDisksFull {
        length: Duration,
    },
    /// The next sync fails: the process ends; what it had not synced may be lost.
    SyncError {
        node: usize,
        down: Duration,
    },
    /// A record of a stopped node's log is damaged.
    FlipLog {
        node: usize,
        back: u64,
    },
    /// A node's folder is put back to when its logs were so many entries shorter.
    PutBack {
        node: usize,
        back: u64,
    },
    /// A bit of a stored checkpoint is wrong.
    FlipCheckpoint {
        node: usize,
        bit: u64,
    },
    /// A replica's memory fails: it has another state than the others. Not drawn at random: one must be
    /// rebuilt before the next.
    SpoilMemory {
        shard: u32,
        node: usize,
    },
    /// A replica is to be repacked; `choice` picks how pressing that is. See [`Plan::with_holes`].
    Holes {
        shard: u32,
        node: usize,
        choice: usize,
    },
    /// A client's next record ends every process that applies it, but for one node. (From then on the same
    /// one is spared by earlier ones.)
    DeadlyRecord {
        spared: Option<usize>,
    },
    /// The executors of a shard are slow, but for one node's.
    Backlog {
        shard: u32,
        length: Duration,
        quick: Option<usize>,
    },
    /// The wall clock is set, by seconds.
    WallClock {
        proc: Proc,
        by: i64,
    },
    /// Every machine's wall clock is set: where they have their time from is wrong, or right again.
    AllClocks {
        by: i64,
    },
    /// The clocks run at another speed from now on, per mille of true time.
    ClockRate {
        proc: Proc,
        per_mille: u64,
    },
    /// Checkpoints are taken, and the log is cut.
    Checkpoint {
        node: usize,
    },
    /// Leadership of a shard is handed to the replica on this node.
    Transfer {
        shard: u32,
        node: usize,
    },
    /// A sentinel errs: it orders a replica to forget its leader and to campaign.
    WrongOrder {
        shard: u32,
        node: usize,
    },
    /// An operator has the replica of a shard on a node closed and opened again.
    Reopen {
        shard: u32,
        node: usize,
    },
    /// The replica of a shard on a node is replaced by a new one.
    Replace {
        shard: u32,
        node: usize,
    },
    /// An operator says what is to become of a node.
    Drain {
        node: usize,
        duty: NodeDuty,
    },
    /// An operator wants another number of copies.
    Copies {
        copies: u32,
    },
    /// An operator has slots moved, or steers that; which follows from the number and from what there is.
    Reshard {
        choice: u64,
    },
    /// An operator creates, reshards or deletes an instance without clients; which follows from the number and from what there is.
    Instances {
        choice: u64,
    },
    /// An operator sets co-location rules, if there is only one shard: the keys that they concern exist.
    Rules {
        choice: u64,
    },
    /// The machine and its disk are gone for good.
    MachineLost {
        node: usize,
    },
    /// The node is started again with a build that knows this behaviour level.
    Build {
        node: usize,
        level: u16,
    },
    /// Several of these, aimed at whoever leads when it begins.
    Scene(Scene),
}

impl Fault {
    /// The kind, for counting.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Kill { proc: Proc::Node(_), .. } => "kill node",
            Self::Kill { proc: Proc::Proxy(_), .. } => "kill proxy",
            Self::Kill { proc: Proc::Sentinel(_), .. } => "kill sentinel",
            Self::Stop { .. } => "planned stop",
            Self::PowerLoss { .. } | Self::PowerLossEverywhere { .. } => "power loss",
            Self::SentinelDiskLost { .. } => "sentinel's disk lost",
            Self::Pause { .. } => "pause",
            Self::Isolate { cut: Cut::Full, .. } => "isolation",
            Self::Isolate { .. } | Self::CutPair { .. } => "one-way or pair cut",
            Self::Bridge { .. } => "bridge partition",
            Self::Split { .. } => "split in two",
            Self::Reset { .. } => "connections reset",
            Self::Storm { .. } => "loss storm",
            Self::DiskStall { .. } => "disk stall",
            Self::DiskFull { .. } | Self::AllDisksFull { .. } => "disk full",
            Self::SyncError { .. } => "fsync error",
            Self::FlipLog { .. } => "bit flip in log",
            Self::PutBack { .. } => "folder put back",
            Self::FlipCheckpoint { .. } => "bit flip in checkpoint",
            Self::SpoilMemory { .. } => "memory fails",
            Self::Holes { .. } => "holes in a heap",
            Self::DeadlyRecord { .. } => "deadly record",
            Self::Backlog { .. } => "backlog",
            Self::WallClock { .. } => "wall clock set",
            Self::AllClocks { .. } => "all wall clocks set",
            Self::ClockRate { .. } => "clock rate",
            Self::Checkpoint { .. } => "checkpoint",
            Self::Transfer { .. } => "hand-over",
            Self::WrongOrder { .. } => "wrong order",
            Self::Reopen { .. } => "replica restart",
            Self::Replace { .. } => "replacement",
            Self::Drain { .. } => "drain",
            Self::Reshard { .. } => "resharding",
            Self::Instances { .. } => "instances",
            Self::Rules { .. } => "co-location rules",
            Self::Copies { .. } => "number of copies",
            Self::MachineLost { .. } => "machine lost",
            Self::Build { .. } => "another build",
            Self::Scene(scene) => scene.name(),
        }
    }

    /// Bounds how long it lasts.
    fn shorten(&mut self, most: Duration) {
        match self {
            Self::Kill { down: length, .. }
            | Self::Stop { down: length, .. }
            | Self::PowerLoss { down: length, .. }
            | Self::PowerLossEverywhere { down: length }
            | Self::SyncError { down: length, .. }
            | Self::SentinelDiskLost { down: length, .. }
            | Self::Pause { length, .. }
            | Self::Isolate { length, .. }
            | Self::CutPair { length, .. }
            | Self::Bridge { length, .. }
            | Self::Split { length, .. }
            | Self::Storm { length }
            | Self::DiskStall { length, .. }
            | Self::DiskFull { length, .. }
            | Self::AllDisksFull { length } => *length = (*length).min(most),
            _ => {}
        }
    }

    /// One of the ways in which a node's logs lose so many entries.
    pub(crate) fn lost_tail(node: usize, back: u64) -> Self {
        if back % 3 == 2 { Self::PutBack { node, back } } else { Self::FlipLog { node, back } }
    }

    /// A machine forgets all that is not synced.
    pub(super) fn cuts_power(&self) -> bool {
        matches!(
            self,
            Self::PowerLoss { .. } | Self::PowerLossEverywhere { .. } | Self::SyncError { .. }
        )
    }

    /// May cost a replica its identity, so that it must be replaced.
    pub fn costs_a_replica(&self, synced: bool) -> bool {
        match self {
            Self::FlipLog { .. }
            | Self::PutBack { .. }
            | Self::FlipCheckpoint { .. }
            | Self::Replace { .. } => true,
            Self::PowerLoss { .. } | Self::SyncError { .. } => !synced,
            Self::Scene(scene) => scene.costs_a_replica(synced),
            _ => false,
        }
    }
}

/// How clocks may go wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clocks {
    /// Speeds differ by less than the margin that leases allow for.
    WithinMargin,
    /// Speeds differ by far more: reads may be stale, writes must not suffer.
    Wild,
}

/// How a seed becomes a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanKind {
    /// [`Plan::new`].
    Plain,
    /// [`Plan::rush`].
    Rush,
    /// [`Plan::staged`].
    Staged,
    /// [`Plan::messages`].
    Messages,
    /// [`Plan::deposed`].
    Deposed,
    /// [`Plan::starved`].
    Starved,
    /// [`Plan::blackout`].
    Blackout,
    /// [`Plan::deadly`].
    Deadly,
    /// [`Plan::moves`].
    Moves,
    /// [`Plan::reshard`].
    Reshard,
    /// [`Plan::rules`].
    Rules,
    /// [`Plan::regroup`].
    Regroup,
    /// [`Plan::medley`].
    Medley,
    /// [`Plan::upgrade`].
    Upgrade,
    /// [`Plan::weeks`].
    Weeks,
    /// [`Plan::transactions`].
    Transactions,
    /// [`Plan::instances`].
    Instances,
}

impl PlanKind {
    /// All of them.
    pub const ALL: [Self; 17] = [
        Self::Plain,
        Self::Staged,
        Self::Rush,
        Self::Messages,
        Self::Deposed,
        Self::Starved,
        Self::Blackout,
        Self::Deadly,
        Self::Moves,
        Self::Reshard,
        Self::Rules,
        Self::Regroup,
        Self::Medley,
        Self::Upgrade,
        Self::Weeks,
        Self::Transactions,
        Self::Instances,
    ];

    /// What the seed stands for.
    pub fn plan(self, seed: u64) -> Plan {
        let mut plan = match self {
            Self::Plain => Plan::new(seed),
            Self::Rush => Plan::rush(seed),
            Self::Staged => Plan::staged(seed),
            Self::Messages => Plan::messages(seed),
            Self::Deposed => Plan::deposed(seed),
            Self::Starved => return Plan::starved(seed),
            Self::Blackout => Plan::blackout(seed),
            Self::Deadly => Plan::deadly(seed),
            Self::Moves => Plan::moves(seed),
            Self::Reshard => Plan::reshard(seed),
            Self::Rules => Plan::rules(seed),
            Self::Regroup => Plan::regroup(seed),
            Self::Medley => Plan::medley(seed),
            Self::Upgrade => Plan::upgrade(seed),
            Self::Weeks => Plan::weeks(seed),
            Self::Transactions => Plan::transactions(seed),
            Self::Instances => Plan::instances(seed),
        };
        plan.lose_sentinels();
        plan
    }

    /// The option of `chaos sim` that chooses it, with a blank before it.
    pub fn option(self) -> &'static str {
        match self {
            Self::Plain => "",
            Self::Rush => " --rush",
            Self::Staged => " --staged",
            Self::Messages => " --messages",
            Self::Deposed => " --deposed",
            Self::Starved => " --starved",
            Self::Blackout => " --blackout",
            Self::Deadly => " --deadly",
            Self::Moves => " --moves",
            Self::Reshard => " --reshard",
            Self::Rules => " --rules",
            Self::Regroup => " --regroup",
            Self::Medley => " --medley",
            Self::Upgrade => " --upgrade",
            Self::Weeks => " --weeks",
            Self::Transactions => " --transactions",
            Self::Instances => " --instances",
        }
    }
}

/// Everything that a seed decides before the run begins.
#[derive(Clone, Debug)]
pub struct Plan {
    pub seed: u64,
    pub nodes: usize,
    /// There are others than `default`.
    pub has_instances: bool,
    /// The instance of the clients, which has `shards`.
    pub home: InstanceId,
    pub shards: u32,
    pub replicas: usize,
    pub proxies: usize,
    /// Of each proxy.
    pub workers: usize,
    pub sentinels: usize,
    pub clients: usize,
    /// So many of them only read, and so go on where writers wait.
    pub readers: usize,
    /// Clients that subscribe and only listen.
    pub listeners: usize,
    /// How many of the pipelines have keys on several shards, if there are several or slots move.
    pub across_percent: u64,
    /// Nothing fails, everything is only slow: no shard may change its primary.
    pub starved: bool,
    /// Logs and checkpoints go to a store, and moments are restored from it at the end.
    pub archived: bool,
    /// Consensus loops of each node.
    pub loops: usize,
    /// Executors also take turns between the steps of theirs.
    pub interleaved: bool,
    /// Every write is synced before it is acknowledged.
    pub synced: bool,
    /// Seconds without a node until it is copied, and until it is replaced; `None`: beyond the run.
    pub patience_s: Option<(u64, u64)>,
    /// How many of the steps of moves meet a fault; `None`: no slots move.
    pub ambush_percent: Option<u64>,
    /// How many changes of a shard's members meet a loss of power.
    pub aimed_power_cuts: u64,
    /// The last of them costs a machine or its log, and an operator sees to that in the end.
    pub with_operator: bool,
    /// Nobody may know any more whether a deadly record was answered: an operator has it set aside.
    pub sets_aside: bool,
    /// The nodes end with a build that knows the next behaviour level.
    pub upgrades: bool,
    /// These times pass at once, as if all machines were suspended.
    pub nights: Vec<Range<Duration>>,
    pub clocks: Clocks,
    /// One way.
    pub latency: (Duration, Duration),
    /// Besides, between proxies and nodes, one way.
    pub far: Duration,
    /// Of 10,000 messages between nodes.
    pub loss: u64,
    /// Of 10,000 messages between nodes.
    pub duplicates: u64,
    /// A log write with its sync.
    pub write: (Duration, Duration),
    /// Between the start of a node and that of a replica on it.
    pub loading: (Duration, Duration),
    /// A turn of a thread begins at most this long after its wake-up.
    pub scheduling: Duration,
    /// Between two requests of a client, at most.
    pub think: Duration,
    /// How long faults happen.
    pub length: Duration,
    pub faults: Vec<(Duration, Fault)>,
}

impl Plan {
    /// Besides its faults, replicas are repacked about once a second.
    pub fn with_holes(mut self) -> Self {
        let mut rng = Rng::new(self.seed ^ 0x401e5);
        for _ in 0..self.length.as_secs().min(100) {
            let at = Duration::from_millis(rng.below(self.length.as_millis() as u64));
            let (shard, node) = (1 + rng.below(self.shards.into()), rng.below(self.nodes as u64));
            let choice = rng.below(3) as usize;
            self.faults
                .push((at, Fault::Holes { shard: shard as u32, node: node as usize, choice }));
        }
        self
    }

    /// What a seed stands for.
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5eed);
        let big = rng.chance(25);
        let nodes = if big { 3 + rng.below(3) as usize } else { 3 };
        let replicas = if nodes == 5 && rng.chance(50) { 5 } else { 3 };
        let slow = rng.chance(25);
        let lossy = rng.chance(60);
        let mut plan = Self {
            seed,
            nodes,
            has_instances: false,
            home: InstanceId::DEFAULT,
            shards: if big { 1 + rng.below(3) as u32 } else { 1 + u32::from(rng.chance(25)) },
            replicas,
            proxies: 1 + usize::from(rng.chance(50)),
            workers: 1 + rng.below(3) as usize,
            sentinels: if rng.chance(80) { 3 } else { 0 },
            clients: 2 + rng.below(4) as usize,
            readers: 0,
            listeners: 0,
            across_percent: 20,
            starved: false,
            archived: false,
            loops: 1,
            interleaved: false,
            synced: rng.chance(60),
            patience_s: None,
            ambush_percent: None,
            aimed_power_cuts: 0,
            with_operator: false,
            sets_aside: false,
            upgrades: false,
            nights: Vec::new(),
            clocks: if rng.chance(8) { Clocks::Wild } else { Clocks::WithinMargin },
            latency: if slow { (ms(1), ms(30)) } else { (Duration::from_micros(50), ms(2)) },
            far: Duration::ZERO,
            loss: if lossy { rng.below(300) } else { 0 },
            duplicates: if lossy { rng.below(300) } else { 0 },
            write: if rng.chance(30) {
                (ms(0), ms(20))
            } else {
                (Duration::from_micros(50), ms(2))
            },
            loading: (ms(0), if rng.chance(20) { ms(3_000) } else { ms(5) }),
            scheduling: if rng.chance(20) { ms(5) } else { Duration::from_micros(200) },
            think: ms(30 + rng.below(90)),
            length: ms(4_000 + rng.below(5_000)),
            faults: Vec::new(),
        };
        plan.draw_faults(&mut rng);
        plan
    }

    /// A small cluster under much load whose faults are short and come within milliseconds of each
    /// other: elections meet restarts, pauses and cuts.
    pub fn rush(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x7254);
        (plan.nodes, plan.replicas, plan.shards, plan.clients) = (3, 3, 1, 5);
        plan.tame_clocks();
        plan.think = ms(3 + rng.below(20));
        plan.latency = (Duration::from_micros(50), ms(1 + rng.below(5)));
        plan.length = ms(3_000);
        plan.faults.clear();
        // Deaths, pauses, cuts, disks, checkpoints and orders, no clocks.
        const KINDS: [u64; 17] = [0, 1, 2, 3, 5, 7, 8, 9, 10, 11, 18, 19, 20, 21, 22, 23, 24];
        let kinds: Vec<u64> =
            (0..3 + rng.below(4)).map(|_| KINDS[rng.below(17) as usize]).collect();
        let between = 20 + rng.below(150);
        plan.place_faults(&mut rng, BEGIN, &kinds, between, Some(400));
        plan
    }

    /// A small cluster under much load, with scenes: sequences of faults that are aimed at the leader
    /// and at the moments that matter, which chance alone would meet in one seed of thousands.
    pub fn staged(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x5ce9e);
        (plan.nodes, plan.replicas, plan.shards, plan.clients) = (3, 3, 1, 6);
        plan.proxies = 1 + usize::from(rng.chance(60));
        plan.readers = (seed % 3) as usize;
        plan.tame_clocks();
        plan.think = ms(3 + rng.below(20));
        if rng.chance(30) {
            plan.latency = (ms(1), ms(30));
        } else if rng.chance(50) {
            plan.far = ms(5 + rng.below(50));
        }
        plan.length = ms(5_000);
        plan.loading = (ms(0), ms(5));
        plan.faults.clear();
        // Most runs repeat one or two scenes; some have other faults between them.
        let kinds: Vec<u64> = (0..1 + rng.below(2)).map(|_| rng.below(Scene::KINDS)).collect();
        if kinds.contains(&Scene::LONG) {
            plan.length = ms(12_000);
        }
        let (end, between) = (BEGIN + plan.length, 600 + rng.below(900));
        let mut at = BEGIN + ms(rng.below(500));
        let mut replicas_lost = 0;
        while at < end {
            let kind = kinds[rng.below(kinds.len() as u64) as usize];
            let scene = Scene::draw(&mut rng, kind, plan.proxies);
            let costly = scene.costs_a_replica(plan.synced);
            if !costly || (plan.sentinels > 0 && replicas_lost == 0) {
                replicas_lost += u32::from(costly);
                plan.faults.push((at, Fault::Scene(scene)));
            }
            at += ms(300 + rng.below(2 * between));
        }
        if rng.chance(30) {
            const KINDS: [u64; 8] = [3, 7, 9, 10, 11, 18, 19, 24];
            let kinds = [KINDS[rng.below(8) as usize], KINDS[rng.below(8) as usize]];
            plan.place_faults(&mut rng, BEGIN, &kinds, 1_200, Some(400));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// The faults of plain and rush plans, while some clients publish and others listen.
    pub fn messages(seed: u64) -> Self {
        let mut plan = if seed.is_multiple_of(2) { Self::new(seed) } else { Self::rush(seed) };
        (plan.proxies, plan.clients, plan.listeners) = (2, 3, 3);
        plan.think = ms(10 + seed % 30);
        plan
    }

    /// A minute in which every process gets the CPU for a moment and then does not, for up to a quarter
    /// of a second, and its threads get their turns late.
    pub fn starved(seed: u64) -> Self {
        let mut plan = Self::new(seed);
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x57a7);
        (plan.sentinels, plan.starved) = (3, true);
        plan.tame_clocks();
        (plan.loss, plan.duplicates) = (0, 0);
        plan.scheduling = ms(1 + rng.below(20));
        plan.think = ms(500);
        plan.length = ms(60_000);
        plan.faults.clear();
        let procs = (0..plan.nodes).map(Proc::Node);
        let procs = procs.chain((0..plan.proxies).map(Proc::Proxy));
        for proc in procs.chain((0..plan.sentinels).map(Proc::Sentinel)) {
            let mut at = BEGIN;
            while at < BEGIN + plan.length {
                at += ms(50 + rng.below(300));
                let length = ms(10 + rng.below(240));
                plan.faults.push((at, Fault::Pause { proc, length }));
                at += length;
            }
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// All machines lose power at once, and with it what was acknowledged and not synced: again and
    /// again, also while the shards recover, and now and then one comes back late.
    pub fn blackout(seed: u64) -> Self {
        let mut plan = if seed.is_multiple_of(2) { Self::new(seed) } else { Self::rush(seed) };
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xb1ac);
        (plan.synced, plan.sentinels) = (false, 3);
        plan.tame_clocks();
        plan.faults.retain(|(_, fault)| !fault.costs_a_replica(false));
        plan.length = ms(6_000 + rng.below(14_000));
        let (mut at, end) = (BEGIN + ms(rng.below(3_000)), BEGIN + plan.length);
        while at < end {
            let down = ms(rng.below(1_500));
            if rng.chance(20) {
                let (node, down) =
                    (rng.below(plan.nodes as u64) as usize, ms(8_000 + rng.below(6_000)));
                plan.faults.push((at, Fault::PowerLoss { node, down }));
            }
            plan.faults.push((at, Fault::PowerLossEverywhere { down }));
            if rng.chance(50) {
                let sentinels = (0..plan.sentinels).map(Proc::Sentinel);
                plan.faults.extend(sentinels.map(|proc| (at, Fault::Kill { proc, down })));
            }
            let soon = rng.chance(30);
            at += if soon { ms(rng.below(2_000)) } else { ms(3_000 + rng.below(8_000)) };
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// Records that end the processes which apply them, some of several in a row, among other faults or
    /// alone.
    pub fn deadly(seed: u64) -> Self {
        let mut plan = if seed.is_multiple_of(2) { Self::new(seed) } else { Self::rush(seed) };
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xdead);
        plan.tame_clocks();
        plan.length = ms(6_000 + rng.below(6_000));
        if rng.chance(50) {
            plan.faults.clear();
        }
        // With its power or its log a machine loses the knowledge of what it may have answered: a shard may then
        // need an operator ([`Self::medley`]).
        let synced = plan.synced;
        plan.faults.retain(|(_, fault)| !fault.cuts_power() && !fault.costs_a_replica(synced));
        // Without sentinels nobody replaces those that cannot apply what another one could.
        let spares = plan.sentinels > 0 && rng.chance(30);
        let spared = spares.then(|| rng.below(plan.nodes as u64) as usize);
        // A shard that deadly records keep down seldom has a backlog.
        let only_backlogs = matches!(seed % 8, 3 | 4);
        if !only_backlogs {
            plan.add_deadly_records(&mut rng, spared);
        }
        if only_backlogs || matches!(seed % 16, 2 | 9) {
            plan.add_backlogs();
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// One or a few, every few seconds. The faults are left unsorted.
    pub(super) fn add_deadly_records(&mut self, rng: &mut Rng, spared: Option<usize>) {
        let mut at = BEGIN + ms(rng.below(1_000));
        while at < BEGIN + self.length {
            for _ in 0..if rng.chance(20) { 1 + rng.below(4) } else { 1 } {
                self.faults.push((at, Fault::DeadlyRecord { spared }));
                at += ms(rng.below(20));
            }
            at += ms(1_000 + rng.below(6_000));
        }
    }

    /// Backlogs, some right before another fault. The faults are left unsorted.
    pub(super) fn add_backlogs(&mut self) {
        let mut rng = Rng::new(self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xbac);
        for _ in 0..4 + rng.below(20) {
            let other = self.faults.get(rng.below(2 * self.faults.len() as u64 + 1) as usize);
            let any = BEGIN + ms(rng.below(self.length.as_millis() as u64));
            let at = other.map_or(any, |(at, _)| at.saturating_sub(ms(rng.below(100))).max(BEGIN));
            let is_quick = self.sentinels > 0 && rng.chance(20);
            let quick = is_quick.then(|| rng.below(self.nodes as u64) as usize);
            let shard = 1 + rng.below(self.shards as u64) as u32;
            let length = 200 + rng.below(300) as usize;
            self.faults.push((at, Fault::Backlog { shard, length: ms(length as u64), quick }));
            if length.is_multiple_of(4) {
                let node = length / 4 % self.nodes;
                self.faults.push((at + ms(40), Fault::Transfer { shard, node }));
            }
        }
    }

    /// In some runs a sentinel loses its disk, at the worst moment: another one has missed what was changed
    /// lately, and the third is away.
    fn lose_sentinels(&mut self) {
        let mut rng = Rng::new(self.seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0xd15c);
        if self.sentinels < 3 || !rng.chance(30) {
            return;
        }
        let sentinels = self.sentinels as u64;
        let first = rng.below(sentinels);
        let [lost, late, away] = [0, 1, 2].map(|next| ((first + next) % sentinels) as usize);
        let (at, missed) = (BEGIN + ms(rng.below(2_000)), ms(200 + rng.below(2_000)));
        let [down, longer] = [ms(rng.below(300)), ms(500 + rng.below(3_000))];
        let (proc, cut) = (Proc::Sentinel(late), Cut::Full);
        self.faults.push((at, Fault::Isolate { proc, cut, length: missed }));
        let then = at + missed.saturating_sub(ms(rng.below(200)));
        self.faults.push((then, Fault::SentinelDiskLost { sentinel: lost, down }));
        if rng.chance(70) {
            self.faults.push((then, Fault::Kill { proc: Proc::Sentinel(away), down: longer }));
        }
        self.faults.sort_by_key(|(at, _)| *at);
    }

    fn draw_faults(&mut self, rng: &mut Rng) {
        // Most runs concentrate on a few kinds of faults, so that these meet each other.
        let kinds: Vec<u64> = match rng.below(4) {
            0 => (0..KINDS).collect(),
            _ => (0..2 + rng.below(4)).map(|_| rng.below(KINDS)).collect(),
        };
        let between = 150 + rng.below(1200);
        let at = ms(1_500 + rng.below(1_000));
        self.place_faults(rng, at, &kinds, between, None);
    }

    /// Faults of these kinds from `at` on, `between` milliseconds from one to the next on average,
    /// each no longer than `longest` milliseconds.
    fn place_faults(
        &mut self,
        rng: &mut Rng,
        mut at: Duration,
        kinds: &[u64],
        between: u64,
        longest: Option<u64>,
    ) {
        let end = BEGIN + self.length;
        let mut replicas_lost = 0;
        while at < end {
            let kind = kinds[rng.below(kinds.len() as u64) as usize];
            if let Some(mut fault) = self.draw_fault(rng, kind) {
                if let Some(longest) = longest {
                    fault.shorten(ms(rng.below(longest)));
                }
                // Without sentinels nobody replaces a replica; and a majority must never be lost.
                let costly = fault.costs_a_replica(self.synced);
                let allowed = !costly || (self.sentinels > 0 && replicas_lost == 0);
                if allowed {
                    replicas_lost += u32::from(costly);
                    self.faults.push((at, fault));
                }
            }
            at += ms(rng.below(2 * between));
        }
    }

    fn some_proc(&self, rng: &mut Rng) -> Proc {
        match rng.below(10) {
            0 if self.proxies > 0 => Proc::Proxy(rng.below(self.proxies as u64) as usize),
            1 | 2 if self.sentinels > 0 => {
                Proc::Sentinel(rng.below(self.sentinels as u64) as usize)
            }
            _ => Proc::Node(rng.below(self.nodes as u64) as usize),
        }
    }

    fn draw_fault(&self, rng: &mut Rng, kind: u64) -> Option<Fault> {
        let node = rng.below(self.nodes as u64) as usize;
        let proc = self.some_proc(rng);
        let shard = 1 + rng.below(u64::from(self.shards)) as u32;
        let short = ms(rng.below(300));
        let length = if rng.chance(30) { short } else { ms(200 + rng.below(3_000)) };
        let cut = match rng.below(3) {
            0 => Cut::Inbound,
            1 => Cut::Outbound,
            _ => Cut::Full,
        };
        Some(match kind {
            0 => Fault::Kill { proc, down: length },
            1 if self.synced || self.sentinels > 0 => Fault::PowerLossEverywhere { down: short },
            1 | 2 => Fault::PowerLoss { node, down: length },
            3 | 4 => Fault::Pause { proc, length },
            5 | 6 => Fault::Isolate { proc, cut, length },
            7 => {
                let to = self.some_proc(rng);
                (to != proc).then_some(Fault::CutPair { from: proc, to, cut, length })?
            }
            8 => Fault::Bridge { bridge: node, length },
            9 => Fault::Reset { proc },
            10 => Fault::Storm { length },
            11 => Fault::DiskStall { node, length },
            12 if length.as_millis().is_multiple_of(3) => Fault::AllDisksFull { length },
            12 => Fault::DiskFull { node, length },
            13 => Fault::SyncError { node, down: length },
            14 => Fault::lost_tail(node, rng.below(30)),
            15 => Fault::FlipCheckpoint { node, bit: rng.draw() },
            16 => {
                // Two days and less.
                let by = rng.below(345_600) as i64 - 172_800;
                if by % 3 == 0 { Fault::AllClocks { by } } else { Fault::WallClock { proc, by } }
            }
            17 => {
                let per_mille = match self.clocks {
                    Clocks::WithinMargin => 960 + rng.below(81),
                    Clocks::Wild => 100 + rng.below(2_900),
                };
                Fault::ClockRate { proc, per_mille }
            }
            18 => Fault::Checkpoint { node },
            19 => Fault::Transfer { shard, node },
            20 => Fault::WrongOrder { shard, node },
            21 => Fault::Replace { shard, node },
            22 => Fault::Stop { node, down: length },
            23 => Fault::Reopen { shard, node },
            _ => Fault::Kill { proc: Proc::Node(node), down: length },
        })
    }
}

/// Clients and replicas are at work by then.
pub(crate) const BEGIN: Duration = ms(1_500);

/// Kinds that [`Plan::draw_fault`] knows.
const KINDS: u64 = 25;
