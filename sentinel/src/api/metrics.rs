//! What Prometheus reads of a sentinel.

use holdfast_platform::clock;
use holdfast_platform::metrics::Page;
use holdfast_proto::v1;

use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::jobs::reshard::totals::Totals;
use crate::raft::group::Published;
use crate::server::instance::Instances;
use holdfast_proto::ids::InstanceId;
use std::fmt::Display;

/// Why this sentinel is not ready; ready is who has a part in a group that has a leader.
pub(crate) fn waits_for(published: &Published) -> Option<String> {
    let settled = published.leader.is_some() && published.waits_for.is_empty();
    (!settled).then(|| published.waits_for.clone())
}

pub(crate) fn render(instances: &Instances) -> String {
    let sentinel = &instances.sentinel;
    let mut page = Page::default();
    page.process();
    sentinel.orders.mtls.write_expiry(&mut page.certificate_expiry());
    let published = sentinel.group.published();
    let counters = *sentinel.counters();
    let topology = &published.topology;
    let backups: Vec<_> =
        instances.all().iter().map(|it| (it.published(), it.archivist().status().0)).collect();
    let observer = sentinel.observer();
    let view = observer.view();
    let gauges = [
        ("holdfast_sentinel_leader", "1 on the leader.", f64::from(published.leads)),
        ("holdfast_sentinel_term", "Raft term of the metadata group.", published.term as f64),
        ("holdfast_sentinel_applied_index", "Last applied entry.", published.applied_index as f64),
        ("holdfast_sentinel_metadata_version", "Version of the topology.", topology.version as f64),
        (
            "holdfast_behaviour_level",
            "Format version of the shards' logs.",
            f64::from(topology.level),
        ),
        (
            "holdfast_sentinel_proxies",
            "Proxies that are registered.",
            topology.proxies.len() as f64,
        ),
        (
            "holdfast_sentinel_last_failover_seconds",
            "From the last sign of life to the new primary.",
            counters.last_failover_ms / 1000.0,
        ),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help).is(value);
    }
    let totals = [
        ("holdfast_sentinel_failovers_total", "Unplanned failovers led.", counters.failovers),
        ("holdfast_sentinel_transfers_total", "Planned failovers led.", counters.transfers),
        ("holdfast_sentinel_opinions_sent_total", "Opinions sent.", counters.opinions_sent),
        ("holdfast_archive_gaps_total", "Gaps found in the archived log.", counters.archive_gaps),
    ];
    for (name, help, value) in totals {
        page.counter(name, help).is(value);
    }
    write_backups(&mut page, &backups);
    write_moves(&mut page, topology, &observer.move_totals());
    write_states(&mut page, view);
    write_view(&mut page, view, &Vec::from_iter(topology.filled_shards()));
    write_copies(&mut page, view, &observer.copies());
    page.finish()
}

/// Of each instance: its view, and up to when its log is archived. All but `default` have the label `cache`.
fn write_backups(page: &mut Page, instances: &[(Published, u64)]) {
    let mut write = |name, help, value: &dyn Fn(&Published, u64) -> Option<f64>| {
        let mut gauge = page.gauge(name, help);
        for (view, until_ms) in instances {
            let label: [(&str, &dyn Display); 1] = [("cache", &view.topology.own_name())];
            let labels =
                if view.topology.own_instance() == InstanceId::DEFAULT { &[][..] } else { &label };
            value(view, *until_ms).into_iter().for_each(|value| gauge.of(labels, value));
        }
    };
    let seconds = |ms: u64| Some(ms as f64 / 1e3);
    write(
        "holdfast_backup_last_success_timestamp_seconds",
        "When the last good backup began; 0: there is none.",
        &|view, _| seconds(view.metadata.backups().last_good_ms()),
    );
    write(
        "holdfast_backup_last_verified_timestamp_seconds",
        "When a backup was last verified; 0: never.",
        &|view, _| seconds(view.metadata.backups().verified_ms()),
    );
    write(
        "holdfast_backup_damaged",
        "Whether the last drill found a backup damaged.",
        &|view, _| Some(view.metadata.backups().is_damaged().into()),
    );
    write(
        "holdfast_backup_restorable_until_timestamp_seconds",
        "Up to when the archived log leads; 0: not known here, as on all but the leader.",
        &|_, until_ms| seconds(until_ms),
    );
    write(
        "holdfast_backup_restorable_from_timestamp_seconds",
        "The oldest backup within backup-keep-days; the store may have older ones. 0: none.",
        &|view, _| {
            seconds(view.metadata.backups().kept_from_ms(view.topology.settings().backup_keep_days))
        },
    );
    write("holdfast_archive_lag_seconds", "Age of the end of the archived log.", &|_, until_ms| {
        seconds(clock::wall_ms().saturating_sub(until_ms)).filter(|_| until_ms > 0)
    });
}

fn write_moves(page: &mut Page, topology: &v1::Topology, totals: &Totals) {
    use v1::MovePhase::{Committed, Copying};
    let job = topology.resharding.as_ref();
    let left: u32 =
        job.iter().flat_map(|job| &job.transfers).map(v1::SlotTransfer::slot_count).sum();
    let slots_in = |phase| {
        let open = topology.slot_move.filter(|open| open.phase() == phase);
        open.and_then(|open| open.transfer).map_or(0, |part| part.slot_count())
    };
    let rest = left.saturating_sub(slots_in(Copying));
    let paused = if job.is_some_and(|job| job.paused) { rest } else { 0 };
    let phases = [
        ("waiting", rest - paused),
        ("paused", paused),
        ("copying", slots_in(Copying)),
        ("settling", slots_in(Committed)),
    ];
    let mut moves = page.gauge("holdfast_slot_moves", "Slots that are to move.");
    for (phase, slots) in phases {
        moves.of(&[("phase", &phase)], slots);
    }
    page.counter("holdfast_slot_move_bytes_total", "Copied between shards.").is(totals.bytes);
    page.histogram(
        "holdfast_slot_move_frozen_seconds",
        "How long ownership transfers of slots took.",
    )
    .distribution(&[], &totals.freezes_within, totals.freezes, totals.frozen.as_secs_f64());
}

fn write_states(page: &mut Page, view: &ClusterView) {
    let mut states = page.gauge("holdfast_node_state", "1 for the state that a node is in.");
    for node in &view.topology.nodes {
        let state = match node.duty() {
            _ if node.heartbeat_addr.is_empty() => "removed",
            v1::NodeDuty::Restarts => "restarting",
            _ if view.verdict(node.id()) != Verdict::Up => "down",
            v1::NodeDuty::Drained if view.hosts(node.id()) => "draining",
            v1::NodeDuty::Drained => "drained",
            v1::NodeDuty::Serves if view.hosts(node.id()) => "serving",
            v1::NodeDuty::Serves => "spare",
        };
        states.of(&[("node", &node.id), ("state", &state)], 1);
    }
    let mut replicas = page.gauge("holdfast_shard_replicas", "Replicas, up to date or not.");
    for shard in &view.topology.shards {
        use v1::ReplicaRole::{Learner, Leaving, Reserve, Voter};
        for (role, kind) in
            [(Voter, "voter"), (Learner, "learner"), (Reserve, "reserve"), (Leaving, "leaving")]
        {
            let count = shard.replicas.iter().filter(|replica| replica.role() == role).count();
            replicas.of(&[("shard", &shard.id), ("kind", &kind)], count);
        }
    }
}

/// Only the leader knows how many copies are wanted.
fn write_copies(page: &mut Page, view: &ClusterView, copies: &[v1::ShardCopies]) {
    let nodes = view.topology.nodes.iter().filter(|node| !node.heartbeat_addr.is_empty());
    let spare =
        nodes.filter(|node| view.verdict(node.id()) == Verdict::Up && !view.hosts(node.id()));
    page.gauge("holdfast_spare_nodes", "Nodes that are up and have no replicas.").is(spare.count());
    let help = "Replicas that a shard should have.";
    let mut wanted = page.gauge("holdfast_shard_copies_wanted", help);
    for shard in copies {
        wanted.of(&[("shard", &shard.shard)], shard.wanted);
    }
}

fn write_view(page: &mut Page, view: &ClusterView, shards: &[&v1::ShardInfo]) {
    let help = "1 unless a majority of sentinels thinks otherwise.";
    let mut up = page.gauge("holdfast_sentinel_node_up", help);
    for (id, node) in &view.nodes {
        up.of(&[("node", &id)], u8::from(node.verdict == Verdict::Up));
    }
    let now = clock::monotonic();
    let help = "Since the node's last heartbeat.";
    let mut silent = page.gauge("holdfast_sentinel_node_silent_seconds", help);
    for (id, node) in &view.nodes {
        let seconds = now.saturating_sub(node.last_reply).as_secs_f64();
        silent.of(&[("node", &id)], seconds);
    }
    let mut copies = page.gauge("holdfast_shard_copies", "Replicas that are up to date.");
    for shard in shards {
        copies.of(&[("shard", &shard.id)], view.copies(shard));
    }
    let help = "Node id of the serving primary; 0 is none.";
    let mut primary = page.gauge("holdfast_sentinel_shard_primary", help);
    for shard in shards {
        let node = view.serving(shard.id()).map_or(0, |primary| primary.node.0);
        primary.of(&[("shard", &shard.id)], node);
    }
}
