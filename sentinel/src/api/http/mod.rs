//! What operators reach in a browser or by programs: the dashboard and the HTTP API `/api/v1` behind it.
//!
//! It has a thread of its own, so that nothing that a browser asks for delays a failover. Reading and changing goes the
//! way of the command line's, through [`SentinelClient`]: any sentinel answers, and the one that leads acts. So the API
//! decides nothing but who may ask ([`admission`]).

mod actions;
mod admission;
mod answer;
mod backups;
mod budget;
mod errands;
mod figures;
mod files;
mod jobs;
mod keys;
mod query;
mod reads;
mod resharding;
mod resizing;

use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::Context;
use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use holdfast_platform::config_file::to_hex;
use holdfast_platform::http;
use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_platform::tls::{TlsFiles, TlsSettings};
use holdfast_proto::ids::InstanceId;
use holdfast_proto::internal;
use holdfast_proto::sentinel_client::SentinelClient;
use holdfast_proto::v1::{AccessReply, ClusterSpec, OperatorRole, StatusReply, Topology};
use tokio::signal::unix::{SignalKind, signal};

use super::history::History;
use crate::config::{Config, Dashboard};
use crate::metadata::Metadata;
use crate::raft::group::Published;
use crate::server::raft::handle::MetadataGroup;
use answer::Problem;

/// A sentinel that follows applies a change within milliseconds of the leader, or within an election.
const CATCH_UP_MAX: Duration = Duration::from_secs(5);

/// What all requests share.
pub(crate) struct Desk {
    /// What this sentinel itself knows: who the operators are, where the processes are.
    group: MetadataGroup,
    /// For everything else.
    sentinels: SentinelClient,
    history: Mutex<History>,
    /// Held while the status is fetched after a change: that has all users in it.
    settling: tokio::sync::Mutex<()>,
    asking_access: tokio::sync::Mutex<()>,
    /// Opens the proxies' admin ports.
    token: String,
    /// Opens the nodes' control ports.
    secret: bytes::Bytes,
    mtls: Mtls,
    /// Browsers do not tell clusters on one host apart by their ports.
    cookie: String,
    /// Browsers come by TLS.
    tls: bool,
    /// Offered by the pages when this sentinel stops answering.
    other_dashboards: Vec<String>,
}

impl Desk {
    /// The dashboard and the API are about the instance `default`.
    fn published(&self) -> Published {
        self.group.published().view(InstanceId::DEFAULT).unwrap_or_default()
    }

    /// As this sentinel has it, which is the newest but for some milliseconds.
    fn spec(&self) -> ClusterSpec {
        self.group.published().topology.spec.clone().unwrap_or_default()
    }

    /// The leader's status, once this sentinel knows all that is in it.
    async fn catch_up(&self) -> Result<StatusReply, Problem> {
        let status = self.sentinels.status().await?;
        let version = status.topology.as_ref().map_or(0, |topology| topology.version);
        self.applied(|topology| topology.version >= version).await?;
        Ok(status)
    }

    /// Operators, credentials and groups, which can be of megabytes. One at a time: the leader makes the answers for all sentinels.
    async fn access(&self) -> Result<AccessReply, Problem> {
        let turn = tokio::time::timeout(CATCH_UP_MAX, self.asking_access.lock()).await;
        let _turn =
            turn.map_err(|_| Problem::unavailable("too many ask for this at once: ask again"))?;
        Ok(self.sentinels.access().await?)
    }

    /// After a change, so that its caller's next request sees it. It is made even if this fails.
    async fn settle(&self) {
        if let Ok(_turn) = tokio::time::timeout(CATCH_UP_MAX, self.settling.lock()).await {
            let _ = self.catch_up().await;
        }
    }

    /// This sentinel's metadata, once they have a change that the leader has made.
    async fn applied(&self, has_it: impl Fn(&Topology) -> bool) -> Result<Arc<Metadata>, Problem> {
        let mut published = self.group.watch();
        match tokio::time::timeout(
            CATCH_UP_MAX,
            published.wait_for(|state| has_it(&state.topology)),
        )
        .await
        {
            Ok(Ok(state)) => Ok(Arc::clone(&state.metadata)),
            _ => Err(Problem::unavailable(
                "this sentinel is behind the others: ask another one for the jobs",
            )),
        }
    }

    fn history(&self) -> std::sync::MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Binds the port and answers until the process ends.
pub(crate) fn start(
    config: &Config,
    secret: &[u8],
    mtls: &Mtls,
    dashboard: &Dashboard,
    group: MetadataGroup,
) -> anyhow::Result<()> {
    let listener = std::net::TcpListener::bind(dashboard.listen)
        .with_context(|| format!("dashboard: bind {}", dashboard.listen))?;
    listener.set_nonblocking(true)?;
    let files = dashboard.tls_cert_file.clone().zip(dashboard.tls_key_file.clone());
    let files = files.map(|(cert, key)| TlsFiles { cert, key, client_ca: None, operator_ca: None });
    let tls = files.as_ref().map(TlsSettings::load).transpose().context("dashboard")?;
    // This one first: it answers also when it is the only one left.
    let (own, others): (Vec<_>, Vec<_>) = config.members.iter().partition(|m| m.id == config.id);
    let addrs = own.iter().chain(&others).map(|member| member.api_addr.clone());
    let desk = Arc::new(Desk {
        sentinels: SentinelClient::new(config.cluster_id.0.to_vec(), secret.to_vec(), addrs)
            .with_connector(grpc::connector(mtls, Role::Sentinel)),
        mtls: mtls.clone(),
        group,
        history: Mutex::default(),
        settling: tokio::sync::Mutex::default(),
        asking_access: tokio::sync::Mutex::default(),
        token: internal::token(secret),
        secret: secret.to_vec().into(),
        cookie: format!("holdfast-{}", &to_hex(&config.cluster_id.0)[..8]),
        tls: tls.is_some(),
        other_dashboards: config.other_dashboards(dashboard),
    });
    let runtime = holdfast_platform::runtime::of_one_thread()?;
    let serve = async move || {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        if let (Some(files), Some(tls)) = (files, tls.clone()) {
            tokio::spawn(tls.follow(files, signal(SignalKind::hangup())?));
        }
        tokio::spawn(figures::gather(Arc::clone(&desk)));
        http::serve_operators(listener, pages(desk), tls).await;
        anyhow::Ok(())
    };
    thread::Builder::new().name("dashboard".to_owned()).spawn(move || {
        if let Err(error) = runtime.block_on(serve()) {
            tracing::error!(error = format!("{error:#}"), "the dashboard ends");
        }
    })?;
    Ok(())
}

fn pages(desk: Arc<Desk>) -> Router {
    let budget = Arc::new(budget::Budget::default());
    let of = |role: OperatorRole, routes: Router<Arc<Desk>>| {
        let state = (Arc::clone(&desk), role);
        let routes = routes.route_layer(from_fn_with_state(Arc::clone(&budget), budget::keep));
        routes.route_layer(from_fn_with_state(state, admission::admit))
    };
    let api = Router::new()
        .merge(of(OperatorRole::Viewer, reads::for_viewers()))
        .merge(of(OperatorRole::Connector, reads::for_connectors()))
        .merge(of(OperatorRole::DbaOperator, reads::for_dba_operators()))
        .merge(of(OperatorRole::DbaOperator, actions::for_dba_operators()))
        .merge(of(OperatorRole::ClusterAdmin, actions::for_cluster_admins()))
        .merge(admission::session())
        .fallback(answer::unknown)
        .with_state(desk);
    Router::new().nest("/api/v1", api).merge(files::pages()).layer(from_fn(answer::harden))
}
