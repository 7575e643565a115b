//! Plans with a name, and what an order for a plan comes to. [`super::dry_run::plan`] says whether it can be.
//!
//! No name is recorded: a plan is its copies and its settings, each of which may also be changed alone.

use holdfast_proto::parameters::{self, ClusterSettings};
use holdfast_proto::v1;

use super::memory;
use crate::metadata::command::{Command, SetPlan, SetSettings};
use crate::metadata::replicas::mode_name;

const GIB: u64 = 1 << 30;

/// One rung of the ladder.
#[derive(Debug, PartialEq, Eq)]
pub struct Named {
    pub name: &'static str,
    pub copies: u32,
    /// Bytes of data, or what the nodes can bear if that is less.
    pub(super) memory_max: u64,
    /// 0: all that the cluster was founded with.
    pub(super) databases: u32,
    /// 0: only those of the latest day, to come back from a disaster.
    backup_days: u64,
}

/// All of them, the smallest first.
pub const NAMED: [Named; 4] = [
    Named { name: "hobbyist", copies: 1, memory_max: GIB, databases: 5, backup_days: 0 },
    Named { name: "startup", copies: 1, memory_max: 4 * GIB, databases: 0, backup_days: 1 },
    Named { name: "business", copies: 2, memory_max: 16 * GIB, databases: 0, backup_days: 3 },
    Named { name: "premium", copies: 3, memory_max: u64::MAX, databases: 0, backup_days: 13 },
];

impl Named {
    /// The error names those that there are.
    pub fn find(name: &str) -> Result<&'static Self, String> {
        let found = NAMED.iter().find(|plan| plan.name == name);
        found.ok_or_else(|| format!("a plan is one of {}", NAMED.map(|plan| plan.name).join(", ")))
    }

    /// The one whose copies and backups a cluster has.
    pub fn of(spec: &v1::ClusterSpec) -> Option<&'static Self> {
        let days = backup_days(&ClusterSettings::of(spec))?;
        NAMED.iter().find(|plan| (plan.copies, plan.backup_days) == (spec.replicas, days))
    }

    /// An hour, and weeks and months to keep, that an operator has chosen stay where the plan allows.
    pub(super) fn backups(&self, present: &ClusterSettings) -> Vec<(&'static str, String)> {
        let usual = ClusterSettings::default();
        let mut settings = vec![("backup-keep-days", self.backup_days.max(1).to_string())];
        if backup_days(present).is_none() {
            settings.push(("backup-schedule", usual.backup_schedule.to_string()));
        }
        let more = ["backup-keep-weeks", "backup-keep-months", "backup-log-interval"];
        if self.backup_days == 0 {
            settings.extend(more.map(|name| (name, "0".to_owned())));
        } else if backup_days(present) == Some(0) {
            let usual =
                [usual.backup_keep_weeks, usual.backup_keep_months, usual.backup_log_interval];
            settings.extend(more.into_iter().zip(usual.map(|value| value.to_string())));
        } else if present.backup_log_interval == 0 {
            settings.push(("backup-log-interval", usual.backup_log_interval.to_string()));
        }
        settings
    }
}

/// Days of which scheduled backups are kept. 0: only the latest day, and no log; `None`: none are made.
pub fn backup_days(settings: &ClusterSettings) -> Option<u64> {
    settings.backup_schedule.next_due_ms(0)?;
    let more =
        [settings.backup_keep_weeks, settings.backup_keep_months, settings.backup_log_interval];
    Some(if settings.backup_keep_days == 1 && more == [0; 3] {
        0
    } else {
        settings.backup_keep_days
    })
}

/// [`backup_days`] for people.
pub fn kept_text(days: Option<u64>) -> String {
    match days {
        None => "none are scheduled".to_owned(),
        Some(0) => "only those of the latest day are kept, and no log".to_owned(),
        Some(1) => "kept for 1 day".to_owned(),
        Some(days) => format!("kept for {days} days"),
    }
}

/// A value of `maxmemory` for people; it is not rounded.
pub fn memory_text(bytes: u64) -> String {
    match bytes {
        0 => "no limit".to_owned(),
        _ if bytes.is_multiple_of(GIB) => format!("{} GiB", bytes / GIB),
        _ if bytes.is_multiple_of(1 << 20) => format!("{} MiB", bytes >> 20),
        _ => format!("{bytes} bytes"),
    }
}

/// An order with all that its name stands for. What is 0 stays as it is.
#[derive(Debug)]
pub struct Wanted {
    pub(super) named: Option<&'static Named>,
    pub(super) copies: u32,
    pub(super) memory_bytes: u64,
    pub(super) databases: u32,
    persistence: v1::PersistenceMode,
}

impl Wanted {
    /// What the order says in so many words goes before its name.
    pub fn of(topology: &v1::Topology, order: &v1::SetPlanRequest) -> Result<Self, String> {
        let named = (!order.name.is_empty()).then(|| Named::find(&order.name)).transpose()?;
        let v1::SetPlanRequest { copies, memory_bytes, databases, .. } = *order;
        let persistence = order.persistence();
        let mut wanted = Self { named, copies, memory_bytes, databases, persistence };
        let Some(plan) = named else { return Ok(wanted) };
        if ![0, plan.copies].contains(&copies) {
            return Err(format!(
                "the plan {} has {} replicas, not {copies}",
                plan.name, plan.copies
            ));
        }
        wanted.copies = plan.copies;
        if memory_bytes == 0 {
            let bearable = memory::limit_with(topology, plan.copies).unwrap_or(u64::MAX);
            let bytes = plan.memory_max.min(bearable);
            wanted.memory_bytes = if bytes == u64::MAX { 0 } else { bytes >> 20 << 20 };
        }
        if databases == 0 {
            let all = topology.spec.as_ref().map_or(0, v1::ClusterSpec::all_databases);
            wanted.databases = if plan.databases == 0 { all } else { all.min(plan.databases) };
        }
        Ok(wanted)
    }

    /// A line for each thing that it changes, with the value before and after.
    pub(super) fn changes(&self, spec: &v1::ClusterSpec) -> Vec<String> {
        let present = ClusterSettings::of(spec);
        let mut lines = Vec::new();
        let mut compare = |what: &str, old: String, new: String| {
            if old != new {
                lines.push(format!("{what}: from {old} to {new}"));
            }
        };
        if self.copies != 0 {
            compare("replicas of each shard", spec.replicas.to_string(), self.copies.to_string());
        }
        if self.memory_bytes != 0 {
            compare("maxmemory", memory_text(present.maxmemory), memory_text(self.memory_bytes));
        }
        if self.databases != 0 {
            let old = spec.databases_for_clients(&present);
            compare("databases", old.to_string(), self.databases.to_string());
        }
        if self.persistence != v1::PersistenceMode::Unspecified {
            let [old, new] = [spec.persistence(), self.persistence].map(mode_name);
            compare("persistence", old.to_owned(), new.to_owned());
        }
        let mut keeps_fewer = false;
        for (name, new) in self.named.map(|plan| plan.backups(&present)).unwrap_or_default() {
            let default = parameters::lookup(name).map_or("", |parameter| parameter.default);
            let old = spec.settings.get(name).map_or(default, String::as_str);
            keeps_fewer |= name.starts_with("backup-keep")
                && new.parse::<u64>().ok() < old.parse::<u64>().ok();
            compare(name, if old.is_empty() { "off" } else { old }.to_owned(), new);
        }
        if keeps_fewer {
            lines.push("older backups are deleted after the next one".to_owned());
        }
        lines
    }

    /// What makes it so. Each may be repeated: an order that was cut short is given again.
    pub fn commands(&self, spec: &v1::ClusterSpec) -> Vec<Command> {
        let present = ClusterSettings::of(spec);
        let mut settings = self.named.map(|plan| plan.backups(&present)).unwrap_or_default();
        if self.memory_bytes > 0 {
            settings.push(("maxmemory", self.memory_bytes.to_string()));
        }
        if ![0, spec.databases_for_clients(&present)].contains(&self.databases) {
            let limit = if self.databases == spec.all_databases() { 0 } else { self.databases };
            settings.push(("max-databases", limit.to_string()));
        }
        let set = |settings: Vec<(&str, String)>| {
            let settings = settings.into_iter().map(|(name, value)| (name.to_owned(), value));
            Command::SetSettings(SetSettings { settings: settings.collect() })
        };
        let settings = (!settings.is_empty()).then(|| set(settings));
        let plan = SetPlan { copies: self.copies, persistence: self.persistence.into() };
        [Command::SetPlan(plan)].into_iter().chain(settings).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::ClusterView;
    use crate::health::view::testing::*;
    use crate::metadata::{LogRecord, Metadata};
    use crate::schedule::dry_run;

    /// Three nodes, each of which can bear 30 GiB of data.
    fn cluster() -> ClusterView {
        let mut view = three_nodes();
        let topology = topology_mut(&mut view);
        topology.spec =
            Some(v1::ClusterSpec { shards: 1, replicas: 3, databases: 16, ..Default::default() });
        for (node, pool) in topology.nodes.iter_mut().zip(1..) {
            (node.memory_bytes, node.memory_pool) = (50 * GIB, pool);
        }
        for node in 1..=3 {
            status_mut(&mut view, node).databases_used = Some(0);
        }
        view
    }

    fn named(name: &str) -> v1::SetPlanRequest {
        v1::SetPlanRequest { name: name.to_owned(), ..Default::default() }
    }

    /// What the cluster is afterwards: its plan's name, GiB, databases.
    fn carry_out(view: &mut ClusterView, order: &v1::SetPlanRequest) -> (&'static str, u64, u32) {
        let mut metadata = Metadata::default();
        metadata.set_topology_for_test((*view.topology).clone());
        let wanted = Wanted::of(&view.topology, order).unwrap();
        for command in wanted.commands(view.topology.spec.as_ref().unwrap()) {
            metadata.apply(&LogRecord { command: Some(command), ..Default::default() }).unwrap();
        }
        *topology_mut(view) = metadata.topology().unwrap().clone();
        let spec = view.topology.spec.as_ref().unwrap();
        let settings = ClusterSettings::of(spec);
        let name = Named::of(spec).map_or("", |plan| plan.name);
        (name, settings.maxmemory / GIB, spec.databases_for_clients(&settings))
    }

    fn set(view: &mut ClusterView, name: &str, value: &str) {
        topology_mut(view).spec.as_mut().unwrap().settings.insert(name.into(), value.into());
    }

    fn settings(view: &ClusterView) -> ClusterSettings {
        ClusterSettings::of(view.topology.spec.as_ref().unwrap())
    }

    #[test]
    fn a_name_decides_copies_memory_databases_and_backups_down_and_up() {
        let mut view = cluster();
        let ladder =
            [("premium", 30, 16), ("business", 16, 16), ("startup", 4, 16), ("hobbyist", 1, 5)];
        for rung in ladder.into_iter().chain(ladder.into_iter().rev()) {
            assert_eq!(carry_out(&mut view, &named(rung.0)), rung);
        }
        let usual = ClusterSettings::default();
        let expected = ClusterSettings { maxmemory: 30 * GIB, backup_keep_days: 13, ..usual };
        assert_eq!(settings(&view), expected, "nothing of the small plans is left");
        let larger =
            v1::SetPlanRequest { memory_bytes: 2 * GIB, databases: 8, ..named("hobbyist") };
        assert_eq!(carry_out(&mut view, &larger), ("hobbyist", 2, 8));
    }

    #[test]
    fn a_plan_has_a_backup_to_come_back_from_and_keeps_an_operators_hour() {
        let mut view = cluster();
        set(&mut view, "backup-schedule", "");
        assert_eq!(carry_out(&mut view, &named("hobbyist")).0, "hobbyist");
        assert_eq!(settings(&view).backup_schedule.to_string(), "01:00 UTC");
        set(&mut view, "backup-schedule", "03:30 UTC");
        set(&mut view, "backup-keep-months", "24");
        carry_out(&mut view, &named("business"));
        assert_eq!(settings(&view).backup_schedule.to_string(), "03:30 UTC");
        assert_eq!(
            (settings(&view).backup_keep_months, settings(&view).backup_log_interval),
            (24, 60)
        );
    }

    #[test]
    fn a_preview_names_each_change_with_the_value_before_and_after() {
        let mut view = cluster();
        let changes = |view: &ClusterView, order| dry_run::plan(view, &order).steps;
        let persistence = v1::PersistenceMode::Rdb.into();
        assert_eq!(
            changes(&view, v1::SetPlanRequest { persistence, ..named("business") })[..5],
            [
                "replicas of each shard: from 3 to 2",
                "maxmemory: from no limit to 16 GiB",
                "persistence: from aof-everysec to rdb",
                "backup-keep-days: from 7 to 3",
                "older backups are deleted after the next one",
            ]
        );
        set(&mut view, "maxmemory", &GIB.to_string());
        let memory = |memory_bytes| v1::SetPlanRequest { memory_bytes, ..Default::default() };
        assert_eq!(changes(&view, memory(8 << 20)), ["maxmemory: from 1 GiB to 8 MiB"]);
        assert!(changes(&view, memory(GIB))[0].starts_with("nothing changes"));
    }

    #[test]
    fn a_plan_that_would_cost_keys_is_refused() {
        let mut view = cluster();
        let obstacles =
            |view: &ClusterView, order| dry_run::plan(view, &order).obstacles.join("; ");
        assert_eq!(obstacles(&view, named("hobbyist")), "");
        assert!(obstacles(&view, named("gold")).contains("hobbyist, startup"));
        let contrary = v1::SetPlanRequest { copies: 3, ..named("startup") };
        assert!(obstacles(&view, contrary).contains("not 3"));

        status_mut(&mut view, 1).used_memory = 2 * GIB;
        assert!(obstacles(&view, named("hobbyist")).contains("refuse writes"));
        set(&mut view, "maxmemory-policy", "allkeys-lru");
        assert!(obstacles(&view, named("hobbyist")).contains("--memory"));
        let evicting = || v1::SetPlanRequest { memory_bytes: GIB, ..named("hobbyist") };
        assert_eq!(obstacles(&view, evicting()), "");

        status_mut(&mut view, 1).databases_used = Some(6);
        assert!(obstacles(&view, evicting()).contains("keys in database 5"));
        status_mut(&mut view, 1).databases_used = None;
        assert!(obstacles(&view, evicting()).contains("does not say"));
        let databases = |databases| v1::SetPlanRequest { databases, ..Default::default() };
        assert_eq!(obstacles(&view, databases(16)), "");
        assert!(obstacles(&view, databases(17)).contains("once the upgrade is over"));
        assert!(obstacles(&view, databases(1025)).contains("at most 1024"));
    }

    #[test]
    fn memory_is_what_the_nodes_bear_once_they_have_the_copies() {
        let mut view = cluster();
        let topology = topology_mut(&mut view);
        let whole = topology.shards[0].clone();
        let alone = |id: u32| v1::ShardInfo {
            id,
            replicas: vec![whole.replicas[id as usize - 1]],
            ..whole.clone()
        };
        topology.shards = (1..=3).map(alone).collect();
        topology.spec.as_mut().unwrap().replicas = 1;
        let refuses = |view: &ClusterView, copies, memory_bytes| {
            let order = v1::SetPlanRequest { copies, memory_bytes, ..Default::default() };
            dry_run::plan(view, &order).obstacles.iter().any(|text| text.contains("can hold"))
        };
        assert!(!refuses(&view, 1, 90 * GIB) && !refuses(&view, 3, 30 * GIB));
        assert!(refuses(&view, 3, 31 * GIB));
        set(&mut view, "maxmemory", &(90 * GIB).to_string());
        assert!(refuses(&view, 3, 0), "the limit that is set would be too much");
        assert_eq!(carry_out(&mut view, &named("premium")).1, 30);
    }
}
