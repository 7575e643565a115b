//! The life of a sentinel process: check, bind, load, serve, end.
//!
//! Threads: the calling one serves gRPC, metrics and the peers and runs the control task; one thread
//! owns the metadata group; one thread watches the nodes; one serves the dashboard, if there is one.

use holdfast_proto::ids::SentinelId;
use std::sync::Arc;
use std::thread;

use anyhow::Context;
use bytes::Bytes;
use holdfast_platform::beats::Beats;
use holdfast_platform::door::part_of_files;
use holdfast_platform::mtls::{Mtls, Role, grpc};
use holdfast_platform::room::{self, Room};
use holdfast_platform::starts::Start;
use holdfast_platform::{faults, http};
use holdfast_proto::sentinel_client::MESSAGE_LEN_BYTES_MAX;
use holdfast_proto::v1::sentinel_server::SentinelServer;
use tokio::net::TcpListener;
use tokio::sync::watch;

use crate::api::grpc::{Service, roles};
use crate::api::{self, metrics};
use crate::config::Config;
use crate::health::detector::HEARTBEAT_INTERVAL;
use crate::raft::group::Published;
use crate::server::ages::{self, Ages};
use crate::server::heartbeats::{Identity, Sight, watch_nodes};
use crate::server::instance::Instances;
use crate::server::orders::Orders;
use crate::server::raft::data_dir::Folder;
use crate::server::raft::driver::Driver;
use crate::server::raft::handle::{INPUTS_MAX, Input, MetadataGroup};
use crate::server::raft::peers::{self, Peers};
use crate::server::raft::pulse::Pulse;
use crate::server::shared::Sentinel;
use crate::server::{inputs, jobs, recall, twin};

/// Put aside on the disk for when it fills up: votes, and thousands of changes of the metadata.
const RESERVE_BYTES: u64 = 4 << 20;

/// Runs a sentinel until the process is told to end (SIGTERM, SIGINT).
pub fn run(config: Config) -> anyhow::Result<()> {
    run_until(config, async {
        use tokio::signal::unix::{SignalKind, signal};
        let (Ok(mut term), Ok(mut int)) =
            (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
        else {
            return tracing::error!("signals cannot be watched");
        };
        // Nothing is read again, and once taken it does not end the process.
        let _ = signal(SignalKind::hangup());
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
        }
    })
}

/// Runs a sentinel on this thread until `stop` is ready.
pub fn run_until(config: Config, stop: impl Future<Output = ()>) -> anyhow::Result<()> {
    let secret = Bytes::copy_from_slice(&config.load_secret()?);
    let mtls = Mtls::follow(config.internal_tls.as_ref(), Role::Sentinel)?;
    let folder = Folder::open(&config)?;
    faults::start(Some(&config.data_dir)).map_err(anyhow::Error::msg)?;
    if let Some(risk) = crate::schedule::persistence::risk(config.cluster.persistence.into()) {
        tracing::warn!("with the persistence mode that [cluster] names for a new cluster, {risk}");
    }
    // Ahead of everything that writes: there may be no other room.
    room::remove_leftovers(&config.data_dir).context("remove what was not finished")?;
    let _room =
        Room::of_folder(&config.data_dir, RESERVE_BYTES).context("check free disk space")?;
    let start = folder.count_start()?;
    let runtime = holdfast_platform::runtime::of_one_thread()?;
    runtime.block_on(serve(config, secret, mtls, folder, start, stop))
}

async fn serve(
    config: Config,
    secret: Bytes,
    mtls: Mtls,
    mut folder: Folder,
    start: Start,
    stop: impl Future<Output = ()>,
) -> anyhow::Result<()> {
    // Before it listens: its former address may lead here too.
    twin::refuse_copy(&config, &mut folder, &Orders::new(secret.clone(), mtls.clone())).await?;
    let orders = Arc::new(Orders::new(secret.clone(), mtls.clone()).sent_by(config.own()));
    let api = bind(config.api_listen, "api-listen").await?;
    let peer = bind(config.peer_listen, "peer-listen").await?.into_std()?;
    let metrics = match config.metrics_listen {
        Some(addr) => Some(bind(addr, "metrics-listen").await?),
        None => None,
    };
    let (inputs, inputs_received) = std::sync::mpsc::sync_channel(INPUTS_MAX);
    let (published, published_receiver) = watch::channel(Published::default());
    let transport = peers::listen(&config, &secret, &mtls, start, peer, inputs.clone())?;
    let peers = Peers {
        transport: transport.handle(),
        orders: Arc::clone(&orders),
        runtime: tokio::runtime::Handle::current(),
        cluster_id: Bytes::copy_from_slice(&config.cluster_id.0),
        others: config.members.iter().filter(|m| m.id != config.id).cloned().collect(),
        inputs: inputs.clone(),
    };
    let sentinels = config.members.iter().map(|m| SentinelId(m.id)).collect();
    let sight = Arc::new(Sight::new(Ages::load(&config.data_dir)));
    let driver = Driver::open(
        SentinelId(config.id),
        sentinels,
        folder,
        peers,
        Arc::clone(&sight),
        published.clone(),
    )?;
    let pulse = Arc::new(Pulse::default());
    let beating = Arc::clone(&pulse);
    let (lives, died) = tokio::sync::oneshot::channel::<()>();
    let driver = thread::Builder::new().name("metadata".to_owned()).spawn(move || {
        let _lives = lives;
        driver.run(&inputs_received, &beating);
    })?;

    let watcher = spawn_watcher(&config, &secret, &mtls, &sight, published_receiver.clone())?;
    let group = MetadataGroup::new(inputs.clone(), published_receiver);
    if let Some(dashboard) = &config.dashboard {
        api::http::start(&config, &secret, &mtls, dashboard, group.clone())?;
    }
    let listening = (config.api_listen, config.peer_listen, config.metrics_listen);
    let dashboard = config.dashboard.as_ref().map(|dashboard| dashboard.listen);
    let sentinel = Arc::new(Sentinel::new(config, secret, group, orders, sight));
    tokio::spawn(inputs::run(Arc::clone(&sentinel)));
    let data_dir = sentinel.config.data_dir.clone();
    tokio::spawn(ages::run(Arc::clone(&sentinel.sight.ages), sentinel.group.clone(), data_dir));
    tokio::spawn(recall::run(Arc::clone(&sentinel)));
    let instances = Instances::new(Arc::clone(&sentinel));
    tokio::spawn(jobs::run(Arc::clone(&instances)));
    if let Some(listener) = metrics {
        let (instances, group) = (Arc::clone(&instances), sentinel.group.clone());
        let metrics = move || std::future::ready(metrics::render(&instances));
        let waits_for = move || metrics::waits_for(&group.published());
        tokio::spawn(http::serve(listener, http::pages(metrics, waits_for)));
    }
    tracing::info!(
        sentinel = sentinel.config.id,
        api = %listening.0,
        peer = %listening.1,
        metrics = ?listening.2,
        ?dashboard,
        "sentinel listens"
    );
    holdfast_platform::systemd::notify_ready();
    let secret = sentinel.secret[..].try_into()?;
    let service = SentinelServer::new(Service::new(instances))
        .max_decoding_message_size(MESSAGE_LEN_BYTES_MAX);
    let connections = part_of_files(API_CONNECTIONS_MAX, 4);
    let limits = grpc::Limits { connections, message_bytes: MESSAGE_LEN_BYTES_MAX };
    let server = grpc::serve(api, mtls, limits, secret, roles::callers_of, service);
    tokio::select! {
        served = server => served.context("serve the api")?,
        _ = died => anyhow::bail!("the metadata thread has ended"),
        never = pulse.watch(published) => match never {},
        () = stop => tracing::info!("sentinel ends"),
    }
    room::stop_waiting();
    // The queue is full only if the thread hangs; then it is left behind.
    if inputs.try_send(Input::Stop).is_err() {
        return Ok(());
    }
    let _ = driver.join();
    drop(transport);
    let _ = watcher.join();
    Ok(())
}

/// Connections at the API: one or two for each process of the cluster, and the operators'.
const API_CONNECTIONS_MAX: usize = 1024;

fn spawn_watcher(
    config: &Config,
    secret: &Bytes,
    mtls: &Mtls,
    sight: &Arc<Sight>,
    published: watch::Receiver<Published>,
) -> anyhow::Result<thread::JoinHandle<()>> {
    let identity = Identity {
        sentinel: SentinelId(config.id),
        api_addr: config.own().map(|own| own.api_addr.clone()).unwrap_or_default(),
        cluster_id: Bytes::copy_from_slice(&config.cluster_id.0),
        secret: secret.clone(),
        mtls: mtls.clone(),
    };
    let sight = Arc::clone(sight);
    let runtime = holdfast_platform::runtime::of_one_thread()?;
    let beats = {
        let _entered = runtime.enter();
        Beats::new(HEARTBEAT_INTERVAL)?
    };
    let watch = move || runtime.block_on(watch_nodes(sight, identity, published, beats));
    Ok(thread::Builder::new().name("heartbeats".to_owned()).spawn(watch)?)
}

async fn bind(addr: std::net::SocketAddr, key: &str) -> anyhow::Result<TcpListener> {
    TcpListener::bind(addr).await.with_context(|| format!("{key}: bind {addr}"))
}
