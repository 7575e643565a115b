//! Where a new instance goes, and how instances share the nodes' memory.
//!
//! An instance reserves its `maxmemory`, and together they may reserve what `default` gets when it is alone
//! ([`memory`]). So one that is full takes nothing from the others.

use super::memory;
use super::model::Model;
use super::placement::{Site, place_beside};
use super::plans::{Named, memory_text};
use crate::health::verdict::Verdict;
use crate::health::view::ClusterView;
use crate::metadata::command::{CreateInstance, PlacedShard};
use crate::metadata::replicas::COPIES;
use holdfast_proto::command::Edition;
use holdfast_proto::ids::{InstanceId, NodeId};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1::{self, CreateInstanceRequest, NodeDuty};
use std::collections::HashMap;

const MIB: u64 = 1 << 20;
/// An empty shard takes about one.
const SHARD_BYTES_MIN: u64 = 4 * MIB;
const SHARDS_MAX: u32 = 64;
/// The settings of `default` that a new instance begins with: those that say who may connect, and when to back up.
const INHERITED: [&str; 3] = ["force-tls", "allow-list", "backup-schedule"];

/// The command for a request, on the view of the whole installation. The error says what would work.
pub fn create(
    view: &ClusterView,
    request: &CreateInstanceRequest,
    model: Option<Model>,
) -> Result<CreateInstance, String> {
    let topology = &*view.topology;
    let like = model.as_ref().map(|model| &model.spec);
    let first = topology.spec.as_ref().filter(|_| !topology.shards.is_empty());
    let first = first.ok_or("the cluster has no shards yet: it waits for its nodes")?;
    if !topology.has_transactions() {
        return Err("instances need a newer format version, which begins ten minutes after the last node was upgraded".to_owned());
    }
    let plan = (!request.plan.is_empty()).then(|| Named::find(&request.plan)).transpose()?;
    let replicas = match (plan, request.replicas) {
        (Some(plan), count) if ![0, plan.copies].contains(&count) => {
            return Err(format!(
                "the plan {} has {} replicas, not {count}",
                plan.name, plan.copies
            ));
        }
        (Some(plan), _) => plan.copies,
        (None, 0) => like.unwrap_or(first).replicas,
        (None, count) => count,
    };
    let shards = if request.shards > 0 { request.shards } else { like.map_or(1, |it| it.shards) };
    let space = Space::new(view, shards, replicas)?;
    let least = SHARD_BYTES_MIN * u64::from(space.shards);
    let asked = match request.memory_bytes {
        0 => like.map_or(0, |spec| ClusterSettings::of(spec).maxmemory),
        bytes => bytes,
    };
    let bytes = match (asked, plan) {
        (0, Some(plan)) if plan.memory_max < u64::MAX => {
            plan.memory_max.min(space.most(topology)).max(least)
        }
        (0, _) => {
            return Err("say how much memory the instance gets, such as --memory 1gb".to_owned());
        }
        (bytes, _) if bytes < least => {
            return Err(format!("the instance needs at least {}", memory_text(least)));
        }
        (bytes, _) => bytes,
    };
    let shards = space.place(topology, bytes).ok_or_else(|| space.shortage(topology, bytes))?;
    holdfast_proto::acl::check_login("password", &request.password)?;
    if request.password.is_empty() {
        return Err("an instance needs a password".to_owned());
    }
    check_port(topology, request.port)?;
    let mut spec = v1::ClusterSpec {
        replicas,
        persistence: match request.persistence() {
            v1::PersistenceMode::Unspecified => like.unwrap_or(first).persistence,
            mode => mode.into(),
        },
        databases: like.map_or(0, v1::ClusterSpec::all_databases).max(first.databases),
        password: request.password.clone(),
        settings: model.as_ref().map_or_else(|| first_settings(first), Model::settings),
        ..Default::default()
    };
    let mut settings = plan.map_or_default(|plan| plan.backups(&ClusterSettings::of(&spec)));
    settings.push(("maxmemory", bytes.to_string()));
    if plan.is_some() {
        spec.settings.remove("max-databases");
    }
    settings.extend(
        plan.filter(|plan| (1..spec.databases).contains(&plan.databases))
            .map(|plan| ("max-databases", plan.databases.to_string())),
    );
    spec.settings.extend(settings.into_iter().map(|(name, value)| (name.to_owned(), value)));
    let (uuid, name) = (request.uuid.clone(), request.name.clone());
    let former_port = model
        .as_ref()
        .map(|it| it.port)
        .filter(|port| request.port == 0 && check_port(topology, *port).is_ok());
    let (port, restore) = (former_port.unwrap_or(request.port), model.map(|model| model.restore));
    let instance =
        Some(v1::Instance { uuid, name, spec: Some(spec), port, restore, ..Default::default() });
    let shards = shards
        .into_iter()
        .map(|nodes| PlacedShard { nodes: nodes.iter().map(|node| node.0).collect() });
    Ok(CreateInstance { instance, shards: shards.collect() })
}

/// Of an instance that begins empty, beside `default` with this specification.
fn first_settings(default: &v1::ClusterSpec) -> HashMap<String, String> {
    let inherited =
        INHERITED.into_iter().filter_map(|name| Some((name, default.settings.get(name)?.as_str())));
    let all = inherited.chain([("compatibility", Edition::OF_NEW_CLUSTERS.name())]);
    all.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// 0 is none.
fn check_port(topology: &v1::Topology, port: u32) -> Result<(), String> {
    if port == 0 {
        return Ok(());
    }
    if !(1024..=u16::MAX.into()).contains(&port) {
        return Err(format!("an instance's port is from 1024 to 65535, not {port}"));
    }
    let mut addrs =
        topology.proxies.iter().flat_map(|proxy| [&proxy.client_addr, &proxy.admin_addr]);
    let other = topology
        .instances
        .iter()
        .find(|it| it.port == port)
        .map(|it| format!("the instance {}", it.name));
    match other.or_else(|| {
        addrs.any(|addr| addr.ends_with(&format!(":{port}"))).then(|| "a proxy".to_owned())
    }) {
        Some(owner) => Err(format!("{owner} has the port {port}: choose another")),
        None => Ok(()),
    }
}

/// Whether an instance may have this `maxmemory` beside the others. An only one may have any, and any may shrink.
pub fn check_reservation(
    installation: &v1::Topology,
    id: InstanceId,
    bytes: u64,
) -> Result<(), String> {
    let Some(view) = installation.view(id).filter(|_| !installation.instances.is_empty()) else {
        return Ok(());
    };
    let most = (memory::limit(&view).unwrap_or(0) / MIB * MIB).max(view.settings().maxmemory);
    if (1..=most).contains(&bytes) {
        return Ok(());
    }
    Err(format!(
        "beside the other instances, maxmemory must be a limit of at most {}",
        memory_text(most)
    ))
}

/// The nodes that an instance of this shape can go to.
struct Space {
    sites: Vec<Site>,
    shards: u32,
    replicas: u32,
}

impl Space {
    fn new(view: &ClusterView, shards: u32, replicas: u32) -> Result<Self, String> {
        let is_fit = |node: &&v1::NodeInfo| {
            node.duty() == NodeDuty::Serves
                && view.verdict(node.id()) == Verdict::Up
                && view.nodes.get(&node.id()).is_some_and(|seen| !seen.short_of_room)
        };
        let sites: Vec<_> = view
            .watched_nodes()
            .filter(is_fit)
            .map(|node| Site { node: node.id(), zone: node.zone.clone() })
            .collect();
        if shards > SHARDS_MAX {
            Err(format!("an instance has up to {SHARDS_MAX} shards, not {shards}"))
        } else if !COPIES.contains(&replicas) {
            Err(format!("a shard has 1, 2, 3 or 5 replicas, not {replicas}"))
        } else if sites.len() < replicas as usize {
            Err(format!(
                "{replicas} replicas need {replicas} nodes, and {} can take one now: start more, or choose a smaller plan",
                sites.len()
            ))
        } else {
            Ok(Self { sites, shards, replicas })
        }
    }

    /// The nodes of each shard, if they have so many bytes free for all shards together.
    fn place(&self, topology: &v1::Topology, bytes: u64) -> Option<Vec<Vec<NodeId>>> {
        let (free, share) = (memory::unreserved(topology)?, bytes.div_ceil(self.shards.into()));
        let mut present: Vec<Vec<NodeId>> = topology
            .shards
            .iter()
            .map(|shard| shard.replicas.iter().map(v1::ReplicaInfo::node).collect())
            .collect();
        let first = present.len();
        for _ in 0..self.shards {
            let has_room = |site: &&Site| {
                let placed =
                    present[first..].iter().filter(|nodes| nodes.contains(&site.node)).count()
                        as u64;
                free.get(&site.node).is_some_and(|free| *free >= share.saturating_mul(placed + 1))
            };
            let sites: Vec<_> = self.sites.iter().filter(has_room).cloned().collect();
            present.extend(place_beside(&sites, &present, 1, self.replicas)?);
        }
        Some(present.split_off(first))
    }

    /// The most that can be placed.
    fn most(&self, topology: &v1::Topology) -> u64 {
        greatest_mib(|bytes| self.place(topology, bytes).is_some())
    }

    /// Why so many bytes cannot be placed, and what helps.
    fn shortage(&self, topology: &v1::Topology, bytes: u64) -> String {
        let mut smaller = topology.clone();
        let default_bytes = greatest_mib(|default_bytes| {
            smaller
                .spec
                .get_or_insert_default()
                .settings
                .insert("maxmemory".to_owned(), default_bytes.to_string());
            self.place(&smaller, bytes).is_some()
        });
        let free = match self.most(topology) {
            0 => "none is".to_owned(),
            most => format!("only {} are", memory_text(most)),
        };
        let cure = match default_bytes {
            0 => "Make instances smaller (`holdfast list`), or start further or larger nodes"
                .to_owned(),
            _ => format!(
                "The instance `default` reserves {}: `holdfast resize --memory {}mb`, or less, makes room",
                match topology.settings().maxmemory {
                    0 => "all".to_owned(),
                    bytes => memory_text(bytes),
                },
                default_bytes / MIB
            ),
        };
        format!("the instance needs {} of memory, and {free} free. {cure}", memory_text(bytes))
    }
}

/// The greatest number of whole MiB, in bytes, for which something holds that holds for all smaller ones too.
fn greatest_mib(mut holds: impl FnMut(u64) -> bool) -> u64 {
    (20..50)
        .rev()
        .fold(0, |bytes, bit| if holds(bytes | 1 << bit) { bytes | 1 << bit } else { bytes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::view::testing::*;
    use crate::metadata::{Command, LogRecord, Metadata};

    /// Three nodes with 600 MiB for data each, of which `default` reserves so many.
    fn installation(default_mib: u64) -> ClusterView {
        let mut view = three_nodes();
        let topology = topology_mut(&mut view);
        topology.level = holdfast_proto::level::TRANSACTIONS.into();
        for node in &mut topology.nodes {
            (node.memory_bytes, node.memory_pool) = (1000 * MIB, node.id);
        }
        let settings = [
            ("maxmemory", (default_mib * MIB).to_string()),
            ("force-tls", "yes".into()),
            ("timeout", "9".into()),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value)).into();
        topology.spec = Some(v1::ClusterSpec {
            shards: 1,
            replicas: 3,
            databases: 16,
            settings,
            ..Default::default()
        });
        view
    }

    fn add(
        view: &mut ClusterView,
        plan: &str,
        mib: u64,
        shards: u32,
    ) -> Result<v1::Topology, String> {
        let number = view.topology.last_instance_id + 1;
        let request = CreateInstanceRequest {
            name: format!("shop-{number}"),
            uuid: vec![number as u8; 16].into(),
            password: "secret".into(),
            plan: plan.into(),
            memory_bytes: mib * MIB,
            shards,
            ..Default::default()
        };
        let command = Some(Command::CreateInstance(create(view, &request, None)?.into()));
        let mut state = Metadata::default();
        state.set_topology_for_test(v1::Topology::clone(&view.topology));
        state.apply(&LogRecord { command, ..Default::default() }).unwrap();
        *topology_mut(view) = state.topology().unwrap().clone();
        Ok(view.topology.view(InstanceId(number)).unwrap())
    }

    #[test]
    fn instances_fill_the_nodes_and_no_more() {
        let mut view = installation(100);
        let nodes =
            [(); 3].map(|()| add(&mut view, "startup", 400, 1).unwrap().shards[0].replicas[0].node);
        assert_eq!(nodes, [2, 3, 1]);
        assert!(add(&mut view, "business", 101, 1).unwrap_err().contains("only 100 MiB are free"));
        assert!(add(&mut view, "business", 151, 3).is_err());
        assert_eq!(add(&mut view, "business", 150, 3).unwrap().shards.len(), 3);
    }

    #[test]
    fn a_refusal_says_to_what_default_has_to_shrink() {
        for default_mib in [600, 0] {
            let refusal = add(&mut installation(default_mib), "", 200, 1).unwrap_err();
            assert!(
                refusal.contains("none is free") && refusal.contains("--memory 400mb"),
                "{refusal}"
            );
        }
        assert!(add(&mut installation(400), "", 200, 1).is_ok());
        assert!(add(&mut installation(400), "", 600, 1).unwrap_err().contains("larger nodes"));
    }

    #[test]
    fn a_plan_gives_replicas_databases_backups_and_the_memory_that_is_free() {
        let shop = add(&mut installation(100), "hobbyist", 0, 0).unwrap();
        let (spec, settings) = (shop.spec.as_ref().unwrap(), shop.settings());
        assert_eq!(Named::of(spec).unwrap().name, "hobbyist");
        assert_eq!((settings.maxmemory, spec.databases_for_clients(&settings)), (500 * MIB, 5));
        assert!(spec.settings.contains_key("force-tls") && !spec.settings.contains_key("timeout"));
        assert!(INHERITED.iter().all(|name| holdfast_proto::parameters::lookup(name).is_some()));
    }

    #[test]
    fn more_replicas_than_nodes_are_refused() {
        let mut view = installation(100);
        verdict(&mut view, 3, Verdict::SubjectivelyDown);
        assert!(add(&mut view, "premium", 100, 1).unwrap_err().contains("2 can take one now"));
    }

    #[test]
    fn no_instance_grows_into_the_memory_of_another() {
        let mut view = installation(100);
        assert_eq!(check_reservation(&view.topology, InstanceId::DEFAULT, 0), Ok(()));
        add(&mut view, "", 200, 1).unwrap();
        let may = |id, mib| check_reservation(&view.topology, InstanceId(id), mib * MIB).is_ok();
        assert_eq!([may(0, 400), may(0, 401), may(0, 0)], [true, false, false]);
        assert_eq!([may(1, 500), may(1, 501), may(1, 0)], [true, false, false]);
    }
}
