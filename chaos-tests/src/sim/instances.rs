//! Instances are created, cloned, resharded and deleted beside the one that the clients use, among the faults of other plans.

use super::plan::{BEGIN, Fault, Plan, ms};
use super::world::{Event, World};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::rng::Rng;
use holdfast_proto::v1;
use holdfast_sentinel::health::view::ClusterView;
use holdfast_sentinel::metadata::Command;
use holdfast_sentinel::metadata::command::DeleteInstance;
use holdfast_sentinel::schedule::instances;
use holdfast_sentinel::schedule::model::Model;

/// Far more than the clients write.
pub(super) const INSTANCE_BYTES: u64 = 1 << 30;
pub(super) const NODE_BYTES: u64 = 64 * INSTANCE_BYTES;
/// Of the instances without clients.
const NEIGHBOURS_MAX: usize = 2;

impl Plan {
    /// In two runs of three the clients use an instance that was created, and `default` is idle.
    pub fn instances(seed: u64) -> Self {
        let mut rng = Rng::new(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ 0x1257);
        let own = rng.below(1 << 40);
        let mut plan = match seed % 7 {
            0 => Self::new(own),
            1 => Self::rush(own),
            2 => Self::blackout(own),
            3 => Self::moves(own),
            4 => Self::reshard(own),
            5 => Self::messages(own),
            _ => Self::transactions(own),
        };
        (plan.sentinels, plan.has_instances) = (3, true);
        if !seed.is_multiple_of(3) {
            plan.home = InstanceId(1);
            for (_, fault) in &mut plan.faults {
                if let Fault::Transfer { shard, .. }
                | Fault::WrongOrder { shard, .. }
                | Fault::Reopen { shard, .. }
                | Fault::Replace { shard, .. } = fault
                {
                    *shard += 1;
                }
            }
        }
        let mut at = ms(1_000);
        while at < BEGIN + plan.length {
            plan.faults.push((at, Fault::Instances { choice: rng.draw() }));
            // Some are deleted before they have a primary.
            let apart_ms = if rng.chance(30) { 50 } else { 1_500 };
            at += ms(rng.below(apart_ms));
        }
        plan.faults.sort_by_key(|(at, _)| *at);
        plan
    }

    /// How many shards are founded before the clients': one of `default`, unless that is theirs.
    pub(super) fn shards_before_home(&self) -> u32 {
        u32::from(self.home != InstanceId::DEFAULT)
    }
}

impl World {
    pub(crate) fn has_home(&self) -> bool {
        self.plan.home == InstanceId::DEFAULT
            || self.newest_topology().instance(self.plan.home).is_some()
    }

    /// Asks for the clients' instance until it exists.
    pub(crate) fn create_home(&mut self) {
        if !self.has_home() {
            self.order_creation("home".to_owned(), 0, self.plan.shards, None);
            self.after(ms(50), Event::CreateHome);
        }
    }

    pub(crate) fn order_about_instances(&mut self, choice: u64) -> bool {
        let Some(leader) = self.leading_sentinel().filter(|_| self.has_home()) else {
            return false;
        };
        let (topology, mut rng) = (self.sentinels[leader].topology(), Rng::new(choice));
        let neighbours: Vec<_> =
            topology.instances.iter().filter(|it| it.id() != self.plan.home).collect();
        let (what, is_ordered) = match neighbours.get(rng.below(NEIGHBOURS_MAX as u64) as usize) {
            // Few names, so that they are used again.
            None => {
                let (name, shards) = (format!("shop-{}", rng.below(3)), 1 + rng.below(2) as u32);
                let restore = rng.chance(60).then(|| self.back_up_for_clone(&mut rng)).flatten();
                let what = if restore.is_some() { "instance: clone" } else { "instance: create" };
                (what, self.order_creation(name, choice, shards, restore))
            }
            Some(instance) if self.plan.ambush_percent.is_some() && rng.chance(50) => {
                ("instance: reshard", self.order_resharding(instance.id(), choice))
            }
            Some(instance) => {
                self.propose_to(
                    leader,
                    Command::DeleteInstance(DeleteInstance {
                        uuid: instance.uuid.clone(),
                        ..Default::default()
                    }),
                );
                ("instance: delete", true)
            }
        };
        *self.totals.faults.entry(what).or_default() += u64::from(is_ordered);
        is_ordered
    }

    fn order_creation(
        &mut self,
        name: String,
        nonce: u64,
        shards: u32,
        restore: Option<v1::Restore>,
    ) -> bool {
        let Some(leader) = self.leading_sentinel() else { return false };
        let request = v1::CreateInstanceRequest {
            name,
            uuid: nonce.to_le_bytes().repeat(2).into(),
            password: "secret".to_owned(),
            memory_bytes: INSTANCE_BYTES,
            shards,
            ..Default::default()
        };
        let create = |view: &ClusterView| {
            let spec = view.topology.spec_of(InstanceId::DEFAULT).cloned().unwrap_or_default();
            instances::create(
                view,
                &request,
                restore.map(|restore| Model { spec, restore, port: 0 }),
            )
            .ok()
        };
        let Some(mut command) = self.sentinel_view(leader, create) else { return false };
        // The clients do not log in.
        command.instance.get_or_insert_default().spec.get_or_insert_default().password.clear();
        self.propose_to(leader, Command::CreateInstance(command.into()));
        true
    }

    /// What a machine still has of a shard that is gone.
    pub(crate) fn undeleted(&self) -> Option<String> {
        let topology = self.newest_topology();
        let mut machines = self.machines.iter().enumerate().filter(|_| self.plan.has_instances);
        machines.find_map(|(at, machine)| {
            let running = machine.process.as_ref()?.replicas().map(|(shard, _)| shard);
            let stored = machine.checkpoints.list().into_iter().map(|(shard, ..)| shard);
            let left = running.chain(stored).find(|shard| topology.shard(*shard).is_none())?;
            Some(format!("node {} keeps the shard {left}, which is gone", at + 1))
        })
    }
}
