//! `default` has shard 1 on nodes 1, 2, 3; `shop` is instance 1, with shards 2 and 3 on nodes 1 and 2.

use super::*;
use crate::health::view::testing::three_nodes;
use crate::metadata::backups::{BackupChange, BackupStep, BeginBackup};
use crate::metadata::command::{
    CreateInstance, DeleteInstance, GiveUpPlace, PlacedShard, PrimaryIs, SetPlan, SetSettings,
};
use crate::metadata::resharding::last_shard_id;
use crate::metadata::resharding::{BeginResharding, ReshardStep};
use crate::metadata::{LogRecord, Outcome};
use std::assert_matches;

const SHOP: InstanceId = InstanceId(1);

fn apply(state: &mut Metadata, command: Command) -> Applied {
    state.apply(&LogRecord { time_ms: 5, command: Some(command), ..Default::default() })
}

fn create(name: &str, uuid: u8) -> Command {
    let spec =
        v1::ClusterSpec { replicas: 2, password: format!("of {name}"), ..Default::default() };
    let instance = v1::Instance {
        name: name.into(),
        uuid: vec![uuid; 16].into(),
        spec: Some(spec),
        ..Default::default()
    };
    Command::CreateInstance(
        CreateInstance {
            instance: Some(instance),
            shards: vec![PlacedShard { nodes: vec![1, 2] }; 2],
        }
        .into(),
    )
}

fn delete(uuid: u8) -> Command {
    Command::DeleteInstance(DeleteInstance { uuid: vec![uuid; 16].into(), ..Default::default() })
}

fn set(name: &str, value: &str) -> Command {
    Command::SetSettings(SetSettings { settings: [(name.to_owned(), value.to_owned())].into() })
}

fn with_shop() -> Metadata {
    let mut topology = v1::Topology::clone(&three_nodes().topology);
    topology.spec = Some(v1::ClusterSpec {
        shards: 1,
        replicas: 3,
        hash_seed: 7,
        persistence: 4,
        password: "first".into(),
        ..Default::default()
    });
    let mut state = Metadata::default();
    state.set_topology_for_test(topology);
    assert_eq!(apply(&mut state, create("shop", 1)), Ok(Outcome::InstanceCreated { id: 1 }));
    state
}

fn topology(state: &Metadata, id: InstanceId) -> v1::Topology {
    state.view(id).unwrap().topology_field.unwrap()
}

fn add_shard(state: &Metadata, id: InstanceId) -> Command {
    let topology = topology(state, id);
    let nodes = (1..=u64::from(topology.spec.as_ref().unwrap().replicas)).collect();
    let (last_shard_id, added) = (last_shard_id(&topology), vec![PlacedShard { nodes }]);
    Command::from(ReshardStep::Begin(BeginResharding {
        last_shard_id,
        added,
        ..Default::default()
    }))
    .of_instance(id)
}

#[test]
fn an_instance_has_all_slots_on_shards_of_its_own() {
    let shop = topology(&with_shop(), SHOP);
    let shards: Vec<_> = shop
        .shards
        .iter()
        .map(|it| (it.id, it.slots[0].first, it.slots[0].last, it.replicas[0].raft_id))
        .collect();
    assert_eq!(shards, [(2, 0, 8191, 14), (3, 8192, 16383, 16)]);
    assert_eq!(shop.founding(), with_shop().topology().unwrap().founding());
}

#[test]
fn a_change_of_one_instance_leaves_the_others_as_they_are() {
    let begin = Some(BackupStep::Begin(BeginBackup { nonce: 9, due_ms: 0 }));
    let changes = [
        set("requirepass", "another"),
        set("maxmemory-policy", "allkeys-lru"),
        Command::SetPlan(SetPlan { copies: 1, persistence: 0 }),
        Command::Backup(BackupChange { step: begin }),
    ];
    for (changed, other) in [(SHOP, InstanceId::DEFAULT), (InstanceId::DEFAULT, SHOP)] {
        for change in &changes {
            let mut state = with_shop();
            let own = |state: &Metadata, id| {
                let view = state.view(id).unwrap();
                (topology(state, id).spec, view.backups, view.events)
            };
            let before = [changed, other].map(|id| own(&state, id));
            assert_eq!(apply(&mut state, change.clone().of_instance(changed)), Ok(Outcome::Done));
            assert_ne!(own(&state, changed), before[0], "{change:?}");
            assert_eq!(own(&state, other), before[1], "{change:?}");
        }
    }
}

#[test]
fn a_command_about_a_shard_goes_by_the_plan_of_its_instance_and_into_its_history() {
    let mut state = with_shop();
    let shrink = Command::GiveUpPlace(GiveUpPlace { shard: 2, expected_epoch: 1, raft_id: 15 });
    assert!(apply(&mut state, shrink.clone()).is_err());
    apply(&mut state, Command::SetPlan(SetPlan { copies: 1, persistence: 0 }).of_instance(SHOP))
        .unwrap();
    apply(&mut state, shrink).unwrap();
    apply(&mut state, Command::PrimaryIs(PrimaryIs { shard: 3, term: 2, node: 2 })).unwrap();
    let kinds =
        |id| state.view(id).unwrap().events.into_iter().map(|it| it.kind).collect::<Vec<_>>();
    assert_eq!(kinds(SHOP), ["plan", "copy-dropped", "primary"]);
    assert_eq!(kinds(InstanceId::DEFAULT), ["instance-created"]);
}

#[test]
fn each_instance_has_its_own_persistence_mode() {
    let mut state = with_shop();
    let change = |persistence| Command::SetPlan(SetPlan { copies: 0, persistence });
    let modes = |state: &Metadata| {
        [InstanceId::DEFAULT, SHOP].map(|id| topology(state, id).spec.unwrap().persistence)
    };
    apply(&mut state, change(3)).unwrap();
    assert_eq!(modes(&state), [3, 4]);
    apply(&mut state, change(1).of_instance(SHOP)).unwrap();
    assert_eq!(modes(&state), [3, 1]);
}

#[test]
fn one_instance_is_resharded_at_a_time_and_its_new_shards_are_its_own() {
    let mut state = with_shop();
    let [shop, default] = [SHOP, InstanceId::DEFAULT].map(|id| add_shard(&state, id));
    apply(&mut state, shop).unwrap();
    for refused in [default, ReshardStep::Abort(()).into()] {
        assert!(
            apply(&mut state, refused).unwrap_err().to_string().contains("shop is being resharded")
        );
    }
    apply(&mut state, set("timeout", "5")).unwrap();
    assert_matches!(topology(&state, SHOP), v1::Topology { resharding: Some(_), shards, .. } if shards.len() == 3);
    apply(&mut state, delete(1)).unwrap();
    let default = add_shard(&state, InstanceId::DEFAULT);
    apply(&mut state, default).unwrap();
    assert_eq!(state.topology().unwrap().shards.iter().map(|it| it.id).collect::<Vec<_>>(), [1, 5]);
}

#[test]
fn a_deleted_instance_leaves_nothing_and_its_ids_are_not_given_again() {
    let mut state = with_shop();
    state.shard_mut(2).unwrap().slots_epoch = 4;
    let rank = state.topology().unwrap().rank();
    assert_eq!(apply(&mut state, delete(1)), Ok(Outcome::Done));
    assert!(state.topology().unwrap().rank() > rank && state.instances.is_empty());
    assert_eq!(apply(&mut state, create("shop", 2)), Ok(Outcome::InstanceCreated { id: 2 }));
    assert_eq!(apply(&mut state, delete(1)), Ok(Outcome::Unchanged));
    assert_eq!(
        apply(&mut state, set("timeout", "5").of_instance(SHOP)),
        Err(Rejection::UnknownInstance)
    );
    assert_eq!(topology(&state, InstanceId(2)).shards[0].id, 4);
}

#[test]
fn a_name_is_refused_if_it_is_taken_or_would_hide_a_user() {
    let mut state = with_shop();
    state
        .topology_mut()
        .unwrap()
        .spec
        .as_mut()
        .unwrap()
        .users
        .insert("blog.ann".into(), "on".into());
    let before = state.topology().cloned();
    for (name, uuid, says) in [
        ("shop", 2, "already"),
        ("default", 2, "every"),
        ("blog", 2, "'blog.ann'"),
        ("A", 2, "lower-case"),
        ("wiki", 1, "uuid"),
    ] {
        assert!(
            apply(&mut state, create(name, uuid)).unwrap_err().to_string().contains(says),
            "{name}"
        );
    }
    assert_eq!(state.topology().cloned(), before);
}

#[test]
fn an_instance_that_only_the_nodes_remember_lets_nobody_in() {
    let (mut forgetful, mut later) = (with_shop(), with_shop());
    apply(&mut later, create("blog", 2)).unwrap();
    let mut heard = later.topology().unwrap().clone();
    heard.specs_mut().for_each(|spec| spec.password.clear());
    forgetful.adopt(heard);
    let spec = |id| topology(&forgetful, InstanceId(id)).spec.unwrap();
    assert_eq!([0, 1].map(|id| spec(id).password), ["first", "of shop"]);
    let user = User::parse(&spec(2).users["default"]).unwrap();
    assert!(!user.accepts(b"") && !user.accepts(b"of blog"));
}

#[test]
fn no_change_leaves_a_user_of_an_instance_only_a_password_that_expires() {
    let mut state = with_shop();
    let rotation = v1::PasswordRotation {
        user: "default".into(),
        password: "second".into(),
        keep_until_ms: 60_000,
    };
    let rotate = Command::ChangeAccess(v1::AccessChange { step: Some(Step::Rotate(rotation)) });
    apply(&mut state, rotate.of_instance(SHOP)).unwrap();
    let shop = state.view(SHOP).unwrap();
    assert_eq!(shop.check_users(&set("requirepass", "third")), Ok(()));
    assert!(shop.check_users(&set("requirepass", "of shop")).is_err());
}
