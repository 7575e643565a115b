//! Applies commands to the metadata. Deterministic: equal logs give equal states.

pub use super::stored::Metadata;
use bytes::Bytes;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::topology::REFOUNDING;
use holdfast_proto::{acl, internal, parameters, placement, v1};
use prost::Message;

use super::access::Access;
use super::backups::{BackupChange, Backups};
use super::command::{
    AmendFailover, ChangeUsers, Command, Found, LeaderIs, LogRecord, RecordEvent, RecordFailover,
    RegisterProxy, RetireProxy, SetSettings,
};
use super::instances::keep_secrets;
use super::limits::{
    EVENTS_MAX, MACHINES_MAX, PROXY_WORKERS_MAX, USER_LEN_MAX, USERS_MAX, check_length,
    check_names, check_spec, cut,
};
use super::outcome::{Applied, Outcome, Rejection};

const BACKUP_SCHEDULE: &str = "backup-schedule";
/// Worker ids that may have been given without any node hearing of it. One given twice would share a lane.
const WORKERS_UNHEARD_MAX: u64 = 1 << 16;

impl Metadata {
    /// The state of a snapshot.
    pub fn decode_snapshot(bytes: &[u8]) -> Result<Self, prost::DecodeError> {
        Self::decode(bytes)
    }

    pub fn encode_snapshot(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    pub fn is_founded(&self) -> bool {
        self.topology_field.is_some()
    }

    /// `None` until the cluster is founded.
    pub fn topology(&self) -> Option<&v1::Topology> {
        self.topology_field.as_ref()
    }

    pub fn version(&self) -> u64 {
        self.topology().map_or(0, |t| t.version)
    }

    /// Takes a node's topology if that is later, and says how many changes were missed at least. Shards have acted on
    /// it, and no id in it may be given again.
    pub fn adopt(&mut self, heard: v1::Topology) -> u64 {
        let is_later = self.topology().is_some_and(|own| own.rank() < heard.rank());
        if is_later { self.replace_topology(heard) } else { 0 }
    }

    /// Applies a log whose end may never have been committed, then as [`Self::adopt`]. A topology that the log passes by
    /// is of a later leader, who has overruled that end: it holds, whatever its rank.
    pub fn replay_and_adopt(&mut self, log: &[LogRecord], mut heard: Option<v1::Topology>) -> u64 {
        heard.take_if(|heard| self.topology().is_some_and(|own| own.rank() >= heard.rank()));
        let place = |topology: &v1::Topology| (topology.rank(), topology.slot_move);
        for record in log {
            // What was refused then is refused again.
            let _ = self.apply(record);
            heard.take_if(|heard| self.topology().map(place) == Some(place(heard)));
        }
        heard.map_or(0, |heard| self.replace_topology(heard))
    }

    fn replace_topology(&mut self, mut heard: v1::Topology) -> u64 {
        let Some(own) = self.topology_field.take() else { return 0 };
        let changes = heard.version % REFOUNDING;
        let missed = changes.saturating_sub(own.version % REFOUNDING).max(1);
        heard.version = heard.version.max(own.version);
        keep_secrets(&mut heard, &own);
        self.instances
            .retain(|id, _| heard.uuid_of(InstanceId(*id)) == own.uuid_of(InstanceId(*id)));
        let workers = heard.proxies.iter().flat_map(|proxy| proxy.workers.iter().copied());
        let workers = workers.chain(heard.retired_workers.iter().map(|range| range.last));
        self.last_worker_id = workers.fold(self.last_worker_id, u64::max);
        // Each change gives one id at most, also to those that have gone again.
        let proxies = heard.proxies.iter().map(|proxy| proxy.id);
        self.last_proxy_id = proxies.fold(self.last_proxy_id + missed, u64::max);
        self.last_node_id =
            heard.nodes.iter().map(|n| n.id).fold(self.last_node_id + missed, u64::max);
        self.last_raft_id = self.last_raft_id.max(heard.last_raft_id);
        self.topology_field = Some(heard);
        missed
    }

    /// The sentinels' group is founded anew: whatever its former members may still decide is outdated.
    pub fn begin_anew(&mut self) {
        if let Some(topology) = &mut self.topology_field {
            topology.version += REFOUNDING;
        }
    }

    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    /// Events with an id above `after`, oldest first, at most `limit` (0: all) of the newest.
    pub fn events_after(&self, after: u64, limit: usize) -> impl Iterator<Item = &v1::Event> {
        let from = self.events.partition_point(|e| e.id <= after);
        let count = self.events.len() - from;
        let skip = if limit == 0 { 0 } else { count.saturating_sub(limit) };
        self.events[from + skip..].iter()
    }

    /// When the cluster was founded; 0: not known.
    pub fn founded_ms(&self) -> u64 {
        self.founded_ms
    }

    /// When the last change was made, by its proposer's clock.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    pub fn last_event_id(&self) -> u64 {
        self.last_event_id
    }

    /// What the leader refuses of a change of users or passwords before it proposes that. Entries that are in a log already must
    /// be applied as they were. To be asked of the instance's [view](Self::view).
    pub fn check_users(&self, command: &Command) -> Result<(), Rejection> {
        let may_lock_out = if let Command::ChangeAccess(change) = command {
            self.access.check(change)?;
            self.topology().map_or(Ok(()), |it| super::access::check_limit(it, change))?;
            let spec = self.topology().and_then(|topology| topology.spec.as_ref());
            spec.map_or(Ok(()), |spec| super::access::check_room(spec, change))?;
            false
        } else {
            self.access.former().next().is_some()
        };
        if !may_lock_out && !command.adds_rules() {
            return Ok(());
        }
        let mut after = self.clone();
        // If it is refused, the log will say so.
        let _ = after.apply_here(command);
        let specs = [self, &after].map(|it| it.topology()?.spec.as_ref());
        let [Some(before), Some(after)] = specs else { return Ok(()) };
        if command.adds_rules() {
            super::limits::check_rules(before, after)?;
        }
        if may_lock_out { self.access.check_users(before, after) } else { Ok(()) }
    }

    /// What applying it may have to parse besides itself: a short change of a group or credential writes whole users anew.
    pub fn bytes_reread_by(&self, record: &LogRecord) -> usize {
        use v1::access_change::Step;
        // The users of other instances than `default` are few.
        let Some(Command::ChangeAccess(change)) = &record.command else { return 0 };
        let Some(spec) = self.topology().and_then(|it| it.spec.as_ref()) else { return 0 };
        let users = spec.users.values().map(String::len);
        match change.step {
            Some(Step::ChangeGroup(_) | Step::ExpireMs(_)) => users.sum(),
            _ => users.max().unwrap_or_default(),
        }
    }

    /// Applies one entry of the log. A rejected command changes nothing but the clock.
    pub fn apply(&mut self, record: &LogRecord) -> Applied {
        // The proposer's clock, also when it was set back: the order of events is that of their ids.
        self.time_ms = record.time_ms;
        let before = self.last_event_id;
        let rank = self.topology().map(v1::Topology::rank);
        let applied = self.apply_command(record);
        debug_assert!(rank <= self.topology().map(v1::Topology::rank), "nobody would follow it");
        if !record.author.is_empty() {
            let new = self.events.iter_mut().rev().take_while(|event| event.id > before);
            new.for_each(|event| event.author = cut(record.author.clone()));
        }
        applied
    }

    fn apply_command(&mut self, record: &LogRecord) -> Applied {
        let Some(command) = &record.command else { return Ok(Outcome::Unchanged) };
        match command.scoped().or_else(|| Some((self.instance_of(command)?, command))) {
            Some((instance, command)) => self.apply_within(instance, command),
            None => self.apply_here(command),
        }
    }

    /// To the topology as it is: the installation's, or [one instance's part](Self::apply_within) of it.
    pub(super) fn apply_here(&mut self, command: &Command) -> Applied {
        let applied = match command {
            Command::CreateInstance(c) => self.create_instance(c),
            Command::DeleteInstance(c) => self.delete_instance(c),
            Command::AdvanceInstance(c) => self.advance_instance(c),
            Command::OfInstance(_) => return Ok(Outcome::Unchanged),
            Command::Found(c) => return self.found(c),
            Command::LeaderIs(c) => self.leader_is(c),
            Command::RegisterNode(c) => self.register_node(c),
            Command::CreateShards(c) => self.create_shards(c),
            Command::PrimaryIs(c) => self.primary_is(c),
            Command::SetHealth(c) => self.set_health(c),
            Command::SetClock(c) => self.set_clock(c),
            Command::SetLevel(c) => self.set_level(c),
            Command::RegisterProxy(c) => self.register_proxy(c),
            Command::RetireProxy(c) => self.retire_proxy(c),
            Command::SetSettings(c) => self.set_settings(c),
            Command::ChangeUsers(c) => self.change_users(c),
            Command::ReplaceReplica(c) => self.replace_replica(c),
            Command::PromoteReplica(c) => self.promote_replica(c),
            Command::RecoverShard(c) => self.recover_shard(c),
            Command::RefoundShard(c) => self.refound_shard(c),
            Command::RemoveNode(c) => self.remove_node(c),
            Command::Recall(c) => self.recall(c),
            Command::AddReserve(c) => self.add_reserve(c),
            Command::DropReserve(c) => self.drop_reserve(c),
            Command::TakePlace(c) => self.take_place(c),
            Command::GiveUpPlace(c) => self.give_up_place(c),
            Command::ReturnPlace(c) => self.return_place(c),
            Command::ReleaseReplica(c) => self.release_replica(c),
            Command::SetDuty(c) => self.set_duty(c),
            Command::SetPlan(c) => self.set_plan(c),
            Command::GoOnAlone(c) => self.go_on_alone(c),
            Command::Reshard(c) => self.reshard(c),
            // History is not part of the topology: its version stays.
            Command::RecordFailover(c) => return self.record_failover(c),
            Command::AmendFailover(c) => return self.amend_failover(c),
            Command::RecordEvent(c) => return self.record_event(c),
            Command::Backup(c) => return self.change_backups(c),
            Command::ChangeAccess(c) => return self.change_access(c),
        };
        if !matches!(applied, Err(_) | Ok(Outcome::Unchanged)) {
            let last_raft_id = self.last_raft_id;
            let topology = self.topology_mut()?;
            topology.version += 1;
            topology.last_raft_id = last_raft_id;
        }
        applied
    }

    fn found(&mut self, command: &Found) -> Applied {
        if let Some(topology) = self.topology() {
            return if topology.cluster_id == command.cluster_id {
                Err(Rejection::AlreadyFounded)
            } else {
                Err(Rejection::AnotherCluster)
            };
        }
        let spec = command.spec.clone().unwrap_or_default();
        check_spec(&spec)?;
        let text =
            format!("cluster bootstrapped: {} shard(s), {} replica(s)", spec.shards, spec.replicas);
        self.topology_field = Some(v1::Topology {
            cluster_id: command.cluster_id.clone(),
            version: 1,
            spec: Some(spec),
            ..Default::default()
        });
        self.founded_ms = self.time_ms;
        self.backups.schedule_from(self.time_ms);
        self.event("cluster-founded", 0, 0, text);
        Ok(Outcome::Done)
    }

    fn recall(&mut self, heard: &v1::Topology) -> Applied {
        let own = self.topology_mut()?;
        if own.cluster_id != heard.cluster_id {
            return Err(Rejection::AnotherCluster);
        }
        if own.rank() >= heard.rank() {
            return Ok(Outcome::Unchanged);
        }
        let is_empty = own.shards.is_empty();
        if is_empty && !(own.nodes.is_empty() && own.proxies.is_empty()) {
            let text = "new nodes or proxies have registered since the sentinels lost their data, under ids that others \
             have: stop those, empty their data directories, and start all sentinels on empty ones again";
            return Err(Rejection::Invalid(text.to_owned()));
        }
        self.adopt(heard.clone());
        // A restore tells by the last one whether it has the right store.
        self.backups.owe();
        self.last_worker_id += WORKERS_UNHEARD_MAX;
        let others: Vec<_> = self.topology_mut()?.instances.iter().map(|it| it.id).collect();
        others.into_iter().for_each(|id| self.instances.entry(id).or_default().backups.owe());
        if !is_empty {
            // These sentinels may have given ids again: all proxies begin new sessions.
            let next_worker = self.last_worker_id + 1;
            let topology = self.topology_mut()?;
            topology.proxies.clear();
            retire_workers(topology, next_worker);
        }
        let (shards, nodes) = (heard.shards.len(), heard.nodes.len());
        let (what, users) = match is_empty {
            true => ("all sentinels had lost their data", "the bootstrap"),
            false => (
                "the sentinels' data directories were older than what the nodes know",
                "those directories",
            ),
        };
        let text = format!(
            "{what}: they are reseeded from the nodes' topology, {shards} shard(s) on {nodes} node(s). Users and passwords are \
             those of {users} again, and later backups are known only to their store{}",
            self.locked_note()
        );
        self.event("sentinels-reminded", 0, 0, text);
        Ok(Outcome::Done)
    }

    fn leader_is(&mut self, command: &LeaderIs) -> Applied {
        let topology = self.topology_mut()?;
        let known = topology.sentinel_leader;
        if known == command.sentinel && topology.sentinels == command.sentinels {
            return Ok(Outcome::Unchanged);
        }
        topology.sentinel_leader = command.sentinel;
        topology.sentinels.clone_from(&command.sentinels);
        if known != command.sentinel {
            let text = format!("sentinel {} leads", command.sentinel);
            self.event("sentinel-leader", 0, 0, text);
        }
        Ok(Outcome::Done)
    }

    fn register_proxy(&mut self, command: &RegisterProxy) -> Applied {
        let count = command.workers;
        if count > PROXY_WORKERS_MAX || (count == 0 && command.proxy == 0) {
            let text = format!("a proxy has 1 to {PROXY_WORKERS_MAX} workers, not {count}");
            return Err(Rejection::Invalid(text));
        }
        if command.has_moved {
            check_names([&command.admin_addr])?;
        }
        let passed = self.last_worker_id.max(self.worker_ids_passed());
        let first = passed.max(command.floor) + 1;
        let next_worker = first + u64::from(count);
        let workers: Vec<u64> = (first..next_worker).collect();
        let topology = self.topology_mut()?;
        let known = topology.proxies.iter_mut().find(|p| p.id == command.proxy);
        let id = if let Some(known) = known {
            if command.has_moved {
                known.admin_addr.clone_from(&command.admin_addr);
            }
            known.workers.retain(|id| command.keeps.contains(id));
            known.workers.extend(&workers);
            retire_workers(topology, next_worker);
            command.proxy
        } else {
            self.add_proxy(command, workers.clone())?
        };
        self.last_worker_id = next_worker - 1;
        if command.floor > passed {
            let text = "worker ids continue above those that a shard knows, or may know while it does not serve: were \
             the sentinels' data directories restored from snapshots, do others run on copies of them, or \
             were the clocks ahead?";
            self.event("worker-ids-skipped", 0, 0, text.to_owned());
        }
        Ok(Outcome::ProxyRegistered { id, workers })
    }

    /// Worker ids also go on with time. The count alone goes back with folders that are put back from old copies, and a
    /// worker with an earlier one's id would be given that one's replies instead of having its writes executed.
    fn worker_ids_passed(&self) -> u64 {
        worker_id_at(self.time_ms)
    }

    fn add_proxy(&mut self, command: &RegisterProxy, workers: Vec<u64>) -> Result<u64, Rejection> {
        check_names([&command.client_addr, &command.admin_addr])?;
        if self.topology_mut()?.proxies.len() >= MACHINES_MAX {
            return Err(Rejection::TooMany("proxies", MACHINES_MAX));
        }
        self.last_proxy_id += 1;
        let (id, last_seen_ms) = (self.last_proxy_id, self.time_ms);
        self.topology_mut()?.proxies.push(v1::ProxyInfo {
            id,
            client_addr: command.client_addr.clone(),
            admin_addr: command.admin_addr.clone(),
            workers,
            last_seen_ms,
            tls: command.tls,
        });
        let text = format!("proxy {id} registered: {}", command.client_addr);
        self.event("proxy-registered", 0, 0, text);
        Ok(id)
    }

    fn retire_proxy(&mut self, command: &RetireProxy) -> Applied {
        let next_worker = self.last_worker_id + 1;
        let topology = self.topology_mut()?;
        let at = topology.proxies.iter().position(|p| p.id == command.proxy);
        let proxy = topology.proxies.remove(at.ok_or(Rejection::UnknownProxy(command.proxy))?);
        retire_workers(topology, next_worker);
        let text =
            format!("proxy {} ({}) retired: {}", proxy.id, proxy.client_addr, command.reason);
        self.event("proxy-retired", 0, 0, text);
        Ok(Outcome::Done)
    }

    fn set_settings(&mut self, command: &SetSettings) -> Applied {
        let topology = self.topology_mut()?;
        let spec = topology.spec.get_or_insert_default();
        let present = |name: &str| spec.settings.get(name).cloned();
        let checked =
            parameters::check_all(&command.settings, present).map_err(Rejection::Invalid)?;
        if topology.resharding.is_some() && checked.contains_key(placement::SETTING) {
            let text = "co-location rules cannot change during a resharding: `holdfast shard watch` waits for its end";
            return Err(Rejection::Invalid(text.to_owned()));
        }
        let before = spec.clone();
        let names: Vec<String> = checked.keys().cloned().collect();
        for (name, value) in checked {
            // The password is a credential: it has its own field and stays out of the history.
            if name == parameters::REQUIREPASS {
                if let Some(rules) = spec.users.get_mut("default")
                    && let Ok(mut user) = acl::User::parse(rules)
                {
                    user.set_password(&value);
                    *rules = user.describe();
                }
                spec.password = value;
            } else {
                if name == "max-databases" {
                    let count = value.parse().ok().filter(|count| *count > spec.all_databases());
                    spec.raised_databases = count.unwrap_or(spec.raised_databases);
                }
                spec.settings.insert(name, value);
            }
        }
        if *spec == before {
            return Ok(Outcome::Unchanged);
        }
        if let Err(rejection) = check_length(spec) {
            *spec = before;
            return Err(rejection);
        }
        let schedule = |spec: &v1::ClusterSpec| spec.settings.get(BACKUP_SCHEDULE).cloned();
        if schedule(spec) != schedule(&before) {
            self.backups.schedule_from(self.time_ms);
        }
        self.event("settings", 0, 0, format!("settings changed: {}", names.join(", ")));
        Ok(Outcome::Done)
    }

    fn change_users(&mut self, command: &ChangeUsers) -> Applied {
        let topology = self.topology_mut()?;
        let spec = topology.spec.get_or_insert_default();
        // A call whose answer was lost comes again. If it were called stale, its rules would be applied to their own result.
        let is_made = |change: &v1::UserChange| spec.users.get(&change.name) == Some(&change.rules);
        if command.changes.iter().all(is_made) {
            return Ok(Outcome::Unchanged);
        }
        for change in &command.changes {
            if change.name == internal::USER {
                let text = format!("the user '{}' is the cluster's own", change.name);
                return Err(Rejection::Invalid(text));
            }
            let present = spec.users.get(&change.name).map_or("", String::as_str);
            if present != change.expected {
                return Err(Rejection::StaleUser(change.name.clone()));
            }
            // First: the work of parsing grows with the square of the length.
            if change.name.is_empty() || change.name.len() + change.rules.len() > USER_LEN_MAX {
                let text = "a user needs a name, and rules that are not too long".to_owned();
                return Err(Rejection::Invalid(text));
            }
            if let Err(error) = acl::User::parse(&change.rules) {
                let text = format!("the rules of user '{}' are wrong: {error}", change.name);
                return Err(Rejection::Invalid(text));
            }
        }
        let before = spec.users.clone();
        for change in &command.changes {
            if change.rules.is_empty() {
                spec.users.remove(&change.name);
            } else {
                spec.users.insert(change.name.clone(), change.rules.clone());
            }
        }
        if spec.users.len() > USERS_MAX {
            spec.users = before;
            return Err(Rejection::Invalid(format!("more than {USERS_MAX} users")));
        }
        if let Err(rejection) = check_length(spec) {
            spec.users = before;
            return Err(rejection);
        }
        if spec.users == before {
            return Ok(Outcome::Unchanged);
        }
        for change in &command.changes {
            super::groups::user_changed(&mut self.access.groups, &change.name, &change.rules);
        }
        // Rules hold hashes of passwords: the history names the users only.
        let names: Vec<&str> = command.changes.iter().map(|c| c.name.as_str()).collect();
        self.event("users", 0, 0, format!("users changed: {}", names.join(", ")));
        Ok(Outcome::Done)
    }

    fn record_failover(&mut self, command: &RecordFailover) -> Applied {
        let report = command.report.unwrap_or_default();
        if self.failover_mut(report.shard, report.term).is_some() {
            return Ok(Outcome::Unchanged);
        }
        let text = failover_text(&report);
        let kind = if report.planned { "planned-failover" } else { "failover" };
        let event = self.event(kind, report.shard, report.new_node, text);
        // So that amendments can find what the report's times count from.
        event.time_ms = command.last_alive_ms + report.elected_ms as u64;
        event.failover = Some(report);
        Ok(Outcome::Done)
    }

    fn amend_failover(&mut self, command: &AmendFailover) -> Applied {
        let seen = command.seen.unwrap_or_default();
        let unknown = Rejection::UnknownFailover { shard: seen.shard, term: seen.term };
        let event = self.failover_mut(seen.shard, seen.term).ok_or(unknown)?;
        let report = event.failover.as_mut().expect("failover_mut finds events with a report");
        let base = event.time_ms.saturating_sub(report.elected_ms as u64);
        let reply_ms = seen.first_reply_unix_ms.saturating_sub(base) as f64;
        // Where no request waited, the first reply only tells when a client next sent one.
        if seen.held > 0
            && seen.first_reply_unix_ms != 0
            && !(report.first_reply_ms > 0.0 && report.first_reply_ms <= reply_ms)
        {
            report.first_reply_ms = reply_ms;
        }
        report.requests_held += seen.held;
        report.requests_retried += seen.retried;
        report.requests_failed += seen.failed;
        event.text = failover_text(report);
        Ok(Outcome::Done)
    }

    fn record_event(&mut self, command: &RecordEvent) -> Applied {
        self.event(&command.kind, command.shard, command.node, command.text.clone());
        Ok(Outcome::Done)
    }

    fn change_backups(&mut self, change: &BackupChange) -> Applied {
        let shards = &self.topology_field.as_ref().ok_or(Rejection::NotFounded)?.shards;
        if let Some((kind, text)) = self.backups.apply(self.time_ms, shards, change)? {
            self.event(kind, 0, 0, text);
        }
        Ok(Outcome::Done)
    }

    fn change_access(&mut self, change: &v1::AccessChange) -> Applied {
        let Some(step) = &change.step else { return Ok(Outcome::Unchanged) };
        let topology = self.topology_field.as_mut().ok_or(Rejection::NotFounded)?;
        let (mut access, mut spec) =
            (self.access.clone(), topology.spec.clone().unwrap_or_default());
        let Some((kind, text)) = access.apply(self.time_ms, &mut spec, step)? else {
            return Ok(Outcome::Unchanged);
        };
        check_length(&spec)?;
        self.access = access;
        if topology.spec.as_ref() != Some(&spec) {
            topology.spec = Some(spec);
            topology.version += 1;
        }
        self.event(kind, 0, 0, text);
        Ok(Outcome::Done)
    }

    #[cfg(test)]
    pub(crate) fn set_topology_for_test(&mut self, topology: v1::Topology) {
        let replicas = topology.shards.iter().flat_map(|shard| &shard.replicas);
        self.last_raft_id =
            replicas.map(|replica| replica.raft_id).fold(topology.last_raft_id, u64::max);
        self.topology_field = Some(topology);
    }

    #[cfg(test)]
    pub(crate) fn set_shards_for_test(&mut self, shards: Vec<v1::ShardInfo>) {
        self.topology_field.as_mut().expect("the cluster is founded").shards = shards;
    }

    fn failover_mut(&mut self, shard: u32, term: u64) -> Option<&mut v1::Event> {
        let is_it = |e: &&mut v1::Event| {
            e.failover.as_ref().is_some_and(|f| f.shard == shard && f.term == term)
        };
        self.events.iter_mut().rev().find(is_it)
    }

    pub(super) fn event(
        &mut self,
        kind: &str,
        shard: u32,
        node: u64,
        text: String,
    ) -> &mut v1::Event {
        self.last_event_id += 1;
        if self.events.len() >= EVENTS_MAX {
            self.events.drain(..EVENTS_MAX / 4);
        }
        self.events.push(v1::Event {
            id: self.last_event_id,
            time_ms: self.time_ms,
            kind: cut(kind.to_owned()),
            shard,
            node,
            text: cut(text),
            failover: None,
            author: String::new(),
            instance: 0,
        });
        self.events.last_mut().expect("an event was pushed just now")
    }

    pub(super) fn topology_mut(&mut self) -> Result<&mut v1::Topology, Rejection> {
        self.topology_field.as_mut().ok_or(Rejection::NotFounded)
    }

    pub(super) fn shard_mut(&mut self, id: u32) -> Result<&mut v1::ShardInfo, Rejection> {
        let shards = &mut self.topology_mut()?.shards;
        shards.iter_mut().find(|s| s.id == id).ok_or(Rejection::UnknownShard(id))
    }
}

/// The worker id that time alone has reached.
pub fn worker_id_at(unix_ms: u64) -> u64 {
    const ID_MS: u64 = 16;
    /// Half of what the sources of messages have room for, whatever a clock shows.
    const ID_MAX: u64 = 1 << 39;
    (unix_ms / ID_MS).min(ID_MAX)
}

/// All that were ever given and that no proxy has: a few ranges, however many there were.
fn retire_workers(topology: &mut v1::Topology, next_worker: u64) {
    let mut living: Vec<u64> = topology.proxies.iter().flat_map(|p| &p.workers).copied().collect();
    living.sort_unstable();
    let mut first = 1;
    topology.retired_workers.clear();
    for worker in living.into_iter().chain([next_worker]) {
        if first < worker {
            topology.retired_workers.push(v1::WorkerRange { first, last: worker - 1 });
        }
        first = worker + 1;
    }
}

/// One sentence for people.
pub fn failover_text(report: &v1::FailoverReport) -> String {
    let kind = if report.planned { "planned failover" } else { "failover" };
    let mut text = format!(
        "{kind} of shard {}: node {} to node {} (term {}), detected after {:.0} ms, elected after {:.0} ms",
        report.shard,
        report.old_node,
        report.new_node,
        report.term,
        report.detected_ms,
        report.elected_ms
    );
    if report.first_reply_ms > 0.0 {
        text += &format!(", first reply after {:.0} ms", report.first_reply_ms);
    }
    let requests = report.requests_held + report.requests_retried + report.requests_failed;
    if requests > 0 {
        text += &format!(
            "; requests held {}, retried {}, failed {}",
            report.requests_held, report.requests_retried, report.requests_failed
        );
    }
    text
}
