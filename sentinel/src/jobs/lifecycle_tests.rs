//! `default` has shard 1; the new instance has shard 2, on the same three nodes.

use super::*;
use crate::health::verdict::Verdict;
use crate::health::view::testing::{ms, three_nodes, topology_mut, verdict};
use crate::metadata::LogRecord;
use crate::metadata::backups::EndBackup;
use crate::metadata::command::{CreateInstance, DeleteInstance, PlacedShard};

const SHOP: InstanceId = InstanceId(1);

struct Installation {
    metadata: Metadata,
    view: ClusterView,
}

impl Installation {
    fn with_shop(restore: Option<v1::Restore>) -> Self {
        let (mut metadata, mut view) = (Metadata::default(), three_nodes());
        topology_mut(&mut view).cluster_id = vec![9; 16].into();
        metadata.set_topology_for_test(v1::Topology::clone(&view.topology));
        let spec =
            Some(v1::ClusterSpec { replicas: 3, password: "secret".into(), ..Default::default() });
        let instance = v1::Instance {
            name: "shop".into(),
            uuid: vec![1; 16].into(),
            spec,
            restore,
            ..Default::default()
        };
        let shards = vec![PlacedShard { nodes: vec![1, 2, 3] }];
        let mut installation = Self { metadata, view };
        installation.apply(Command::CreateInstance(
            CreateInstance { instance: Some(instance), shards }.into(),
        ));
        installation
    }

    fn loading() -> Self {
        Self::with_shop(Some(v1::Restore {
            origin: Some(v1::Origin::default()),
            ..Default::default()
        }))
    }

    fn apply(&mut self, command: Command) {
        self.metadata
            .apply(&LogRecord { time_ms: 5, command: Some(command), ..Default::default() })
            .unwrap();
        *topology_mut(&mut self.view) = self.metadata.topology().unwrap().clone();
    }

    fn shop(&self) -> Option<&v1::Instance> {
        self.view.topology.instance(SHOP)
    }

    fn next(&self) -> Option<Step> {
        next(&self.metadata, &self.view, self.shop()?, 5)
    }

    /// Whether there was anything to propose.
    fn step(&mut self) -> bool {
        let Some(Step::Propose(command)) = self.next() else { return false };
        self.apply(command);
        true
    }

    /// A node has the newest topology, and its replica serves, or loads with this error.
    fn hear(&mut self, node: u64, load: Option<&str>) {
        let raft_id = self.view.topology.shards[1].replicas[node as usize - 1].raft_id;
        let role = v1::RaftRole::Leader.into();
        let serving = v1::ReplicaStatus {
            shard: 2,
            raft_id,
            role,
            term: 2,
            serving: true,
            ..Default::default()
        };
        let loads = Vec::from_iter(load.map(|error| v1::ShardLoad {
            shard: 2,
            error: error.into(),
            ..Default::default()
        }));
        let (replicas, topology_version) =
            (Vec::from_iter(load.is_none().then_some(serving)), self.view.topology.version);
        self.view.heartbeat(
            ms(1000),
            v1::HeartbeatReply { node, replicas, loads, topology_version, ..Default::default() },
        );
    }

    fn end_backup(&mut self, of: InstanceId, error: &str) -> String {
        let backup = self.metadata.backups_of(of).unwrap().under_way().unwrap().clone();
        let step = Some(BackupStep::End(EndBackup { number: backup.number, error: error.into() }));
        self.apply(Command::Backup(BackupChange { step }).of_instance(of));
        backup.id
    }

    fn begin_last_backup(&mut self) {
        self.apply(Command::DeleteInstance(DeleteInstance {
            uuid: vec![1; 16].into(),
            after_backup: true,
            undoes_creation: false,
        }));
        for node in 1..=3 {
            assert!(!self.step(), "node {node} may still acknowledge writes");
            self.hear(node, None);
        }
        assert!(self.step() && !self.step());
    }
}

#[test]
fn an_instance_is_published_when_no_replica_is_loading_any_more() {
    let mut installation = Installation::loading();
    assert!(!installation.step());
    installation.hear(1, None);
    installation.hear(3, Some(""));
    assert!(!installation.step());
    installation.hear(3, Some("no store"));
    assert!(installation.step() && installation.shop().unwrap().is_published());
}

#[test]
fn one_that_a_majority_cannot_load_is_deleted() {
    let mut installation = Installation::loading();
    installation.hear(1, Some("damaged"));
    assert!(!installation.step());
    installation.hear(2, Some("damaged"));
    assert!(installation.step() && installation.shop().is_none());
    assert_eq!(installation.metadata.deleted()[0].not_restored, "damaged");
}

#[test]
fn nodes_that_are_down_are_awaited_for_ten_minutes() {
    let mut installation = Installation::loading();
    for node in [2, 3] {
        verdict(&mut installation.view, node, Verdict::ObjectivelyDown { hard: true });
    }
    for (seconds, is_given_up) in [(590, false), (610, true)] {
        installation
            .view
            .heartbeat(ms(seconds * 1000), v1::HeartbeatReply { node: 1, ..Default::default() });
        assert_eq!(installation.step(), is_given_up);
    }
    assert_eq!(installation.metadata.deleted()[0].not_restored, "node 3 is gone");
}

#[test]
fn a_clone_is_made_of_a_backup_that_began_after_it() {
    let restore =
        v1::Restore { source: vec![9; 16].into(), takes_backup: true, ..Default::default() };
    let mut installation = Installation::with_shop(Some(restore.clone()));
    assert!(installation.step() && installation.next().is_none());
    let backup = installation.end_backup(InstanceId::DEFAULT, "");
    assert_eq!(installation.next(), Some(Step::FindOrigin(v1::Restore { backup, ..restore })));
}

#[test]
fn an_instance_goes_only_after_its_last_backup_which_stays_for_its_days() {
    let mut installation = Installation::with_shop(None);
    installation.begin_last_backup();
    installation.end_backup(SHOP, "the store is full");
    assert!(installation.step() && installation.shop().unwrap().is_published());
    assert_eq!(installation.shop().unwrap().not_deleted, "the store is full");

    installation.begin_last_backup();
    let backup = installation.end_backup(SHOP, "");
    assert!(installation.step() && installation.shop().is_none());
    let deleted = &installation.metadata.deleted()[0];
    assert_eq!(
        (&deleted.last_backup, deleted.spec.as_ref().unwrap().password.as_str()),
        (&backup, "")
    );
    let is_expired =
        |days: u64| expired(&installation.metadata, 5 + days * 24 * 3_600_000).is_some();
    assert_eq!([6, 7].map(is_expired), [false, true]);
}
