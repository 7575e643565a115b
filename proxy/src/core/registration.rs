//! Who this proxy is to the sentinels, for as long as its process lives: it keeps its id when the session
//! of a worker expires, and gets another one only when the sentinels have retired it.
//!
//! Each worker has an id for each instance, so that a session can be retired by itself. They are fetched before any client
//! comes: an instance can be served while the sentinels are away.

use holdfast_proto::ids::{InstanceId, WorkerId};
use holdfast_proto::v1;
use std::collections::{BTreeMap, BTreeSet};

/// An installation with instances has ids fetched for so many more at once. Each registration changes the topology.
const SPARE_INSTANCES: usize = 16;
/// The sentinels give no more in one answer.
const IDS_PER_REQUEST_MAX: usize = 1024;
/// Stands for an id that is needed.
const MISSING: WorkerId = WorkerId(0);

/// Of one process.
#[derive(Debug)]
pub struct Registration {
    proxy_id: u64,
    worker_count: usize,
    /// By instance and worker.
    workers: BTreeMap<(InstanceId, usize), WorkerId>,
    /// For instances that are yet to be created.
    spare: Vec<WorkerId>,
    /// The sentinels do not know this proxy (any more).
    unknown: bool,
    /// The sentinels have not been asked to retire an expired id.
    has_expired: bool,
    /// An answer of the sentinels is still to come.
    asked: bool,
}

/// What the proxy learns.
#[derive(Debug)]
pub enum Input {
    /// The answer to [`Effect::Register`].
    Registered { proxy_id: u64, workers: Vec<u64> },
    /// The session that this worker had under this id is over.
    Expired { instance: InstanceId, worker: usize, id: WorkerId },
    /// The answer to a heartbeat.
    Beaten { proxy_id: u64, known: bool },
    /// All that exist now, with `default`. The ids of deleted ones are retired by the next registration.
    Instances(BTreeSet<InstanceId>),
}

/// What is to be done.
#[derive(Debug, PartialEq)]
pub enum Effect {
    /// Ask the sentinels until one answers; the addresses are the shell's.
    Register(v1::RegisterProxyRequest),
    /// Begin a session of this worker.
    Begin { instance: InstanceId, worker: usize, id: WorkerId },
}

impl Registration {
    /// Of a process that has just registered; `workers` are its ids for `default`.
    pub fn new(proxy_id: u64, workers: Vec<u64>) -> Self {
        let of_default = |(worker, id)| ((InstanceId::DEFAULT, worker), WorkerId(id));
        Self {
            proxy_id,
            worker_count: workers.len(),
            workers: workers.into_iter().enumerate().map(of_default).collect(),
            spare: Vec::new(),
            unknown: false,
            has_expired: false,
            asked: false,
        }
    }

    /// Heartbeats are sent in this name.
    pub fn proxy_id(&self) -> u64 {
        self.proxy_id
    }

    pub fn step(&mut self, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Registered { proxy_id, workers } => self.registered(proxy_id, workers, out),
            Input::Expired { instance, worker, id } => {
                // Otherwise it has a new one by now.
                if let Some(known) = self.workers.get_mut(&(instance, worker))
                    && *known == id
                {
                    (*known, self.has_expired) = (MISSING, true);
                }
            }
            Input::Beaten { proxy_id, known } => {
                self.unknown |= !known && proxy_id == self.proxy_id;
            }
            Input::Instances(instances) => self.follow(&instances, out),
        }
        self.register(out);
    }

    fn follow(&mut self, instances: &BTreeSet<InstanceId>, out: &mut Vec<Effect>) {
        self.workers.retain(|(instance, _), _| instances.contains(instance));
        for &instance in instances {
            if self.workers.contains_key(&(instance, 0)) {
                continue;
            }
            for worker in 0..self.worker_count {
                let id = self.spare.pop();
                self.workers.insert((instance, worker), id.unwrap_or(MISSING));
                out.extend(id.map(|id| Effect::Begin { instance, worker, id }));
            }
        }
    }

    fn register(&mut self, out: &mut Vec<Effect>) {
        let missing = self.workers.values().filter(|id| **id == MISSING).count();
        let has_instances = self.workers.len() > self.worker_count;
        let needs_spare = has_instances && self.spare.len() < self.worker_count;
        let wanted = missing + if needs_spare { SPARE_INSTANCES * self.worker_count } else { 0 };
        if self.asked || (wanted == 0 && !self.unknown && !self.has_expired) {
            return;
        }
        (self.asked, self.has_expired) = (true, false);
        let keeps = self.workers.values().chain(&self.spare).filter(|id| **id != MISSING);
        out.push(Effect::Register(v1::RegisterProxyRequest {
            proxy_id: self.proxy_id,
            keeps: keeps.map(|id| id.0).collect(),
            workers: wanted.min(IDS_PER_REQUEST_MAX) as u32,
            ..Default::default()
        }));
    }

    fn registered(&mut self, proxy_id: u64, ids: Vec<u64>, out: &mut Vec<Effect>) {
        if proxy_id != self.proxy_id {
            // They were retired with the former proxy.
            self.spare.clear();
        }
        (self.proxy_id, self.unknown, self.asked) = (proxy_id, false, false);
        let mut ids = ids.into_iter().map(WorkerId);
        // More may have expired since it was asked; those ask again.
        let missing = self.workers.iter_mut().filter(|(_, id)| **id == MISSING);
        for ((&(instance, worker), known), id) in missing.zip(&mut ids) {
            *known = id;
            out.push(Effect::Begin { instance, worker, id });
        }
        self.spare.extend(ids);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(registration: &mut Registration, input: Input) -> Vec<Effect> {
        let mut out = Vec::new();
        registration.step(input, &mut out);
        out
    }

    fn register(proxy_id: u64, keeps: &[u64], workers: u32) -> Effect {
        let keeps = keeps.to_vec();
        let request = v1::RegisterProxyRequest { proxy_id, keeps, workers, ..Default::default() };
        Effect::Register(request)
    }

    fn begin(worker: usize, id: u64) -> Effect {
        Effect::Begin { instance: InstanceId::DEFAULT, worker, id: WorkerId(id) }
    }

    fn registered() -> Registration {
        Registration::new(3, vec![7, 8])
    }

    #[test]
    fn a_worker_whose_session_expired_gets_a_new_id_and_the_proxy_stays_who_it_is() {
        let mut proxy = registered();
        let expired =
            |worker, id| Input::Expired { instance: InstanceId::DEFAULT, worker, id: WorkerId(id) };
        assert_eq!(step(&mut proxy, expired(1, 8)), [register(3, &[7], 1)]);
        assert_eq!(step(&mut proxy, expired(0, 7)), [], "one question at a time");
        let answer = Input::Registered { proxy_id: 3, workers: vec![9] };
        assert_eq!(step(&mut proxy, answer), [begin(0, 9), register(3, &[9], 1)]);
        let answer = Input::Registered { proxy_id: 3, workers: vec![10] };
        assert_eq!(step(&mut proxy, answer), [begin(1, 10)]);
        assert_eq!(step(&mut proxy, expired(1, 8)), [], "it was said before");
    }

    #[test]
    fn each_instance_has_ids_of_its_own_which_expire_alone() {
        let mut proxy = Registration::new(3, vec![7]);
        let instances =
            |ids: &[u32]| Input::Instances(ids.iter().map(|id| InstanceId(*id)).collect());
        let begin = |instance, id| Effect::Begin {
            instance: InstanceId(instance),
            worker: 0,
            id: WorkerId(id),
        };
        assert_eq!(step(&mut proxy, instances(&[0])), []);
        assert_eq!(step(&mut proxy, instances(&[0, 1])), [register(3, &[7], 17)]);
        let answer = Input::Registered { proxy_id: 3, workers: vec![10, 11, 12] };
        assert_eq!(step(&mut proxy, answer), [begin(1, 10)]);
        assert_eq!(step(&mut proxy, instances(&[0, 1, 2])), [begin(2, 12)], "a spare one");
        let expired = Input::Expired { instance: InstanceId(1), worker: 0, id: WorkerId(10) };
        assert_eq!(step(&mut proxy, expired), [register(3, &[7, 12, 11], 1)]);
    }

    #[test]
    fn an_id_that_expires_during_a_registration_is_retired_by_the_next() {
        let mut proxy = Registration::new(3, vec![7]);
        step(&mut proxy, Input::Instances([0, 1].map(InstanceId).into()));
        step(&mut proxy, Input::Expired { instance: InstanceId(0), worker: 0, id: WorkerId(7) });
        let effects =
            step(&mut proxy, Input::Registered { proxy_id: 3, workers: vec![10, 11, 12] });
        assert_eq!(effects.last(), Some(&register(3, &[10, 11, 12], 0)));
    }

    #[test]
    fn a_proxy_that_was_retired_is_registered_again_once() {
        let mut proxy = registered();
        let beaten = |proxy_id, known| Input::Beaten { proxy_id, known };
        assert_eq!(step(&mut proxy, beaten(3, true)), []);
        assert_eq!(step(&mut proxy, beaten(3, false)), [register(3, &[7, 8], 0)]);
        assert_eq!(step(&mut proxy, beaten(3, false)), []);
        let answer = Input::Registered { proxy_id: 4, workers: vec![] };
        assert_eq!(step(&mut proxy, answer), []);
        assert_eq!(step(&mut proxy, beaten(3, false)), [], "an answer about the former one");
        assert_eq!(proxy.proxy_id(), 4);
    }
}
