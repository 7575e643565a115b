//! The control thread: registers the workers, follows the topology, renews sessions, reports
//! failovers. Nothing here is on a command's way; when no sentinel answers, workers go on with
//! what they know.

use crate::core::registration::{self, Registration};
use crate::core::{Change, ChangeError, Stats};
use crate::installation::Installation;
use crate::own_address::OwnAddress;
use crate::shell::ToShell;
use crate::siblings;
use crate::worker::{FromWorker, ToWorker};

use holdfast_proto::ids::InstanceId;
use holdfast_proto::sentinel_client::{ClientError, SentinelClient};
use holdfast_proto::v1;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::DuplexStream;
use tokio::sync::{Notify, mpsc, oneshot, watch};

/// Between heartbeats to the sentinels; they retire workers that are silent for much longer than
/// any hold deadline.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// Between attempts to register.
const REGISTER_RETRY: Duration = Duration::from_millis(500);

/// Handles of the workers.
#[derive(Clone)]
pub(crate) struct Workers(Arc<Vec<mpsc::UnboundedSender<ToWorker>>>);

impl Workers {
    pub(crate) fn new(senders: Vec<mpsc::UnboundedSender<ToWorker>>) -> Self {
        Self(Arc::new(senders))
    }

    fn tell(&self, worker: usize, message: ToWorker) {
        // A worker that is gone has been drained.
        let _ = self.0[worker].send(message);
    }

    fn tell_all(&self, message: impl Fn() -> ToWorker) {
        for worker in 0..self.0.len() {
            self.tell(worker, message());
        }
    }

    fn follow(&self, topology: Arc<v1::Topology>) {
        let installation = Installation::new(topology);
        self.tell_all(|| ToWorker::Topology(installation.clone()));
    }

    pub(crate) fn drain(&self) {
        self.tell_all(|| ToWorker::Drain);
    }

    /// Has every worker carry out a command of another proxy's client.
    pub(crate) async fn carry_out(
        &self,
        instance: InstanceId,
        request: &bytes::Bytes,
    ) -> Vec<bytes::Bytes> {
        // All are told at once: who has asked may give up, which ends this future.
        let ask = |worker| {
            let (reply, answer) = oneshot::channel();
            self.tell(
                worker,
                ToWorker::Shell(instance, ToShell::Ask { request: request.clone(), reply }),
            );
            answer
        };
        let asked: Vec<_> = (0..self.0.len()).map(ask).collect();
        let mut answers = Vec::new();
        for answer in asked {
            answers.extend(answer.await);
        }
        answers
    }

    /// Returns when all workers have the metadata of at least this version, or when it does not come.
    pub(crate) async fn reach(
        &self,
        mut topology: watch::Receiver<Arc<v1::Topology>>,
        version: u64,
    ) {
        let coming = topology.wait_for(|known| known.version >= version);
        let found = match tokio::time::timeout(siblings::PATIENCE, coming).await {
            Ok(Ok(found)) => Arc::clone(&found),
            _ => return,
        };
        // The control loop tells them too, perhaps later.
        self.follow(found);
        // A worker answers in the order in which it is told.
        self.carry_out(InstanceId::DEFAULT, &bytes::Bytes::from_static(b"*1\r\n$4\r\nPING\r\n"))
            .await;
    }

    /// Has each worker say what it has counted.
    fn ask_for_traffic(&self) -> Vec<oneshot::Receiver<Vec<(InstanceId, v1::Traffic)>>> {
        let ask = |worker| {
            let (reply, answer) = oneshot::channel();
            self.tell(worker, ToWorker::Traffic(reply));
            answer
        };
        (0..self.0.len()).map(ask).collect()
    }

    /// A client that did not come through a socket: of the process's own.
    pub(crate) fn connect(&self, client: DuplexStream) {
        self.tell(0, ToWorker::Client(client));
    }

    /// Each worker's numbers of each instance, by its name; `None` is `default`.
    pub(crate) async fn stats(&self) -> Vec<(Option<String>, Stats)> {
        let mut all = Vec::new();
        for worker in 0..self.0.len() {
            let (reply, answer) = oneshot::channel();
            self.tell(worker, ToWorker::Stats(reply));
            all.extend(answer.await.unwrap_or_default());
        }
        all
    }
}

/// Asks for ids until a sentinel answers.
pub(crate) async fn register(
    sentinels: &SentinelClient,
    request: v1::RegisterProxyRequest,
) -> v1::RegisterProxyReply {
    let mut complained = false;
    loop {
        match sentinels.register_proxy(request.clone()).await {
            Ok(reply) if reply.workers.len() == request.workers as usize => return reply,
            Ok(_) => tracing::warn!("sentinel gave another number of worker ids"),
            Err(error) if !complained => {
                complained = true;
                tracing::warn!(%error, "cannot register yet");
            }
            Err(error) => tracing::debug!(%error, "cannot register yet"),
        }
        tokio::time::sleep(REGISTER_RETRY).await;
    }
}

/// What the control loop works with.
pub(crate) struct ControlLoop {
    pub(crate) sentinels: SentinelClient,
    pub(crate) workers: Workers,
    pub(crate) registration: Registration,
    /// Of the sentinels, about the registration.
    pub(crate) answers:
        (mpsc::UnboundedSender<registration::Input>, mpsc::UnboundedReceiver<registration::Input>),
    pub(crate) client_addr: String,
    /// What clients are shown there; `None` without TLS.
    pub(crate) tls: Option<holdfast_platform::tls::TlsSettings>,
    pub(crate) admin_addr: watch::Receiver<OwnAddress>,
    pub(crate) proof: siblings::Proof,
    pub(crate) topology: watch::Receiver<Arc<v1::Topology>>,
    pub(crate) inbox: mpsc::UnboundedReceiver<FromWorker>,
    /// Sentinels and nodes are of another founding by now.
    pub(crate) superseded: Arc<Notify>,
}

impl ControlLoop {
    /// Runs for as long as the process lives.
    pub(crate) async fn run(mut self) {
        let mut heartbeat = tokio::time::interval(HEARTBEAT_INTERVAL);
        heartbeat.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut failovers, mut counts) = (Vec::new(), Vec::new());
        // The instances that were there at the start need ids too.
        self.topology.mark_changed();
        loop {
            tokio::select! {
                changed = self.topology.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    let topology = self.topology.borrow_and_update().clone();
                    if topology.version > 0 {
                        let instances = topology.published_ids().collect();
                        self.workers.follow(topology);
                        self.register(registration::Input::Instances(instances));
                    }
                }
                Some(message) = self.inbox.recv() => self.handle(message, &mut failovers),
                Some(answer) = self.answers.1.recv() => self.register(answer),
                _ = heartbeat.tick() => {
                    let counts = std::mem::replace(&mut counts, self.workers.ask_for_traffic());
                    self.beat(std::mem::take(&mut failovers), counts);
                }
            }
        }
    }

    fn handle(&mut self, message: FromWorker, failovers: &mut Vec<v1::ProxyFailoverReport>) {
        match message {
            FromWorker::OutageOver { shard, term, outage, unix_ms } => {
                tracing::info!(
                    %shard, %term, held = outage.held, retried = outage.retried,
                    failed = outage.failed, "shard answers again"
                );
                failovers.push(v1::ProxyFailoverReport {
                    shard: shard.0,
                    term: term.0,
                    first_reply_unix_ms: unix_ms,
                    held: outage.held,
                    retried: outage.retried,
                    failed: outage.failed,
                });
            }
            FromWorker::AskProxies { instance, request, reply } => {
                let topology = self.topology.borrow().clone();
                let (own, proof) =
                    (self.admin_addr.borrow().present.to_string(), self.proof.clone());
                tokio::spawn(async move {
                    let path = siblings::command_path(instance);
                    let answers = siblings::ask(&path, &topology, &own, &proof, request).await;
                    let _ = reply.send(answers);
                });
            }
            FromWorker::Propose { instance, worker, ask, change } => {
                let sentinels = self.sentinels.for_instance_id(instance);
                let workers = self.workers.clone();
                let (own, proof) =
                    (self.admin_addr.borrow().present.to_string(), self.proof.clone());
                let topology = self.topology.clone();
                tokio::spawn(async move {
                    let result = propose(&sentinels, change).await;
                    if let Ok(version) = result {
                        let known = topology.borrow().clone();
                        let text = bytes::Bytes::from(version.to_string());
                        let others = siblings::ask(siblings::VERSION, &known, &own, &proof, text);
                        tokio::join!(workers.reach(topology, version), others);
                    }
                    workers
                        .tell(worker, ToWorker::Shell(instance, ToShell::Proposed { ask, result }));
                });
            }
            FromWorker::RenewSession { instance, worker, expired: id } => {
                self.register(registration::Input::Expired { instance, worker, id });
            }
        }
    }

    /// Tells the registration something and carries out what it wants.
    fn register(&mut self, input: registration::Input) {
        let mut effects = Vec::new();
        self.registration.step(input, &mut effects);
        for effect in effects {
            match effect {
                registration::Effect::Begin { instance, worker, id } => {
                    self.workers.tell(worker, ToWorker::NewSession(instance, id));
                }
                registration::Effect::Register(request) => {
                    let (sentinels, told) = (self.sentinels.clone(), self.answers.0.clone());
                    let client_addr = self.client_addr.clone();
                    let (admin_addr, tls) =
                        (self.admin_addr.borrow().present.to_string(), self.tls.is_some());
                    let founding = self.topology.borrow().founding().0;
                    let request = v1::RegisterProxyRequest {
                        client_addr,
                        admin_addr,
                        former_admin_addrs: self
                            .admin_addr
                            .borrow()
                            .former
                            .iter()
                            .map(ToString::to_string)
                            .collect(),
                        tls,
                        founding,
                        ..request
                    };

                    tokio::spawn(async move {
                        let v1::RegisterProxyReply { proxy_id, workers, .. } =
                            register(&sentinels, request).await;

                        tracing::info!(proxy_id, new_ids = workers.len(), "registered again");
                        let _ = told.send(registration::Input::Registered { proxy_id, workers });
                    });
                }
            }
        }
    }

    /// Sends a heartbeat without waiting for it here: a sentinel that is away must not keep the
    /// topology from the workers. Nor does it wait for those who have not given their `counts` since the last one.
    fn beat(
        &self,
        failovers: Vec<v1::ProxyFailoverReport>,
        counts: Vec<oneshot::Receiver<Vec<(InstanceId, v1::Traffic)>>>,
    ) {
        let (sentinels, told) = (self.sentinels.clone(), self.answers.0.clone());
        let proxy_id = self.registration.proxy_id();
        let required = self.proof.mtls.is_required();
        let tls = self.proof.mtls.expiry_s().map(|expiry_s| v1::InternalTls { expiry_s, required });
        let mut by_instance = BTreeMap::<InstanceId, v1::Traffic>::new();
        let parts = counts.into_iter().filter_map(|mut count| count.try_recv().ok()).flatten();
        for (instance, part) in parts.filter(|(_, part)| *part != v1::Traffic::default()) {
            let traffic = by_instance.entry(instance).or_default();
            traffic.commands += part.commands;
            traffic.crossed += part.crossed;
            traffic.meetings.extend(part.meetings);
            for (prefix, count) in part.others {
                *traffic.others.entry(prefix).or_default() += count;
            }
        }
        let request = v1::ProxyHeartbeatRequest {
            proxy_id,
            failovers,
            tls,
            clients_expiry_s: self.tls.as_ref().map(|tls| tls.expiry().as_secs()),
            traffic: Some(by_instance.remove(&InstanceId::DEFAULT).unwrap_or_default()),
            instance_traffic: by_instance.into_iter().map(|(id, it)| (id.0, it)).collect(),
            admin_addr: self.admin_addr.borrow().present.to_string(),
            founding: self.topology.borrow().founding().0,
            unbound_ports: crate::ports::unbound(),
            ..Default::default()
        };
        let superseded = Arc::clone(&self.superseded);
        tokio::spawn(async move {
            let asked = holdfast_platform::clock::monotonic();
            match sentinels.proxy_heartbeat(request).await {
                Ok(reply) if reply.superseded => superseded.notify_one(),
                Ok(v1::ProxyHeartbeatReply { known, time_us, .. }) => {
                    crate::clock::hear(asked, time_us);
                    let _ = told.send(registration::Input::Beaten { proxy_id, known });
                }
                Err(error) => tracing::debug!(%error, "heartbeat failed"),
            }
        });
    }
}

/// Brings a client's change to the sentinels; the version of a topology that has it.
async fn propose(sentinels: &SentinelClient, change: Change) -> Result<u64, ChangeError> {
    let answer = match change {
        Change::Settings(settings) => {
            sentinels.set_settings(settings).await.map(|reply| reply.version)
        }
        Change::Users(changes) => sentinels.change_users(changes).await.map(|reply| reply.version),
    };
    answer.map_err(|error| match error {
        ClientError::Refused(status) if status.code() == tonic::Code::Aborted => ChangeError::Stale,
        ClientError::Refused(status) => ChangeError::Refused(status.message().to_owned()),
        ClientError::Unavailable { .. } => ChangeError::Unavailable,
    })
}
