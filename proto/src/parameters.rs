//! The parameters of CONFIG: names, values and defaults as in Redis 7.2.
//!
//! What can be set is an entry of `settings!` below and a field of [`ClusterSettings`], which is what its
//! readers use. Whatever else CONFIG GET shows is in `OTHERS`. A value is checked where a client gives it
//! (proxy), where an operator gives it (CLI) and once more when the sentinels apply it to the cluster's
//! metadata; all of them ask [`check_all`] or [`Kind::check`].

mod buffers;
mod kind;
mod rates;
mod save_points;
mod schedule;
mod value;

pub use buffers::{BufferLimit, BufferLimits};
pub use kind::{BadValue, Kind};
pub use rates::UserRates;
pub use save_points::SavePoints;
pub use schedule::Schedule;
pub use value::{
    ClientMemory, CommandProfile, DebugCommand, EvictPolicy, LogLevel, NewUsersChannels, Value,
};

use crate::command::Edition;
use crate::events::EventClasses;
use crate::networks::Networks;
use crate::placement::{self, Placement};
use crate::v1::{ClusterSpec, PersistenceMode, Topology};
use Kind::{
    BufferLimits as Limits, Choice, Events, Integer, Memory, MemoryOrPercent, Percentiles, Rules,
};
use std::collections::BTreeMap;

/// Who may change a parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Stored in the cluster's metadata; holds for all proxies and nodes.
    Cluster,
    /// As [`Scope::Cluster`], but only the operator may change it, not clients.
    Operator,
    /// Tunes how Redis does something that Holdfast does in its own way, with the same results for clients. It is stored
    /// like [`Scope::Cluster`], so that tools read back what they have set, and nothing acts on it.
    Hint,
    /// Decided elsewhere (by the configuration files, by the persistence mode, by the engine); shown only.
    Fixed,
}

/// One parameter.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    /// The older name that means the same; empty when there is none.
    pub alias: &'static str,
    pub kind: Kind,
    pub scope: Scope,
    /// As CONFIG GET shows it.
    pub default: &'static str,
}

const fn cluster(name: &'static str, kind: Kind, default: &'static str) -> Parameter {
    Parameter { name, alias: "", kind, scope: Scope::Cluster, default }
}

const fn operator(name: &'static str, kind: Kind, default: &'static str) -> Parameter {
    Parameter { name, alias: "", kind, scope: Scope::Operator, default }
}

const fn fixed(name: &'static str, default: &'static str) -> Parameter {
    Parameter { name, alias: "", kind: Kind::Text, scope: Scope::Fixed, default }
}

/// As [`fixed`], with values that have several spellings.
const fn fixed_of(name: &'static str, kind: Kind, default: &'static str) -> Parameter {
    Parameter { kind, ..fixed(name, default) }
}

const fn hint(name: &'static str, kind: Kind, default: &'static str) -> Parameter {
    Parameter { name, alias: "", kind, scope: Scope::Hint, default }
}

const fn packed_entries(name: &'static str, default: &'static str) -> Parameter {
    cluster(name, Kind::Integer(0, PACKED_ENTRIES_MAX), default)
}

const fn packed_value(name: &'static str, default: &'static str) -> Parameter {
    cluster(name, Memory(0, PACKED_VALUE_MAX), default)
}

const fn known_as(parameter: Parameter, alias: &'static str) -> Parameter {
    Parameter { alias, ..parameter }
}

macro_rules! settings {
    ($($(#[$about:meta])* $field:ident: $type:ty = $parameter:expr;)*) => {
        /// What is set for the whole cluster.
        #[derive(Clone, Debug, PartialEq)]
        pub struct ClusterSettings {
            $($(#[$about])* pub $field: $type,)*
        }

        const SETTINGS: &[Parameter] = &[$($parameter,)*];

        impl Default for ClusterSettings {
            fn default() -> Self {
                Self {
                    $($field: {
                        const PARAMETER: Parameter = $parameter;
                        Value::of(None, PARAMETER.default).expect("a test reads all defaults")
                    },)*
                }
            }
        }

        impl ClusterSettings {
            /// Takes over what the cluster's specification says. Returns the parameters whose values only a
            /// newer version understands: they stay what they were.
            #[must_use]
            pub fn take(&mut self, spec: &ClusterSpec) -> Vec<&'static str> {
                let mut unknown = Vec::new();
                $({
                    const PARAMETER: Parameter = $parameter;
                    let stored = spec.settings.get(PARAMETER.name).map(String::as_str);
                    match Value::of(stored, PARAMETER.default) {
                        Some(value) => self.$field = value,
                        None => unknown.push(PARAMETER.name),
                    }
                })*
                unknown
            }
        }
    };
}

impl ClusterSettings {
    /// What is set in a cluster. A value that only a newer build understands counts as the default; nodes and proxies say so.
    pub fn of(spec: &ClusterSpec) -> Self {
        let mut settings = Self::default();
        let _ = settings.take(spec);
        settings
    }
}

impl ClusterSettings {
    /// When replicas take checkpoints without being asked, apart from compacting their logs.
    pub fn save_points(&self, mode: PersistenceMode) -> SavePoints {
        match mode {
            PersistenceMode::None => SavePoints::default(),
            PersistenceMode::Rdb => self.rdb_save_points.union(&self.save),
            _ => self.save.clone(),
        }
    }
}

impl Topology {
    /// [`ClusterSettings::of`] its specification; the defaults before the cluster is founded.
    pub fn settings(&self) -> ClusterSettings {
        self.spec.as_ref().map(ClusterSettings::of).unwrap_or_default()
    }
}

const INT_MAX: i64 = i32::MAX as i64;
const LONG_MAX: i64 = i64::MAX;
const MIB: u64 = 1024 * 1024;
const BYTES_MAX: u64 = i64::MAX as u64;
/// Most elements of a collection that is stored as one packed sequence, whatever `…-max-listpack-entries` says:
/// each look-up goes through all of them.
pub const PACKED_ENTRIES_MAX: i64 = 1024;
/// Likewise the longest element, bytes.
const PACKED_VALUE_MAX: u64 = 4096;
/// Of one instance.
pub const DATABASES_MAX: u32 = 1024;

settings! {
    /// Channels of users that are made without a word about them.
    acl_pubsub_default: NewUsersChannels =
        cluster("acl-pubsub-default", Choice(NewUsersChannels::NAMES), "resetchannels");
    /// Entries of ACL LOG.
    acllog_max_len: usize = cluster("acllog-max-len", Integer(0, LONG_MAX), "128");
    /// How many keys are looked at for due ones, from 1 to 10 times 200,000 a second.
    active_expire_effort: usize = cluster("active-expire-effort", Integer(1, 10), "1");
    /// Where clients may come from; empty: everywhere.
    allow_list: Networks = operator("allow-list", Kind::Networks, "");
    /// Days of which the scheduled backups are kept.
    backup_keep_days: u64 = operator("backup-keep-days", Integer(1, 3650), "7");
    /// Months of which the first one is kept.
    backup_keep_months: u64 = operator("backup-keep-months", Integer(0, 1200), "3");
    /// Weeks of which the first one is kept.
    backup_keep_weeks: u64 = operator("backup-keep-weeks", Integer(0, 520), "4");
    /// Seconds after which the log is archived again; 0: it is not.
    backup_log_interval: u64 = operator("backup-log-interval", Integer(0, 3600), "60");
    /// When backups are made without being asked for.
    backup_schedule: Schedule = operator("backup-schedule", Kind::Daily, "01:00 UTC");
    /// What clients may leave unread before they are cut off.
    client_output_buffer_limit: BufferLimits = cluster(
        "client-output-buffer-limit",
        Limits,
        "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60",
    );
    /// The longest request, bytes.
    client_query_buffer_limit: usize =
        cluster("client-query-buffer-limit", Memory(MIB, BYTES_MAX), "1073741824");
    /// Which keys share a slot.
    colocation_rules: Placement = operator(placement::SETTING, Rules, "");
    /// What clients take the cluster for. A new cluster is given [`Edition::OF_NEW_CLUSTERS`].
    compatibility: Edition = operator("compatibility", Choice(Edition::NAMES), "7.2");
    /// Which commands clients are refused.
    command_profile: CommandProfile =
        operator("command-profile", Choice(CommandProfile::NAMES), "open");
    /// Who may use DEBUG.
    enable_debug_command: DebugCommand =
        operator("enable-debug-command", Choice(DebugCommand::NAMES), "no");
    /// Beyond these a hash is no packed sequence any more; the others likewise.
    hash_max_listpack_entries: usize =
        known_as(packed_entries("hash-max-listpack-entries", "512"), "hash-max-ziplist-entries");
    hash_max_listpack_value: usize =
        known_as(packed_value("hash-max-listpack-value", "64"), "hash-max-ziplist-value");
    hll_sparse_max_bytes: usize = cluster("hll-sparse-max-bytes", Memory(0, 16_000), "3000");
    /// From how many milliseconds on the latency monitor notes a command; 0: none.
    latency_monitor_threshold: u64 =
        cluster("latency-monitor-threshold", Integer(0, LONG_MAX), "0");
    /// Whether primaries count time and traffic by slot, for `CLUSTER SLOT-STATS`.
    cluster_slot_stats_enabled: bool = cluster("cluster-slot-stats-enabled", Kind::Bool, "no");
    /// Whether INFO shows how long commands take.
    latency_tracking: bool = cluster("latency-tracking", Kind::Bool, "yes");
    latency_tracking_info_percentiles: Vec<f64> =
        cluster("latency-tracking-info-percentiles", Percentiles, "50 99 99.9");
    /// Minutes without use that take one off a key's counter; 0: never.
    lfu_decay_time: u32 = cluster("lfu-decay-time", Integer(0, INT_MAX), "1");
    /// How many uses it takes to count further.
    lfu_log_factor: u32 = cluster("lfu-log-factor", Integer(0, INT_MAX), "10");
    /// Elements of a list's node; -1 to -5: 4 to 64 KiB.
    list_max_listpack_size: i64 = known_as(
        cluster("list-max-listpack-size", Integer(-INT_MAX - 1, INT_MAX), "-2"),
        "list-max-ziplist-size",
    );
    /// Whether primaries serve reads on a lease, which assumes that their clocks run during every pause. If not, each read waits for a ReadIndex round.
    lease_reads: bool = operator("lease-reads", Kind::Bool, "yes");
    /// What nodes and proxies log; `notice`: what their configuration files say.
    loglevel: LogLevel = cluster("loglevel", Choice(LogLevel::NAMES), "notice");
    /// Databases that clients may use; 0: all. If it is set to more than there are, they are added for good.
    max_databases: u32 = operator("max-databases", Integer(0, DATABASES_MAX as i64), "0");
    /// Clients of each proxy; if it is not set, by its configuration file.
    maxclients: Option<usize> = cluster("maxclients", Integer(1, u32::MAX as i64), "10000");
    /// Bytes of all shards' data; 0: no limit.
    maxmemory: u64 = cluster("maxmemory", Memory(0, BYTES_MAX), "0");
    /// What the clients of one proxy may hold together before those that hold most are cut off.
    maxmemory_clients: ClientMemory = cluster("maxmemory-clients", MemoryOrPercent, "0");
    maxmemory_policy: EvictPolicy =
        cluster("maxmemory-policy", Choice(EvictPolicy::NAMES), "noeviction");
    /// Keys looked at for each that is chosen.
    maxmemory_samples: u32 = cluster("maxmemory-samples", Integer(1, 64), "5");
    /// Seconds for which a replica may be behind and still count for the next one.
    min_replicas_max_lag: u32 =
        known_as(cluster("min-replicas-max-lag", Integer(0, INT_MAX), "10"), "min-slaves-max-lag");
    /// Replicas, the primary not counted, without which commands that write are refused.
    min_replicas_to_write: usize =
        known_as(cluster("min-replicas-to-write", Integer(0, INT_MAX), "0"), "min-slaves-to-write");
    notify_keyspace_events: EventClasses = cluster("notify-keyspace-events", Events, "");
    /// The longest argument, bytes.
    proto_max_bulk_len: usize = cluster("proto-max-bulk-len", Memory(MIB, BYTES_MAX), "536870912");
    /// When the persistence mode `rdb` takes checkpoints.
    rdb_save_points: SavePoints = operator("rdb-save-points", Kind::SavePoints, "900 1 300 10 60 10000");
    /// Bytes per second at which an automatic rebalance moves slots; 0: there is none.
    rebalance_rate: u64 = operator("rebalance-rate", Memory(0, BYTES_MAX), "20971520");
    /// The hour (UTC) from which on an automatic rebalance may begin.
    rebalance_from_hour: u64 = operator("rebalance-from-hour", Integer(0, 23), "0");
    /// For how many hours from then on.
    rebalance_hours: u64 = operator("rebalance-hours", Integer(0, 24), "24");
    /// Seconds without a node after which other nodes begin to copy what it had.
    replace_copy_after: u64 = operator("replace-copy-after", Integer(1, INT_MAX), "30");
    /// Seconds without a node after which those copies take the places of its own.
    replace_vote_after: u64 = operator("replace-vote-after", Integer(1, INT_MAX), "120");
    /// When checkpoints are taken besides: clients can add to `rdb-save-points`, but not take from them.
    save: SavePoints = cluster("save", Kind::SavePoints, "");
    /// Bytes that a script may hold; 0: by the smallest node.
    script_memory_max: usize = operator("script-memory-max", Memory(0, 128 * MIB), "0");
    /// Seconds after which a script is stopped, and its writes are dropped; 0: never.
    script_time_max: u32 = operator("script-time-max", Integer(0, 86_400), "300");
    /// Whether clients may run scripts.
    scripting: bool = operator("scripting", Kind::Bool, "yes");
    /// The services that `SENTINEL MASTERS` lists; each is this cluster.
    sentinel_names: Vec<String> = operator("sentinel-names", Kind::Names, "mymaster");
    /// Proxies that have a TLS port take no clients on their plain one.
    force_tls: bool = operator("force-tls", Kind::Bool, "no");
    /// Commands a second that each proxy takes from all its clients; 0: any number.
    rate_limit: u64 = operator("rate-limit", Integer(0, rates::RATE_MAX as i64), "0");
    /// The same for single users.
    user_rate_limits: UserRates = operator("user-rate-limits", Kind::UserRates, "");
    set_max_intset_entries: usize = packed_entries("set-max-intset-entries", "512");
    set_max_listpack_entries: usize = packed_entries("set-max-listpack-entries", "128");
    set_max_listpack_value: usize = packed_value("set-max-listpack-value", "64");
    /// From how many microseconds on a command is slow; negative: none is.
    slowlog_log_slower_than: i64 =
        cluster("slowlog-log-slower-than", Integer(-1, LONG_MAX), "10000");
    slowlog_max_len: usize = cluster("slowlog-max-len", Integer(0, LONG_MAX), "128");
    stream_node_max_bytes: usize = cluster("stream-node-max-bytes", Memory(0, BYTES_MAX), "4096");
    stream_node_max_entries: usize =
        cluster("stream-node-max-entries", Integer(0, LONG_MAX), "100");

    /// Idle seconds before the first probe on a client's connection; 0: none.
    tcp_keepalive: u64 = cluster("tcp-keepalive", Integer(0, INT_MAX), "60");
    /// Seconds after which an idle client is disconnected; 0: never. If it is not set, the profile decides.
    timeout: Option<u64> = cluster("timeout", Integer(0, INT_MAX), "0");
    /// Keys that a replica remembers for client tracking; 0: no limit.
    tracking_table_max_keys: usize =
        cluster("tracking-table-max-keys", Integer(0, LONG_MAX), "1000000");
    zset_max_listpack_entries: usize =
        known_as(packed_entries("zset-max-listpack-entries", "128"), "zset-max-ziplist-entries");
    zset_max_listpack_value: usize =
        known_as(packed_value("zset-max-listpack-value", "64"), "zset-max-ziplist-value");
}

impl ClusterSpec {
    /// How many of the databases clients may use.
    pub fn databases_for_clients(&self, settings: &ClusterSettings) -> u32 {
        match settings.max_databases {
            0 => self.all_databases(),
            limit => limit.min(self.all_databases()),
        }
    }

    /// How many may have keys, with those that are withheld from clients.
    pub fn all_databases(&self) -> u32 {
        self.databases.max(self.raised_databases)
    }
}

/// The user's password; never stored among the settings.
pub const REQUIREPASS: &str = "requirepass";

/// What is shown besides.
const OTHERS: &[Parameter] = &[
    cluster(REQUIREPASS, Kind::Text, ""),
    fixed("aclfile", ""),
    hint("activedefrag", Kind::Bool, "no"),
    hint("activerehashing", Kind::Bool, "yes"),
    fixed_of("always-show-logo", Kind::Bool, "no"),
    hint("aof-load-truncated", Kind::Bool, "yes"),
    hint("aof-rewrite-incremental-fsync", Kind::Bool, "yes"),
    hint("aof-use-rdb-preamble", Kind::Bool, "yes"),
    fixed("appendfilename", "appendonly.aof"),
    fixed_of("appendfsync", Choice(&["everysec", "always", "no"]), "everysec"),
    fixed_of("appendonly", Kind::Bool, "yes"),
    hint("auto-aof-rewrite-min-size", Memory(0, BYTES_MAX), "67108864"),
    hint("auto-aof-rewrite-percentage", Integer(0, INT_MAX), "100"),
    fixed("bind", "* -::*"),
    // A script has a budget of instructions; nobody is refused meanwhile.
    known_as(fixed("busy-reply-threshold", "5000"), "lua-time-limit"),
    fixed_of("cluster-enabled", Kind::Bool, "no"),
    fixed_of("daemonize", Kind::Bool, "no"),
    fixed("databases", "16"),
    fixed("dbfilename", "dump.rdb"),
    fixed("dir", "/"),
    hint("dynamic-hz", Kind::Bool, "yes"),
    hint("hz", Integer(0, INT_MAX), "10"),
    fixed("io-threads", "1"),
    hint("lazyfree-lazy-eviction", Kind::Bool, "no"),
    hint("lazyfree-lazy-expire", Kind::Bool, "no"),
    hint("lazyfree-lazy-server-del", Kind::Bool, "no"),
    hint("lazyfree-lazy-user-del", Kind::Bool, "no"),
    hint("lazyfree-lazy-user-flush", Kind::Bool, "no"),
    hint("list-compress-depth", Integer(0, INT_MAX), "0"),
    fixed("logfile", ""),
    hint("maxmemory-eviction-tenacity", Integer(0, 100), "10"),
    hint("no-appendfsync-on-rewrite", Kind::Bool, "no"),
    fixed("port", "0"),
    fixed_of("protected-mode", Kind::Bool, "no"),
    hint("rdb-save-incremental-fsync", Kind::Bool, "yes"),
    hint("rdbchecksum", Kind::Bool, "yes"),
    hint("rdbcompression", Kind::Bool, "yes"),
    known_as(fixed_of("replica-read-only", Kind::Bool, "yes"), "slave-read-only"),
    fixed("replicaof", ""),
    hint("repl-backlog-size", Memory(1, BYTES_MAX), "1048576"),
    hint("repl-backlog-ttl", Integer(0, INT_MAX), "3600"),
    hint("repl-diskless-sync", Kind::Bool, "yes"),
    hint("repl-diskless-sync-delay", Integer(0, INT_MAX), "5"),
    hint("repl-timeout", Integer(1, INT_MAX), "60"),
    known_as(hint("replica-lazy-flush", Kind::Bool, "no"), "slave-lazy-flush"),
    hint("stop-writes-on-bgsave-error", Kind::Bool, "yes"),
    fixed("tls-port", "0"),
    fixed("unixsocket", ""),
];

/// What can be set and has a field in [`ClusterSettings`] of the same name.
pub fn settings() -> impl Iterator<Item = &'static Parameter> {
    SETTINGS.iter()
}

/// All parameters.
pub fn all() -> impl Iterator<Item = &'static Parameter> {
    SETTINGS.iter().chain(OTHERS)
}

/// The parameter of a name or alias, in any case.
pub fn lookup(name: &str) -> Option<&'static Parameter> {
    all().find(|parameter| {
        parameter.name.eq_ignore_ascii_case(name)
            || (!parameter.alias.is_empty() && parameter.alias.eq_ignore_ascii_case(name))
    })
}

/// Checks what is to be stored, for the sentinels: names and values together. Returns the canonical
/// values by canonical name.
pub fn check_all<'a>(
    changes: impl IntoIterator<Item = (&'a String, &'a String)>,
    current: impl Fn(&str) -> Option<String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut checked = BTreeMap::new();
    for (name, value) in changes {
        let parameter = lookup(name).ok_or_else(|| format!("there is no parameter '{name}'"))?;
        if parameter.scope == Scope::Fixed {
            return Err(format!("'{name}' is not a setting of the cluster"));
        }
        let present = current(parameter.name).unwrap_or_else(|| parameter.default.to_owned());
        let value = parameter.kind.check(value, &present).map_err(|e| format!("'{name}': {e}"))?;
        checked.insert(parameter.name.to_owned(), value);
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(name: &str, value: &str) -> Result<String, String> {
        let parameter = lookup(name).unwrap();
        parameter.kind.check(value, parameter.default).map_err(|error| error.to_string())
    }

    #[test]
    fn names_are_unique_and_defaults_are_their_own_canonical_form() {
        let mut names: Vec<&str> =
            all().flat_map(|p| [p.name, p.alias]).filter(|name| !name.is_empty()).collect();
        names.sort_unstable();
        let count = names.len();
        names.dedup();
        assert_eq!(names.len(), count);
        for parameter in all() {
            assert_eq!(set(parameter.name, parameter.default).as_deref(), Ok(parameter.default));
        }
    }

    #[test]
    fn values_are_made_canonical() {
        assert_eq!(set("maxmemory", "2gb").unwrap(), "2147483648");
        assert_eq!(set("maxmemory", "3k").unwrap(), "3000");
        assert_eq!(set("latency-tracking", "YES").unwrap(), "yes");
        assert_eq!(set("maxmemory-policy", "ALLKEYS-LRU").unwrap(), "allkeys-lru");
        assert_eq!(set("notify-keyspace-events", "KEA").unwrap(), "AKE");
        assert_eq!(set("notify-keyspace-events", "xKg").unwrap(), "gxK");
        assert_eq!(
            set("client-output-buffer-limit", "pubsub 1mb 2 3").unwrap(),
            "normal 0 0 0 slave 268435456 67108864 60 pubsub 1048576 2 3"
        );
    }

    #[test]
    fn readers_get_what_is_stored_or_the_default_or_what_it_was() {
        let mut settings = ClusterSettings::default();
        assert_eq!((settings.timeout, settings.maxclients), (None, None));
        let mut spec = ClusterSpec::default();
        let stored = [("timeout", "30"), ("maxclients", "7"), ("compatibility", "valkey")];
        spec.settings.extend(stored.map(|(name, value)| (name.to_owned(), value.to_owned())));
        assert_eq!(settings.take(&spec), [""; 0]);
        assert_eq!((settings.timeout, settings.maxclients), (Some(30), Some(7)));
        spec.settings.insert("compatibility".to_owned(), "99".to_owned());
        spec.settings.remove("timeout");
        assert_eq!(settings.take(&spec), ["compatibility"]);
        assert_eq!((settings.timeout, settings.compatibility), (None, Edition::Valkey));
    }

    #[test]
    fn several_settings_are_taken_together_or_not_at_all() {
        let changes = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
        };
        let none = |_: &str| None;
        let good = changes(&[("HASH-max-ziplist-entries", "7"), ("TIMEOUT", "3")]);
        let stored = check_all(&good, none).unwrap();
        assert_eq!(stored.get("hash-max-listpack-entries").unwrap(), "7");
        assert_eq!(stored.get("timeout").unwrap(), "3");
        assert!(check_all(&changes(&[("timeout", "-1")]), none).unwrap_err().contains("between"));
        assert!(check_all(&changes(&[("dir", "/x")]), none).is_err());
        assert!(check_all(&changes(&[("nonsense", "1")]), none).is_err());
    }
}
