//! The `Sentinel` gRPC service. Any member serves the topology and the history; everything that
//! changes or judges goes to the leader, whose address a follower puts into its refusal.

mod feed;
mod instances;
pub(crate) mod roles;
mod statuses;
mod turns;

use std::collections::BTreeMap;
use std::error::Error as _;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::clock;
use holdfast_platform::config_file::{same_secret, to_hex};
use holdfast_platform::mtls::Role;
use holdfast_proto::ids::{InstanceId, NodeId, ProxyId, RaftId, SentinelId, ShardId};
use holdfast_proto::sentinel_client::LEADER_HINT;
use holdfast_proto::v1;
use holdfast_proto::v1::sentinel_server::Sentinel as Api;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::Stream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

use crate::control::observer::Input;
use crate::control::proxies;
use crate::health::view::Primary;
use crate::jobs::reseed;
use crate::jobs::reshard::plan;
use crate::metadata::backups::{BackupChange, BackupStep, BeginBackup};
use crate::metadata::command::{
    AmendFailover, ChangeUsers, RecordEvent, RegisterNode, RemoveNode, SetDuty, SetSettings,
};
use crate::metadata::resharding::ReshardStep;
use crate::metadata::{Command, Outcome, Rejection};
use crate::raft::group::{ProposeError, Published};
use crate::reports;
use crate::schedule::dry_run;
use crate::schedule::plans::Wanted;
use crate::server::certificates;
use crate::server::instance::{Instance, Instances};
use crate::server::jobs::backup;
use crate::server::recall::{Inquiry, OPERATOR};
use crate::server::shared::Sentinel;
use instances::Scope;
use turns::{Turn, Turns};

/// Settings in one request; Redis has some 200 parameters.
const SETTINGS_MAX: usize = 512;
const SETTING_LEN_MAX: usize = 64 * 1024;
/// Only an operator knows which of the two has the data.
const TWO_FOUNDINGS: &str = "this node's data directory and those of the sentinels are from different bootstraps of the cluster, as \
 after a start without volumes. Start all sentinels and nodes on the directories that have the data, then \
 restart the proxies. If those of the sentinels are lost, start them on empty ones, then only the nodes that \
 have data, and run `holdfast recover sentinels`";

/// Within the time that a node gives an attempt to register.
const SUCCESSION_MAX: Duration = Duration::from_millis(800);

/// A sentinel that starts finds the others within this time.
const LOOK_AROUND: Duration = Duration::from_secs(2);

pub(crate) struct Service {
    sentinel: Arc<Sentinel>,
    instances: Arc<Instances>,
    /// Held from the check of a change that reserves memory to its outcome.
    reserving: tokio::sync::Mutex<()>,
    began: Instant,
    turns: Turns,
}

type Answer<T> = Result<Response<T>, Status>;

impl Service {
    pub(crate) fn new(instances: Arc<Instances>) -> Self {
        let sentinel = Arc::clone(&instances.sentinel);
        Self {
            sentinel,
            instances,
            reserving: Default::default(),
            began: Instant::now(),
            turns: Turns::new(),
        }
    }

    fn check(&self, secret: &[u8]) -> Result<(), Status> {
        if same_secret(secret, &self.sentinel.secret) {
            Ok(())
        } else {
            Err(Status::unauthenticated("wrong cluster secret"))
        }
    }

    fn check_cluster(&self, secret: &[u8], cluster_id: &[u8]) -> Result<(), Status> {
        if cluster_id != self.sentinel.cluster_id {
            let ours = &self.sentinel.cluster_id;
            // A stranger's may be of any length.
            let theirs = cluster_id.get(..ours.len()).unwrap_or(cluster_id);
            let (theirs, ours) = (to_hex(theirs), to_hex(ours));
            let text = format!("this is a sentinel of cluster {ours}, not of {theirs}");
            return Err(Status::unauthenticated(text));
        }
        self.check(secret)
    }

    fn check_leader(&self) -> Result<(), Status> {
        if self.sentinel.group.leads() { Ok(()) } else { Err(self.not_leader()) }
    }

    fn not_leader(&self) -> Status {
        let own = self.sentinel.config.id;
        let mut status = Status::failed_precondition(format!("sentinel {own} does not lead"));
        let hint = self.sentinel.leader_addr().unwrap_or_default();
        if let Ok(hint) = hint.parse() {
            status.metadata_mut().insert(LEADER_HINT, hint);
        }
        status
    }

    async fn propose(&self, command: Command) -> Result<Outcome, Status> {
        self.propose_for(String::new(), command).await
    }

    /// By order of an operator.
    async fn propose_for(&self, author: String, command: Command) -> Result<Outcome, Status> {
        self.check_not_waiting(&command)?;
        self.sentinel.group.propose_for(author, command).await.map_err(|error| self.failure(error))
    }

    /// The same for what may change users or passwords.
    async fn propose_checked(
        &self,
        instance: &Instance,
        author: String,
        command: Command,
    ) -> Result<Outcome, Status> {
        let turn = self.turn_for(&command).await?;
        self.propose_in(turn, instance, author, command).await
    }

    async fn turn_for(&self, command: &Command) -> Result<Turn, Status> {
        self.check_leader()?;
        self.turns.wait(command).await.ok_or_else(|| self.failure(ProposeError::Busy))
    }

    async fn propose_in(
        &self,
        turn: Turn,
        instance: &Instance,
        author: String,
        command: Command,
    ) -> Result<Outcome, Status> {
        let group = self.sentinel.group.clone();
        let metadata = instance.published().metadata;
        metadata.check_users(&command).map_err(|it| refusal(&it))?;
        let command = command.of_instance(instance.id);
        self.check_not_waiting(&command)?;
        // The change goes on though its asker gives up, and so does its turn.
        let outcome = tokio::spawn(async move {
            let _turn = turn;
            group.propose_for(author, command).await
        });
        outcome.await.unwrap_or(Err(ProposeError::Unknown)).map_err(|error| self.failure(error))
    }

    /// Not part of applying the registration: sentinels of an earlier release would apply it all the same.
    fn check_architecture(&self, node: &v1::NodeInfo) -> Result<(), Status> {
        let checked = self.sentinel.group.published().topology.check_architecture(node);
        checked.map_err(|refusal| Status::failed_precondition(refusal.to_string()))
    }

    fn check_not_waiting(&self, command: &Command) -> Result<(), Status> {
        if !self.sentinel.awaits_operator(command) {
            return Ok(());
        }
        let text = format!("the sentinels wait for {OPERATOR}");
        Err(match command {
            // A node that is refused ends.
            Command::RegisterNode(_) => Status::unavailable(text),
            _ => Status::failed_precondition(text),
        })
    }

    fn failure(&self, error: ProposeError) -> Status {
        match error {
            ProposeError::NotLeader => self.not_leader(),
            ProposeError::Busy | ProposeError::Unknown => Status::unavailable(error.to_string()),
            ProposeError::Rejected(rejection) => refusal(&rejection),
        }
    }

    /// A node that starts again may be quicker than the notice that its former process has ended.
    async fn await_place(&self, node: &v1::NodeInfo) -> Result<(), Status> {
        let deadline = Instant::now() + SUCCESSION_MAX;
        loop {
            let now = clock::monotonic();
            self.sentinel.step(Input::Seen(self.sentinel.sight.take(now)));
            let occupied = self.sentinel.observer().view().occupied(now, node);
            match occupied {
                None => return Ok(()),
                Some(reason) if Instant::now() >= deadline => {
                    return Err(Status::already_exists(reason));
                }
                Some(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    }

    /// A node may know more than these sentinels. Then it starts as if none had answered.
    fn check_memory(&self, known: Option<&v1::Topology>) -> Result<(), Status> {
        let own = self.sentinel.group.published().topology;
        if known.is_some_and(|known| known.founding().differs_from(own.founding())) {
            return Err(Status::permission_denied(TWO_FOUNDINGS));
        }
        let ahead = known.filter(|known| !known.shards.is_empty() && known.rank() > own.rank());
        // A leader that has only begun may not have applied its log yet.
        if ahead.is_some() && own.sentinel_leader != self.sentinel.config.id {
            return Err(Status::unavailable("this sentinel has only begun to lead"));
        }
        ahead.into_iter().for_each(|known| self.sentinel.reminder.keep(known, &own));
        // A new node would get the id of another one.
        if ahead.is_some() || own.shards.is_empty() && self.forgotten().is_some() {
            return Err(Status::unavailable(format!("the sentinels wait for {OPERATOR}")));
        }
        Ok(())
    }

    fn forgotten(&self) -> Option<v1::Topology> {
        self.sentinel.reminder.beside(&self.sentinel.group.published().topology)
    }

    async fn recall(&self, order: v1::RefoundSentinelsRequest) -> Result<(), Status> {
        let brought = self.forgotten();
        let brought =
            brought.ok_or_else(|| Status::aborted("no node knows more than this sentinel"))?;
        let inquiry = Inquiry::make(&self.sentinel.orders, &brought).await;
        let own = self.sentinel.group.published().topology;
        let newest = inquiry.verdict(&own, &order.lost).map_err(Status::aborted)?;
        self.propose_for(order.author, Command::Recall(Box::new(newest))).await?;
        // It may be of a node that was given up.
        self.sentinel.reminder.forget();
        Ok(())
    }

    /// An operator has decided about a record that may have been answered.
    async fn set_aside(
        &self,
        author: String,
        shard: u32,
        index: u64,
    ) -> Answer<v1::RecoverShardReply> {
        let order = reseed::set_aside(self.sentinel.observer().view(), ShardId(shard), index);
        let order = order.ok_or_else(|| {
            let text = format!("shard {shard} is not stalled at log entry {index}");
            Status::failed_precondition(text)
        })?;
        let node = order.node;
        let addr = self.sentinel.addressee(node);
        let addr = addr.ok_or_else(|| Status::not_found(format!("node {node} is gone")))?;
        let reply = self.sentinel.orders.order(&addr, &order).await;
        let reply = reply.map_err(|status| Status::unavailable(status.message()))?;
        if !reply.done {
            return Err(Status::failed_precondition(reply.reason));
        }
        let text = format!(
            "an operator quarantined the record in log entry {index}, though it may have been answered"
        );
        self.note(author, "record-given-up", shard, node.0, text).await;
        Ok(Response::new(v1::RecoverShardReply { done: true, ..Default::default() }))
    }

    async fn note(&self, author: String, kind: &str, shard: u32, node: u64, text: String) {
        let kind = kind.to_owned();
        let event = Command::RecordEvent(RecordEvent { kind, shard, node, text });
        if let Err(error) = self.sentinel.group.propose_for(author, event).await {
            tracing::info!(%error, "event not recorded");
        }
    }
}

#[tonic::async_trait]
impl Api for Service {
    async fn register_node(
        &self,
        request: Request<v1::RegisterNodeRequest>,
    ) -> Answer<v1::RegisterNodeReply> {
        let request = request.into_inner();
        self.check_cluster(&request.secret, &request.cluster_id)?;
        self.check_leader()?;
        self.check_memory(request.known.as_ref())?;
        let node = request.node.unwrap_or_default();
        self.check_architecture(&node)?;
        self.await_place(&node).await?;
        if request.address_elsewhere
            && let Some(owner) = self.sentinel.observer().view().only_copy_at_address_of(&node)
        {
            return Err(Status::already_exists(format!(
                "{} is the address of node {owner:#}, which has the only replica of a shard, and this node \
                 does not listen there: is its advertise-host right? If that machine is gone for good, \
                 remove it first: `holdfast node remove {owner:#} --force`",
                node.peer_addr
            )));
        }
        // A step of its own for the event.
        let displaced = self.sentinel.observer().view().displaced(&node);
        if let Some(other) = displaced {
            let (id, mover) = (other.id, node.id);
            // That one may have moved too by now; this one would take a refusal for its own, and end.
            let proposed = self.propose(Command::RegisterNode(RegisterNode::new(other))).await;
            proposed.map_err(|refusal| Status::unavailable(refusal.message()))?;
            let text = format!(
                "node {mover} has moved to the address of node {id}: start that one at another address, or remove it with `holdfast node remove {id}`"
            );
            self.note(String::new(), "node-displaced", 0, id, text).await;
        }
        let command = Command::RegisterNode(RegisterNode::new(node.clone()));
        let turn = self.turn_for(&command).await?;
        // Again in its turn: the nodes of a new cluster register at the same time.
        self.check_architecture(&node)?;
        let Outcome::NodeRegistered { id } =
            self.propose_in(turn, &self.instances.default(), String::new(), command).await?
        else {
            return Err(Status::internal("registration gave no id"));
        };
        let topology = Some(roles::for_node(self.sentinel.topology_seen()));
        let (time_us, earliest_us) = self.sentinel.sight.times_us();
        Ok(Response::new(v1::RegisterNodeReply { id, topology, time_us, earliest_us }))
    }

    async fn remember_folder(
        &self,
        request: Request<v1::RememberFolderRequest>,
    ) -> Answer<v1::FolderMemory> {
        let request = request.into_inner();
        self.check_cluster(&request.secret, &request.cluster_id)?;
        let topology = self.sentinel.group.published().topology;
        Ok(Response::new(self.sentinel.sight.ages.remember(&request.instance, &topology)))
    }

    async fn register_proxy(
        &self,
        request: Request<v1::RegisterProxyRequest>,
    ) -> Answer<v1::RegisterProxyReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check_cluster(&request.secret, &request.cluster_id)?;
        self.check_leader()?;
        let command =
            proxies::register(self.sentinel.sight.now(), self.sentinel.observer().view(), request);
        let command = command.map_err(Status::unavailable)?;
        let Outcome::ProxyRegistered { id, workers } = self.propose(command).await? else {
            return Err(Status::internal("registration gave no id"));
        };
        let topology = scope.show(self.sentinel.topology_seen());
        Ok(Response::new(v1::RegisterProxyReply { proxy_id: id, workers, topology }))
    }

    type WatchTopologyStream = Pin<Box<dyn Stream<Item = Result<v1::Topology, Status>> + Send>>;

    async fn watch_topology(
        &self,
        request: Request<v1::WatchTopologyRequest>,
    ) -> Answer<Self::WatchTopologyStream> {
        let scope = Scope::of(&request);
        let is_node = request.get_ref().is_node || roles::comes_from(&request, Role::Node);
        // A node that missed a shard would remove its replica.
        let shown = move |topology| {
            if is_node { Some(roles::for_node(topology)) } else { scope.show(topology) }
        };
        let request = request.into_inner();
        self.check_cluster(&request.secret, &request.cluster_id)?;
        let (to, stream) = mpsc::channel(1);
        let feed = feed::run(self.sentinel.group.watch(), request.from_version, shown, to);
        let mut is_behind = self.sentinel.is_behind.subscribe();
        // When the stream ends, its watcher goes to the next sentinel.
        tokio::spawn(async move {
            tokio::select! {
                () = feed => {}
                _ = is_behind.wait_for(|is_behind| *is_behind) => {}
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(stream))))
    }

    async fn proxy_heartbeat(
        &self,
        request: Request<v1::ProxyHeartbeatRequest>,
    ) -> Answer<v1::ProxyHeartbeatReply> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()
            .inspect_err(|_| self.sentinel.observer().pass_heartbeat_on(&request))?;
        let foreign = proxies::answer_if_foreign(
            clock::monotonic(),
            self.sentinel.observer().view(),
            &request,
        );
        if let Some(reply) = foreign {
            return Ok(Response::new(reply));
        }
        let id = request.proxy_id;
        let topology = Arc::clone(&self.sentinel.group.published().topology);
        if proxies::is_of_another(&topology, id, &request.admin_addr) {
            return Ok(Response::new(v1::ProxyHeartbeatReply::default()));
        }
        let known = topology.proxies.iter().any(|proxy| proxy.id == id);
        self.sentinel.step(Input::Proxy(ProxyId(id)));
        self.sentinel.note_unbound_ports(ProxyId(id), request.unbound_ports);
        self.sentinel.sight.certificates.note_proxy(id, request.tls, request.clients_expiry_s);
        self.instances.default().traffic().hear(clock::monotonic(), ProxyId(id), request.traffic);
        for (instance, traffic) in request.instance_traffic {
            if let Some(instance) = self.instances.get(InstanceId(instance)) {
                instance.traffic().hear(clock::monotonic(), ProxyId(id), Some(traffic));
            }
        }
        for seen in request.failovers {
            let amend = Command::AmendFailover(AmendFailover { seen: Some(seen) });
            if let Err(error) = self.sentinel.group.propose(amend).await {
                tracing::debug!(proxy = id, %error, "failover report not recorded");
            }
        }
        let time_us = self.sentinel.sight.time_us();
        Ok(Response::new(v1::ProxyHeartbeatReply { known, superseded: false, time_us }))
    }

    async fn report_primary(
        &self,
        request: Request<v1::ReportPrimaryRequest>,
    ) -> Answer<v1::ReportPrimaryReply> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()?;
        let primary = Primary { term: request.term, node: NodeId(request.node) };
        let v1::ReportPrimaryRequest { shard, term, node, .. } = request;
        tracing::info!(shard, term, node, "primary reported");
        // Whether the former one was lost or has handed over is told by how lately it was heard.
        let seen = Input::Seen(self.sentinel.sight.take(clock::monotonic()));
        self.sentinel.step_soon([seen, Input::Primary { shard: ShardId(shard), primary }]).await;
        Ok(Response::new(v1::ReportPrimaryReply {}))
    }

    async fn report_amnesia(
        &self,
        request: Request<v1::ReportAmnesiaRequest>,
    ) -> Answer<v1::ReportAmnesiaReply> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()?;
        tracing::warn!(
            node = request.node,
            shard = request.shard,
            raft_id = request.raft_id,
            reason = request.reason,
            "replica lost its data"
        );
        self.sentinel.step(Input::Amnesia(request));
        Ok(Response::new(v1::ReportAmnesiaReply {}))
    }

    async fn report_event(
        &self,
        request: Request<v1::ReportEventRequest>,
    ) -> Answer<v1::ReportEventReply> {
        let scope = Scope::of(&request);
        let v1::ReportEventRequest { secret, node, shard, kind, text } = request.into_inner();
        self.check(&secret)?;
        let event = Command::RecordEvent(RecordEvent { kind, shard, node, text });
        self.propose(event.of_instance(self.instance(&scope)?.id)).await?;
        Ok(Response::new(v1::ReportEventReply {}))
    }

    async fn status(&self, request: Request<v1::StatusRequest>) -> Answer<v1::StatusReply> {
        let scope = Scope::of(&request);
        self.check(&request.into_inner().secret)?;
        // Without any leader this sentinel's own view is better than none, once it has one; or at least what it waits
        // for, if that lasts.
        let waits = || {
            self.began.elapsed() > LOOK_AROUND
                && !self.sentinel.group.published().waits_for.is_empty()
        };
        let must_do = || {
            self.sentinel.leader_addr().is_none()
                && (self.sentinel.observer().has_looked_around() || waits())
        };
        if !self.sentinel.group.leads() && !must_do() {
            return Err(self.not_leader());
        }
        let mut sentinels = self.sentinel.observer().sentinels(clock::monotonic());
        if self.forgotten().is_some() {
            let own = sentinels.iter_mut().filter(|s| s.sentinel == self.sentinel.config.id);
            own.for_each(|own| OPERATOR.clone_into(&mut own.waits_for));
        }
        let (instance, topology) = (self.instance(&scope)?, self.sentinel.topology_seen());
        let resharded = topology.resharding.as_ref().filter(|_| scope.is_installation());
        let resharded = resharded.map_or(instance.id, |resharding| InstanceId(resharding.instance));
        let mut resharding = self.sentinel.observer().resharding(resharded);
        let mut copies = self.sentinel.observer().copies();
        self.sentinel.name_nodes(resharding.iter_mut().map(|it| &mut it.trouble));
        self.sentinel.name_nodes(copies.iter_mut().map(|it| &mut it.progress));
        let others =
            if scope.is_installation() { self.instances.all().split_off(1) } else { Vec::new() };
        let whole = v1::StatusReply {
            topology: Some(topology),
            nodes: self.sentinel.node_statuses(),
            sentinels,
            proxies: self.sentinel.proxy_statuses(),
            certificates: self.sentinel.certificate_statuses(),
            copies,
            sentinel_leader: self.sentinel.group.published().leader.unwrap_or(SentinelId(0)).0,
            instance_backups: others
                .iter()
                .filter_map(|it| Some((it.id.0, backup::status(it)?)))
                .collect(),
            // After the topology: an instance that has just gone is in both, and not in neither.
            deleted: self.sentinel.group.published().metadata.deleted().to_vec(),
            ..Default::default()
        };
        let shown = if scope.is_installation() { Some(whole) } else { whole.view(instance.id) };
        let shown = shown.ok_or_else(|| refusal(&Rejection::UnknownInstance))?;
        let traffic = Some(instance.traffic().report(clock::monotonic()));
        Ok(Response::new(v1::StatusReply {
            traffic,
            resharding,
            backups: backup::status(&instance),
            ..shown
        }))
    }

    async fn events(&self, request: Request<v1::EventsRequest>) -> Answer<v1::EventsReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check(&request.secret)?;
        let Published { metadata, topology, .. } = match scope.is_installation() {
            true => self.sentinel.group.published(),
            false => self.instance(&scope)?.published(),
        };
        let events = metadata.events_after(request.after_id, request.limit as usize);
        let events = events.map(|event| reports::named_event(&topology, event)).collect();
        Ok(Response::new(v1::EventsReply { events }))
    }

    async fn failover(&self, request: Request<v1::FailoverRequest>) -> Answer<v1::FailoverReply> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()?;
        let report = self
            .sentinel
            .hand_over(request.author, ShardId(request.shard), NodeId(request.to_node))
            .await;
        let report = report.map_err(|reason| match self.check_leader() {
            Ok(()) => Status::aborted(self.sentinel.named(&reason)),
            Err(not_leader) => not_leader,
        })?;
        Ok(Response::new(v1::FailoverReply { report: Some(report) }))
    }

    async fn restart_replica(
        &self,
        request: Request<v1::RestartReplicaRequest>,
    ) -> Answer<v1::RestartReplicaReply> {
        let request = request.into_inner();
        let (shard, node) = (request.shard, request.node);
        self.check(&request.secret)?;
        self.check_leader()?;
        let hosts = self
            .sentinel
            .observer()
            .view()
            .shard(ShardId(shard))
            .is_some_and(|s| s.replicas.iter().any(|r| r.node == node));
        if !hosts {
            let text = format!("node {node} has no replica of shard {shard}");
            return Err(Status::not_found(self.sentinel.named(&text)));
        }
        let addr = self.sentinel.addressee(NodeId(node));
        let addr = addr.ok_or_else(|| Status::not_found(format!("node {node} is gone")))?;
        let restarted = self.sentinel.orders.restart_replica(&addr, ShardId(shard)).await;
        restarted.map_err(|status| {
            let text = self.sentinel.named(&format!("node {node}: {}", status.message()));
            let is_down = self.sentinel.observer().view().verdict(NodeId(node)).is_down();
            // It may be this sentinel that is cut off: whoever leads next is asked again.
            if status.source().is_some() && !is_down {
                Status::unavailable(text)
            } else {
                Status::aborted(text)
            }
        })?;
        let text = format!("replica of shard {shard} on node {node} restarted by an operator");
        self.note(request.author, "replica-restarted", shard, node, text).await;
        Ok(Response::new(v1::RestartReplicaReply {}))
    }

    async fn remove_node(
        &self,
        request: Request<v1::RemoveNodeRequest>,
    ) -> Answer<v1::RemoveNodeReply> {
        let v1::RemoveNodeRequest { secret, node, author } = request.into_inner();
        self.check(&secret)?;
        self.check_leader()?;
        let removal =
            dry_run::removal(clock::monotonic(), self.sentinel.observer().view(), NodeId(node));
        removal.map_err(|text| Status::failed_precondition(self.sentinel.named(&text)))?;
        self.propose_for(author, Command::RemoveNode(RemoveNode { node })).await?;
        Ok(Response::new(v1::RemoveNodeReply {}))
    }

    async fn drain_node(
        &self,
        request: Request<v1::DrainNodeRequest>,
    ) -> Answer<v1::DrainNodeReply> {
        roles::check_drain(&request)?;
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()?;
        let (node, duty, incarnation) = (request.node, request.duty(), request.incarnation);
        let mut reply = match incarnation {
            0 => dry_run::drain(self.sentinel.observer().view(), NodeId(node), duty),
            // It goes in any case.
            _ => v1::DrainNodeReply::default(),
        };
        self.sentinel.name_nodes(reply.steps.iter_mut().chain(&mut reply.obstacles));
        // A drain outlasts a restart.
        let is_moot =
            incarnation != 0 && dry_run::is_drained(self.sentinel.observer().view(), NodeId(node));
        if reply.obstacles.is_empty() && !request.dry_run && !is_moot {
            let duty = duty.into();
            let command = Command::SetDuty(SetDuty { node, duty, incarnation });
            self.propose_for(request.author, command).await?;
        }
        Ok(Response::new(reply))
    }

    async fn set_plan(&self, request: Request<v1::SetPlanRequest>) -> Answer<v1::SetPlanReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()?;
        let _reserving = self.reserving.lock().await;
        let instance = self.instance(&scope)?;
        let view = instance.view();
        let mut reply = dry_run::plan(&view, &request);
        self.sentinel.name_nodes(reply.steps.iter_mut().chain(&mut reply.obstacles));
        if !reply.obstacles.is_empty() || request.dry_run {
            return Ok(Response::new(reply));
        }
        let wanted = Wanted::of(&view.topology, &request).map_err(Status::invalid_argument)?;
        for command in wanted.commands(&view.topology.spec.clone().unwrap_or_default()) {
            self.propose_for(request.author.clone(), command.of_instance(instance.id)).await?;
        }
        Ok(Response::new(reply))
    }

    async fn reshard(&self, request: Request<v1::ReshardRequest>) -> Answer<v1::ReshardReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check(&request.secret)?;
        self.check_leader()?;
        let (instance, mut reply) = (self.instance(&scope)?, v1::ReshardReply::default());
        let mut step = request.order.as_ref().and_then(plan::steering);
        if step.is_none() && instance.published().topology.last_reshard_nonce == Some(request.nonce)
        {
            reply.steps.push("the resharding has begun".to_owned());
        } else if step.is_none() {
            match crate::server::jobs::reshard::make_plan(&instance, &request).await {
                Ok(Some(begin)) => {
                    reply.steps = plan::describe(&instance.view(), &begin);
                    step = Some(ReshardStep::Begin(begin));
                }
                Ok(None) => {}
                Err(obstacle) => reply.obstacles.push(obstacle),
            }
        }
        self.sentinel.name_nodes(reply.steps.iter_mut().chain(&mut reply.obstacles));
        if let Some(step) = step.filter(|_| !request.dry_run) {
            self.propose_for(request.author, Command::from(step).of_instance(instance.id)).await?;
        }
        Ok(Response::new(reply))
    }

    async fn recover_shard(
        &self,
        request: Request<v1::RecoverShardRequest>,
    ) -> Answer<v1::RecoverShardReply> {
        let request = request.into_inner();
        let shard = request.shard;
        self.check(&request.secret)?;
        self.check_leader()?;
        if request.set_aside_index != 0 {
            return self.set_aside(request.author, shard, request.set_aside_index).await;
        }
        let (mut remains, command) = {
            let observer = self.sentinel.observer();
            let remains = observer.remains(ShardId(shard));
            let remains =
                remains.ok_or_else(|| Status::not_found(format!("there is no shard {shard}")))?;
            let info = observer.view().shard(ShardId(shard));
            if info.is_some_and(|info| {
                reseed::is_done(info, RaftId(request.from_raft_id))
                    || reseed::is_restored(info, request.restore_epoch, &remains.gone)
            }) {
                let refusal = String::new();
                return Ok(Response::new(v1::RecoverShardReply { refusal, done: true, ..remains }));
            }
            let from = remains.copies.first().filter(|copy| copy.raft_id == request.from_raft_id);
            let info = observer.view().shard(ShardId(shard)).filter(|_| remains.refusal.is_empty());
            let command = match request.restore_epoch {
                0 => info.zip(from).map(|(i, from)| reseed::command(observer.view(), i, *from)),
                epoch if epoch != remains.restore_epoch => None,
                _ => info.and_then(|info| reseed::from_backups(observer.view(), info)),
            };
            (remains, command)
        };
        if let Some(command) = command {
            self.propose_for(request.author, Command::RefoundShard(command)).await?;
            remains.done = true;
        } else if (request.from_raft_id, request.restore_epoch) != (0, 0)
            && remains.refusal.is_empty()
        {
            remains.refusal = "its replicas have changed meanwhile: look again".to_owned();
        }
        self.sentinel.name_nodes([&mut remains.refusal]);
        Ok(Response::new(remains))
    }

    async fn set_settings(
        &self,
        request: Request<v1::SetSettingsRequest>,
    ) -> Answer<v1::SetSettingsReply> {
        let scope = Scope::of(&request);
        roles::check_settings(&request)?;
        let request = request.into_inner();
        self.check(&request.secret)?;
        let too_long = |(k, v): (&String, &String)| k.len() + v.len() > SETTING_LEN_MAX;
        if request.settings.len() > SETTINGS_MAX || request.settings.iter().any(too_long) {
            return Err(Status::invalid_argument("too many settings, or too long ones"));
        }
        for (name, value) in &request.settings {
            if name.eq_ignore_ascii_case(holdfast_proto::parameters::REQUIREPASS) {
                holdfast_proto::acl::check_login("password", value)
                    .map_err(Status::invalid_argument)?;
            }
        }
        let settings: BTreeMap<String, String> = request.settings.into_iter().collect();
        let has_rules =
            settings.keys().any(|it| it.eq_ignore_ascii_case(holdfast_proto::placement::SETTING));
        let has_maxmemory = settings.keys().any(|name| name.eq_ignore_ascii_case("maxmemory"));
        let change = Command::SetSettings(SetSettings { settings });
        let (instance, turn) = (self.instance(&scope)?, self.turn_for(&change).await?);
        let _reserving = if has_maxmemory { Some(self.reserving.lock().await) } else { None };
        self.check_reservation(&instance, &change)?;
        // A resharding that begins from here on has the record refused.
        if has_rules && instance.published().topology.shards.len() > 1 {
            let text = "with several shards, co-location rules change by moving keys: use `holdfast colocation set`";
            return Err(Status::invalid_argument(text));
        }
        self.propose_in(turn, &instance, request.author, change).await?;
        let version = self.sentinel.group.published().topology.version;
        Ok(Response::new(v1::SetSettingsReply { version }))
    }

    async fn change_users(
        &self,
        request: Request<v1::ChangeUsersRequest>,
    ) -> Answer<v1::ChangeUsersReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check(&request.secret)?;
        if request.changes.len() > SETTINGS_MAX {
            let text = format!("more than {SETTINGS_MAX} users at once");
            return Err(Status::invalid_argument(text));
        }
        let change = Command::ChangeUsers(ChangeUsers { changes: request.changes });
        self.propose_checked(&*self.instance(&scope)?, request.author, change).await?;
        let version = self.sentinel.group.published().topology.version;
        Ok(Response::new(v1::ChangeUsersReply { version }))
    }

    async fn access(&self, request: Request<v1::AccessRequest>) -> Answer<v1::AccessReply> {
        let scope = Scope::of(&request);
        self.check(&request.into_inner().secret)?;
        self.check_leader()?;
        let metadata = self.instance(&scope)?.published().metadata;
        let operators = metadata.access().operators().to_vec();
        let credentials = metadata.access().credentials().to_vec();
        let groups = metadata.access().groups.clone();
        let time_us = self.sentinel.sight.time_us();
        Ok(Response::new(v1::AccessReply { operators, credentials, groups, time_us }))
    }

    async fn change_access(
        &self,
        request: Request<v1::ChangeAccessRequest>,
    ) -> Answer<v1::ChangeAccessReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check(&request.secret)?;
        let change = request.change.unwrap_or_default();
        let instance = self.instance(&scope)?;
        for step in instance.published().metadata.steps_before(&change) {
            let before = Command::ChangeAccess(v1::AccessChange { step: Some(step) });
            self.propose_checked(&instance, request.author.clone(), before).await?;
        }
        self.propose_checked(&instance, request.author, Command::ChangeAccess(change)).await?;
        Ok(Response::new(v1::ChangeAccessReply {}))
    }

    async fn begin_backup(
        &self,
        request: Request<v1::BeginBackupRequest>,
    ) -> Answer<v1::BeginBackupReply> {
        let scope = Scope::of(&request);
        let request = request.into_inner();
        self.check(&request.secret)?;
        let nonce = request.nonce;
        let step = Some(BackupStep::Begin(BeginBackup { nonce, due_ms: 0 }));
        let instance = self.instance(&scope)?;
        self.propose_for(
            request.author,
            Command::Backup(BackupChange { step }).of_instance(instance.id),
        )
        .await?;
        let metadata = instance.published().metadata;
        let backup = metadata.backups().by_nonce(nonce).cloned();
        Ok(Response::new(v1::BeginBackupReply { backup }))
    }

    async fn backups(&self, request: Request<v1::BackupsRequest>) -> Answer<v1::BackupsReply> {
        let scope = Scope::of(&request);
        self.check(&request.into_inner().secret)?;
        self.check_leader()?;
        let instance = self.instance(&scope)?;
        let mut backups = instance.published().metadata.backups().all().to_vec();
        let mut progress = instance.conductor().progress();
        self.sentinel.name_nodes(backups.iter_mut().map(|it| &mut it.error));
        self.sentinel.name_nodes(progress.iter_mut().map(|it| &mut it.trouble));
        Ok(Response::new(v1::BackupsReply { backups, progress }))
    }

    async fn create_instance(
        &self,
        request: Request<v1::CreateInstanceRequest>,
    ) -> Answer<v1::CreateInstanceReply> {
        self.check(&request.get_ref().secret)?;
        Ok(Response::new(v1::CreateInstanceReply {
            id: self.create(request.into_inner()).await?.0,
        }))
    }

    async fn delete_instance(
        &self,
        request: Request<v1::DeleteInstanceRequest>,
    ) -> Answer<v1::DeleteInstanceReply> {
        self.check(&request.get_ref().secret)?;
        self.delete(request.into_inner()).await?;
        Ok(Response::new(v1::DeleteInstanceReply {}))
    }

    async fn introduce(
        &self,
        request: Request<v1::SentinelIntroduction>,
    ) -> Answer<v1::SentinelIntroduction> {
        let other = request.into_inner();
        self.check_cluster(&other.secret, &other.cluster_id)?;
        let stored = self.sentinel.observer().stored(RaftId(other.raft_id));
        let answer = self.sentinel.group.introduce(other).await;
        let answer = answer.ok_or_else(|| Status::unavailable("this sentinel is busy"))?;
        let you_stored = answer.you_stored.max(stored);
        let forgotten_shards = self.forgotten().map_or(0, |known| known.shards.len() as u32);
        Ok(Response::new(v1::SentinelIntroduction { you_stored, forgotten_shards, ..answer }))
    }

    async fn refound_sentinels(
        &self,
        request: Request<v1::RefoundSentinelsRequest>,
    ) -> Answer<v1::RefoundSentinelsReply> {
        let request = request.into_inner();
        self.check(&request.secret)?;
        if request.from_nodes {
            self.recall(request).await?;
            return Ok(Response::new(v1::RefoundSentinelsReply {}));
        }
        let own = self.sentinel.group.logged().await;
        let own = own.ok_or_else(|| Status::aborted("this sentinel has no topology at hand"))?;
        // Nodes follow a new group whatever it lacks, and overwrite what they knew.
        if own.shards.is_empty() {
            return Err(Status::aborted(
                "this sentinel knows no shards: its group was bootstrapped on empty data directories. Start \
                 the sentinels on their former directories. If those are lost: start all on empty ones, \
                 restart a node, and run this command again",
            ));
        }
        let inquiry = Inquiry::make(&self.sentinel.orders, &own).await;
        inquiry.check_complete(&own, &request.lost).map_err(Status::aborted)?;
        let heard = inquiry.newest.map(Box::new);
        let refounded = self.sentinel.group.refound(RaftId(request.raft_id), heard).await;
        refounded.map_err(Status::failed_precondition)?;
        Ok(Response::new(v1::RefoundSentinelsReply {}))
    }

    async fn share_opinion(
        &self,
        request: Request<v1::SentinelOpinion>,
    ) -> Answer<v1::SentinelOpinion> {
        let opinion = request.into_inner();
        self.check(&opinion.secret)?;
        self.sentinel.sight.heard_sentinel(&opinion);
        self.sentinel.step(Input::Opinion(opinion));
        let own = self.sentinel.observer().opinion().clone();
        let tls = certificates::own(&self.sentinel.orders.mtls);
        Ok(Response::new(v1::SentinelOpinion { tls, unix_us: clock::wall_us(), ..own }))
    }
}

fn refusal(rejection: &Rejection) -> Status {
    let text = rejection.to_string();
    match rejection {
        Rejection::NotFounded => Status::unavailable(text),
        Rejection::UnknownNode(_)
        | Rejection::UnknownShard(_)
        | Rejection::UnknownReplica { .. }
        | Rejection::UnknownInstance
        | Rejection::UnknownProxy(_)
        | Rejection::UnknownFailover { .. } => Status::not_found(text),
        Rejection::AlreadyFounded | Rejection::ShardsExist | Rejection::InstanceExists(_) => {
            Status::already_exists(text)
        }
        Rejection::WrongInstance { .. } | Rejection::AnotherCluster => {
            Status::permission_denied(text)
        }
        Rejection::Invalid(_) => Status::invalid_argument(text),
        Rejection::SpecTooLong { .. } | Rejection::TooMany(..) => Status::resource_exhausted(text),
        Rejection::StaleEpoch { .. }
        | Rejection::StaleTerm { .. }
        | Rejection::StaleIncarnation { .. }
        | Rejection::StaleUser(_)
        | Rejection::UnknownLevel { .. }
        | Rejection::TooFewIntact { .. } => Status::aborted(text),
    }
}
