//! Instances: the caches of one installation, each with its own shards, settings, users and backups.
//!
//! The topology of an installation has the shards of all. Whatever is about one keyspace works on that instance's *view*
//! instead: a topology in which it is the only one. The instance `default` is what an installation has from its start.

use crate::ids::{InstanceId, ShardId};
use crate::v1;
use std::mem::swap;
use std::str::FromStr;

/// The name of [`InstanceId::DEFAULT`].
pub const DEFAULT_NAME: &str = "default";
/// Beside `default`.
pub const INSTANCES_MAX: usize = 256;
/// A name is one label of a host name, and leaves room for a user's.
pub const NAME_LEN_MAX: usize = 32;

impl InstanceId {
    pub const DEFAULT: Self = Self(0);
}

/// Whether a new instance may have this name. The error is for people.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_allowed = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '-';
    let is_valid = name.len() <= NAME_LEN_MAX
        && name.starts_with(|it: char| it.is_ascii_lowercase())
        && !name.ends_with('-')
        && name.chars().all(is_allowed);
    is_valid.then_some(()).ok_or_else(|| {
        format!(
            "an instance's name has up to {NAME_LEN_MAX} lower-case letters, digits and hyphens, begins with a letter and \
             does not end with a hyphen, such as shop-test"
        )
    })
}

/// The name by which a client logs in as a user of an instance, such as `shop.default`.
pub fn login(instance: &str, user: &str) -> String {
    if instance == DEFAULT_NAME { user.to_owned() } else { format!("{instance}.{user}") }
}

impl v1::Instance {
    /// Whether clients may use it: it is neither being filled nor deleted.
    pub fn is_published(&self) -> bool {
        self.restore.is_none() && self.deleting_from == 0
    }
}

/// `SHARD:INDEX:RECORD`.
impl FromStr for v1::LogPosition {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("'{text}' is no entry like 2:10433:0; `backup log` shows them");
        let numbers: Result<Vec<u64>, _> = text.split(':').map(str::parse).collect();
        let Ok([shard, index, record]) = numbers.as_deref() else { return Err(wrong()) };
        let small = |number: u64| u32::try_from(number).map_err(|_| wrong());
        Ok(Self { shard: small(*shard)?, index: *index, record: small(*record)? })
    }
}

/// `HOST:PORT` with another port.
pub fn with_port(addr: &str, port: u32) -> String {
    format!("{}:{port}", addr.rsplit_once(':').map_or(addr, |(host, _)| host))
}

/// How a command about the instance of this name begins.
pub fn command(name: &str) -> String {
    match name {
        DEFAULT_NAME => "holdfast".to_owned(),
        name => format!("holdfast --instance {name}"),
    }
}

impl v1::Topology {
    /// Any but `default`, which has no entry.
    pub fn instance(&self, id: InstanceId) -> Option<&v1::Instance> {
        Some(&self.instances[self.instances.binary_search_by_key(&id.0, |it| it.id).ok()?])
    }

    /// `default` too.
    pub fn instance_named(&self, name: &str) -> Option<InstanceId> {
        let other = || self.instances.iter().find(|it| it.name == name).map(v1::Instance::id);
        if name == DEFAULT_NAME { Some(InstanceId::DEFAULT) } else { other() }
    }

    /// `default` too.
    pub fn name_of(&self, id: InstanceId) -> Option<&str> {
        if id == InstanceId::DEFAULT { Some(DEFAULT_NAME) } else { Some(&self.instance(id)?.name) }
    }

    /// Of an installation: all, `default` first.
    pub fn instance_ids(&self) -> impl Iterator<Item = InstanceId> {
        std::iter::once(InstanceId::DEFAULT).chain(self.instances.iter().map(v1::Instance::id))
    }

    /// Of an installation: those that clients may use, `default` first.
    pub fn published_ids(&self) -> impl Iterator<Item = InstanceId> {
        self.instance_ids().filter(|id| self.instance(*id).is_none_or(v1::Instance::is_published))
    }

    /// How an instance is being filled, if it is.
    pub fn restore_of(&self, id: InstanceId) -> Option<&v1::Restore> {
        self.instance(id)?.restore.as_ref()
    }

    /// Without those that are still being filled, and so are not expected to serve.
    pub fn filled_shards(&self) -> impl Iterator<Item = &v1::ShardInfo> {
        self.shards.iter().filter(|shard| self.restore_of(shard.instance()).is_none())
    }

    /// Whose `spec` it has: the instance of a view, and `default` for an installation.
    pub fn own_instance(&self) -> InstanceId {
        self.spec.as_ref().map_or(InstanceId::DEFAULT, v1::ClusterSpec::instance)
    }

    /// The name of [`Self::own_instance`].
    pub fn own_name(&self) -> &str {
        self.instance(self.own_instance()).map_or(DEFAULT_NAME, |it| &it.name)
    }

    /// What an instance's backups are stored under.
    pub fn uuid_of(&self, id: InstanceId) -> Option<&[u8]> {
        match id {
            InstanceId::DEFAULT => Some(&self.cluster_id),
            id => Some(&self.instance(id)?.uuid),
        }
    }

    /// Works on an installation and on that instance's view.
    pub fn spec_of(&self, id: InstanceId) -> Option<&v1::ClusterSpec> {
        if id == self.own_instance() {
            self.spec.as_ref()
        } else {
            self.instance(id)?.spec.as_ref()
        }
    }

    /// That of the shard's instance.
    pub fn spec_of_shard(&self, shard: ShardId) -> Option<&v1::ClusterSpec> {
        self.spec_of(self.shard(shard)?.instance())
    }

    /// An instance's view of this installation; `None` if there is no such instance.
    pub fn view(&self, id: InstanceId) -> Option<Self> {
        let is_resharded = self.resharding.as_ref().is_some_and(|it| it.instance == id.0);
        let mut view = Self {
            cluster_id: self.cluster_id.clone(),
            spec: (id == InstanceId::DEFAULT).then(|| self.spec.clone()).flatten(),
            nodes: self.nodes_beside(id),
            shards: self.shards.iter().filter(|shard| shard.instance() == id).cloned().collect(),
            sentinels: self.sentinels.clone(),
            proxies: self.proxies.clone(),
            retired_workers: self.retired_workers.clone(),
            resharding: self.resharding.as_ref().filter(|_| is_resharded).cloned(),
            slot_move: self.slot_move.filter(|_| is_resharded),
            instances: Vec::new(),
            deleted_names: Vec::new(),
            ..*self
        };
        if id != InstanceId::DEFAULT {
            let mut own = self.instance(id)?.clone();
            view.swap_own(&mut own);
            for proxy in view.proxies.iter_mut().filter(|_| own.port > 0) {
                proxy.client_addr = with_port(&proxy.client_addr, own.port);
            }
            view.instances.push(own);
        }
        Some(view)
    }

    /// An installation has one resharding at a time. The error is for people.
    pub fn check_no_other_resharding(&self, id: InstanceId) -> Result<(), String> {
        let Some(other) = self.resharding.as_ref().filter(|it| it.instance != id.0) else {
            return Ok(());
        };
        let name = self.instance(InstanceId(other.instance)).map_or(DEFAULT_NAME, |it| &it.name);
        Err(format!(
            "the instance {name} is being resharded: wait with `holdfast --instance {name} shard watch`"
        ))
    }

    /// What one replica of the instance may hold; 0: there is no limit.
    pub fn replica_bytes_max(&self, id: InstanceId) -> u64 {
        let Some(spec) = self.spec_of(id) else { return 0 };
        let maxmemory = spec.settings.get("maxmemory").and_then(|bytes| bytes.parse().ok());
        maxmemory.unwrap_or(0) / u64::from(spec.memory_divisor())
    }

    /// The nodes, with what all instances but this one have reserved on them.
    fn nodes_beside(&self, id: InstanceId) -> Vec<v1::NodeInfo> {
        let mut nodes = self.nodes.clone();
        for shard in self.shards.iter().filter(|shard| shard.instance() != id) {
            let bytes = self.replica_bytes_max(shard.instance());
            for node in
                nodes.iter_mut().filter(|node| shard.replicas.iter().any(|it| it.node == node.id))
            {
                node.reserved_bytes = node.reserved_bytes.saturating_add(bytes);
            }
        }
        nodes
    }

    /// Exchanges what is `default`'s in this topology with an instance's, but for the shards.
    pub fn swap_own(&mut self, instance: &mut v1::Instance) {
        swap(&mut self.spec, &mut instance.spec);
        swap(&mut self.resharded_ms, &mut instance.resharded_ms);
        swap(&mut self.last_reshard_nonce, &mut instance.last_reshard_nonce);
        swap(&mut self.rules_epoch, &mut instance.rules_epoch);
    }

    /// Those of all instances.
    pub fn specs_mut(&mut self) -> impl Iterator<Item = &mut v1::ClusterSpec> {
        self.spec.iter_mut().chain(self.instances.iter_mut().filter_map(|it| it.spec.as_mut()))
    }
}

impl v1::StatusReply {
    /// An instance's part of an installation's status.
    pub fn view(&self, id: InstanceId) -> Option<Self> {
        let whole = self.topology.as_ref()?;
        let topology = whole.view(id)?;
        // A replica of a shard that has just been removed stays with `default`.
        let is_own = |shard| whole.shard(ShardId(shard)).map_or(0, |it| it.instance) == id.0;
        let of_node = |node: &v1::NodeStatus| v1::NodeStatus {
            replicas: node.replicas.iter().filter(|it| is_own(it.shard)).cloned().collect(),
            missed_by: node.missed_by.clone(),
            persistence: *node.other_persistence.get(&id.0).unwrap_or(&node.persistence),
            other_persistence: Default::default(),
            loads: node.loads.iter().filter(|it| is_own(it.shard)).cloned().collect(),
            ..*node
        };
        let is_default = id == InstanceId::DEFAULT;
        let is_resharded = whole.resharding.as_ref().map_or(is_default, |it| it.instance == id.0);
        Some(Self {
            nodes: self.nodes.iter().map(of_node).collect(),
            sentinels: self.sentinels.clone(),
            sentinel_leader: self.sentinel_leader,
            proxies: self.proxies.clone(),
            backups: if is_default {
                self.backups.clone()
            } else {
                self.instance_backups.get(&id.0).cloned()
            },
            copies: self.copies.iter().filter(|it| is_own(it.shard)).cloned().collect(),
            certificates: self.certificates.clone(),
            resharding: self.resharding.clone().filter(|_| is_resharded),
            traffic: self.traffic.clone().filter(|_| is_default),
            instance_backups: Default::default(),
            deleted: Vec::new(),
            topology: Some(topology),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn installation() -> v1::Topology {
        let spec = |instance, password: &str| {
            Some(v1::ClusterSpec { instance, password: password.to_owned(), ..Default::default() })
        };
        let instance = |id, name: &str| v1::Instance {
            id,
            name: name.to_owned(),
            spec: spec(id, name),
            rules_epoch: id.into(),
            ..Default::default()
        };
        let shard = |(id, instance)| v1::ShardInfo { id, instance, ..Default::default() };
        v1::Topology {
            spec: spec(0, "first"),
            instances: vec![instance(1, "shop"), instance(3, "blog")],
            shards: [(1, 0), (2, 1), (3, 3), (4, 1)].map(shard).into(),
            resharding: Some(v1::Resharding { instance: 3, ..Default::default() }),
            slot_move: Some(v1::SlotMove::default()),
            rules_epoch: 9,
            ..Default::default()
        }
    }

    #[test]
    fn a_view_has_nothing_of_another_instance() {
        let seen = |id| {
            let view = installation().view(InstanceId(id)).unwrap();
            let text = format!("{view:?}");
            let secrets = ["first", "shop", "blog"].into_iter().filter(|it| text.contains(it));
            let shards: Vec<_> = view.shards.iter().map(|shard| shard.id).collect();
            let moves = (view.resharding.is_some(), view.slot_move.is_some());
            (
                view.own_name().to_owned(),
                secrets.collect::<String>(),
                shards,
                view.rules_epoch,
                moves,
            )
        };
        assert_eq!(seen(0), ("default".into(), "first".into(), vec![1], 9, (false, false)));
        assert_eq!(seen(1), ("shop".into(), "shop".into(), vec![2, 4], 1, (false, false)));
        assert_eq!(seen(3), ("blog".into(), "blog".into(), vec![3], 3, (true, true)));
        assert_eq!(installation().view(InstanceId(2)), None);
    }

    #[test]
    fn the_view_of_an_only_instance_is_the_installation() {
        let only = installation().view(InstanceId::DEFAULT).unwrap();
        assert_eq!(only.view(InstanceId::DEFAULT).unwrap(), only);
    }

    #[test]
    fn a_shard_has_the_settings_of_its_instance_in_the_installation_and_in_the_view() {
        for topology in [installation(), installation().view(InstanceId(1)).unwrap()] {
            assert_eq!(topology.spec_of_shard(ShardId(4)).unwrap().password, "shop");
        }
        assert_eq!(installation().spec_of_shard(ShardId(1)).unwrap().password, "first");
    }

    #[test]
    fn a_name_is_a_label_of_a_host_name() {
        for name in ["shop", "shop-test", "a1", &"a".repeat(32)] {
            assert_eq!(check_name(name), Ok(()));
        }
        for name in ["", "Shop", "shop.test", "1a", "shop-", "shop ", "*", "süd", &"a".repeat(33)]
        {
            assert!(check_name(name).is_err(), "{name}");
        }
    }
}
