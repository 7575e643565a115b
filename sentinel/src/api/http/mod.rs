//! What operators reach in a browser or by programs: the dashboard and the HTTP API `/api/v1` behind it.
//!
//! It has a thread of its own, so that nothing that a browser asks for delays a failover. Reading and changing goes the
//! way of the command line's, through [`SentinelClient`]: any sentinel answers, and the one that leads acts. So the API
//! decides nothing but who may ask ([`admission`]), and about which instance ([`desk`]).

mod actions;
mod admission;
mod answer;
mod backups;
mod budget;
mod desk;
mod errands;
mod figures;
mod files;
mod instances;
mod jobs;
mod keys;
mod operators;
mod query;
mod reads;
mod resharding;
mod resizing;
mod secrets;
mod shared;

use std::sync::Arc;
use std::thread;

use anyhow::Context;
use axum::Router;
use axum::middleware::{from_fn, from_fn_with_state};
use holdfast_platform::config_file::to_hex;
use holdfast_platform::http;
use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_platform::tls::{TlsFiles, TlsSettings};
use holdfast_proto::internal;
use holdfast_proto::sentinel_client::SentinelClient;
use holdfast_proto::v1::OperatorRole::{ClusterAdmin, Connector, DbaOperator, Viewer};
use tokio::signal::unix::{SignalKind, signal};

use crate::config::{Config, Dashboard};
use crate::server::raft::handle::MetadataGroup;
use desk::About;
use shared::Shared;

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
    let shared = Arc::new(Shared {
        sentinels: SentinelClient::new(config.cluster_id.0.to_vec(), secret.to_vec(), addrs)
            .with_connector(grpc::connector(mtls, Role::Sentinel)),
        mtls: mtls.clone(),
        group,
        history: std::sync::Mutex::default(),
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
        tokio::spawn(figures::gather(Arc::clone(&shared)));
        http::serve_operators(listener, pages(shared), tls).await;
        anyhow::Ok(())
    };
    thread::Builder::new().name("dashboard".to_owned()).spawn(move || {
        if let Err(error) = runtime.block_on(serve()) {
            tracing::error!(error = format!("{error:#}"), "the dashboard ends");
        }
    })?;
    Ok(())
}

/// A handler gets at the cluster only through its request's [`desk::Desk`], so no route can be without these checks.
fn pages(shared: Arc<Shared>) -> Router {
    let budget = Arc::new(budget::Budget::default());
    let of = |role, about, routes: Router| {
        routes
            .route_layer(from_fn_with_state((Arc::clone(&shared), about), desk::prepare))
            .route_layer(from_fn_with_state(Arc::clone(&budget), budget::keep))
            .route_layer(from_fn_with_state((Arc::clone(&shared), role), admission::admit))
    };
    let api = Router::new()
        .merge(of(Viewer, About::Caller, reads::of_the_caller()))
        .merge(of(Viewer, About::Instance, reads::for_viewers()))
        .merge(of(Connector, About::Instance, reads::for_connectors()))
        .merge(of(DbaOperator, About::Instance, reads::for_dba_operators()))
        .merge(of(DbaOperator, About::Instance, actions::for_dba_operators()))
        .merge(of(ClusterAdmin, About::Instance, actions::for_cluster_admins()))
        .merge(of(DbaOperator, About::Installation, reads::of_the_installation()))
        .merge(of(ClusterAdmin, About::Installation, actions::on_the_installation()))
        .merge(admission::session().with_state(Arc::clone(&shared)))
        .fallback(answer::unknown);
    Router::new().nest("/api/v1", api).merge(files::pages()).layer(from_fn(answer::harden))
}
