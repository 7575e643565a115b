//! Who this proxy is to the sentinels, for as long as its process lives: it keeps its id when the session
//! of a worker expires, and gets another one only when the sentinels have retired it.

use holdfast_proto::ids::WorkerId;
use holdfast_proto::v1;

/// Of one process.
#[derive(Debug)]
pub struct Registration {
    proxy_id: u64,
    /// By worker; 0: it needs one.
    workers: Vec<WorkerId>,
    /// The sentinels do not know this proxy (any more).
    unknown: bool,
    /// An answer of the sentinels is still to come.
    asked: bool,
}

/// What the proxy learns.
#[derive(Debug)]
pub enum Input {
    /// The answer to [`Effect::Register`].
    Registered { proxy_id: u64, workers: Vec<u64> },
    /// The session that this worker had under this id is over.
    Expired { worker: usize, id: WorkerId },
    /// The answer to a heartbeat.
    Beaten { proxy_id: u64, known: bool },
}

/// What is to be done.
#[derive(Debug, PartialEq)]
pub enum Effect {
    /// Ask the sentinels until one answers; the addresses are the shell's.
    Register(v1::RegisterProxyRequest),
    /// Begin a session of this worker.
    Begin { worker: usize, id: WorkerId },
}

impl Registration {
    /// Of a process that has just registered.
    pub fn new(proxy_id: u64, workers: Vec<u64>) -> Self {
        let workers = workers.into_iter().map(WorkerId).collect();
        Self { proxy_id, workers, unknown: false, asked: false }
    }

    /// Heartbeats are sent in this name.
    pub fn proxy_id(&self) -> u64 {
        self.proxy_id
    }

    pub fn step(&mut self, input: Input, out: &mut Vec<Effect>) {
        match input {
            Input::Registered { proxy_id, workers } => self.registered(proxy_id, workers, out),
            Input::Expired { worker, id } => {
                // Otherwise it has a new one by now.
                if self.workers[worker] == id {
                    self.workers[worker] = WorkerId(0);
                }
            }
            Input::Beaten { proxy_id, known } => {
                self.unknown |= !known && proxy_id == self.proxy_id;
            }
        }
        self.register(out);
    }

    fn register(&mut self, out: &mut Vec<Effect>) {
        let (missing, keeps): (Vec<WorkerId>, Vec<WorkerId>) =
            self.workers.iter().partition(|id| id.0 == 0);
        if self.asked || (missing.is_empty() && !self.unknown) {
            return;
        }
        self.asked = true;
        out.push(Effect::Register(v1::RegisterProxyRequest {
            proxy_id: self.proxy_id,
            keeps: keeps.into_iter().map(|id| id.0).collect(),
            workers: missing.len() as u32,
            ..Default::default()
        }));
    }

    fn registered(&mut self, proxy_id: u64, ids: Vec<u64>, out: &mut Vec<Effect>) {
        (self.proxy_id, self.unknown, self.asked) = (proxy_id, false, false);
        // More may have expired since it was asked; those ask again.
        let missing = self.workers.iter_mut().enumerate().filter(|(_, id)| id.0 == 0);
        for ((worker, known), id) in missing.zip(ids) {
            *known = WorkerId(id);
            out.push(Effect::Begin { worker, id: *known });
        }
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
        Effect::Begin { worker, id: WorkerId(id) }
    }

    fn registered() -> Registration {
        Registration::new(3, vec![7, 8])
    }

    #[test]
    fn a_worker_whose_session_expired_gets_a_new_id_and_the_proxy_stays_who_it_is() {
        let mut proxy = registered();
        let expired = |worker, id| Input::Expired { worker, id: WorkerId(id) };
        assert_eq!(step(&mut proxy, expired(1, 8)), [register(3, &[7], 1)]);
        assert_eq!(step(&mut proxy, expired(0, 7)), [], "one question at a time");
        let answer = Input::Registered { proxy_id: 3, workers: vec![9] };
        assert_eq!(step(&mut proxy, answer), [begin(0, 9), register(3, &[9], 1)]);
        let answer = Input::Registered { proxy_id: 3, workers: vec![10] };
        assert_eq!(step(&mut proxy, answer), [begin(1, 10)]);
        assert_eq!(step(&mut proxy, expired(1, 8)), [], "it was said before");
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
