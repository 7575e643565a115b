//! The life of the process: bind, register, serve, drain.

use crate::admin::Admin;
use crate::config::Config;
use crate::control::{self, ControlLoop, Workers};
use crate::core::CoreConfig;
use crate::core::registration::Registration;
use crate::installation::Installation;
use crate::own_address::{self, OwnAddress};
use crate::ports::bind;
use crate::siblings::Proof;
use crate::worker::{self, ToWorker, WorkerStart};
use anyhow::Context;
use holdfast_platform::mtls::{Mode, Mtls, Role, grpc};
use holdfast_platform::tls::{TlsFiles, TlsSettings};
use holdfast_platform::{faults, http, memory};
use holdfast_proto::ids::WorkerId;
use holdfast_proto::internal;
use holdfast_proto::sentinel_client::SentinelClient;
use holdfast_proto::v1;
use rustix::process::{Resource, getrlimit};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Notify, mpsc};

/// Connections that may wait to be accepted by one worker.
pub(crate) const BACKLOG: i32 = 4096;

/// Runs a proxy until SIGTERM or SIGINT, or until its cluster is founded anew.
pub fn run(config: Config) -> anyhow::Result<()> {
    faults::start(None).map_err(anyhow::Error::msg)?;
    let runtime =
        holdfast_platform::runtime::of_one_thread().context("starting the control runtime")?;
    runtime.block_on(serve(config))
}

/// How many clients the limit of open files leaves room for.
fn clients_possible() -> usize {
    /// For links to nodes, listeners, files and connections of other proxies.
    const OTHER_FILES: u64 = 256;
    let limit = getrlimit(Resource::Nofile).current;
    limit.map_or(usize::MAX, |limit| limit.saturating_sub(OTHER_FILES).max(1) as usize)
}

/// The sockets that clients connect to, one of each per worker.
struct Listeners {
    tls: Vec<TcpListener>,
    plain: Vec<TcpListener>,
    /// What `tls` shows to clients.
    certificate: Option<TlsSettings>,
    /// Connections to them begin with a balancer's header.
    proxy_protocol: bool,
}

async fn serve(config: Config) -> anyhow::Result<()> {
    let secret = config.load_secret()?;
    let mtls = Mtls::follow(config.internal_tls.as_ref(), Role::Proxy)?;
    let worker_count = config.worker_count();
    let files = tls_files(&config);
    let tls = files.as_ref().map(TlsSettings::load).transpose()?;
    let listeners = Listeners {
        tls: bind_all("listen", config.listen, worker_count)?,
        plain: bind_all("plain-listen", config.plain_listen, worker_count)?,
        certificate: tls.clone(),
        proxy_protocol: config.proxy_protocol,
    };
    let admin_listener = tokio::net::TcpListener::bind(config.admin_listen)
        .await
        .with_context(|| format!("admin-listen: bind {}", config.admin_listen))?;
    let bound = bound_addr(&listeners)?;
    let (announce_host, announce_port) = config.announced(bound);
    let client_addr = format!("{announce_host}:{announce_port}");
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    // Taken also without TLS: it must not end the process.
    let hangup = signal(SignalKind::hangup())?;
    let admin_bound = admin_listener.local_addr()?;
    let admin_addr = tokio::select! {
        addr = own_address::await_reachable(admin_bound, &config.sentinels) => addr?,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    tracing::info!(
        tls = ?config.listen, plain = ?config.plain_listen, admin = %admin_addr,
        announced = %client_addr, workers = worker_count, "proxy listens"
    );

    let cluster_id = config.cluster_id.0;
    let sentinels =
        SentinelClient::new(cluster_id.to_vec(), secret.to_vec(), config.sentinels.clone())
            .with_connector(grpc::connector(&mtls, Role::Sentinel))
            .for_installation();
    let workers = worker_count as u32;
    let (client, admin) = (client_addr.clone(), admin_addr.to_string());
    let request = v1::RegisterProxyRequest {
        client_addr: client,
        admin_addr: admin,
        workers,
        tls: config.listen.is_some(),
        ..Default::default()
    };
    let reply = tokio::select! {
        reply = control::register(&sentinels, request) => reply,
        _ = terminate.recv() => return Ok(()),
        _ = interrupt.recv() => return Ok(()),
    };
    let topology = reply.topology.unwrap_or_default();
    tracing::info!(proxy = reply.proxy_id, version = topology.version, "registered");
    if holdfast_proto::level::needs_bridge(topology.level) {
        return Err(holdfast_platform::bridge::take_over("the cluster").into());
    }

    let installation = Installation::new(Arc::new(topology.clone()));
    let view = installation.default_view();
    // A new cluster has none yet.
    let shards = view.shards.len().max(view.spec.as_ref().map_or(0, |spec| spec.shards as usize));
    let memory = usize::try_from(memory::limit().bytes).unwrap_or(usize::MAX);
    let core = CoreConfig {
        cluster_id,
        secret,
        proxy_id: reply.proxy_id,
        worker_index: 0,
        worker_count: worker_count as u32,
        announce_host,
        announce_port,
        announce_plain_port: config
            .announce_plain_port
            .unwrap_or_else(|| port_of(&listeners.plain)),
        tls_port: port_of(&listeners.tls),
        plain_port: port_of(&listeners.plain),
        clients_max: config.maxclients,
        clients_possible: clients_possible(),
        strangers_max: config.strangers_max.div_ceil(worker_count),
        client_bytes_max: config.client_budget(memory) / worker_count,
        hold_deadline_us: config.hold_deadline_ms * 1000,
        held_bytes_max: config.hold_budget(memory, shards),
        seed: 0,
        process_id: std::process::id(),
        latest_moment: Default::default(),
        excess: Default::default(),
        parsed_users: Default::default(),
        registered: Default::default(),
    };
    let (outbox, inbox) = mpsc::unbounded_channel();
    let drain = Duration::from_millis(config.drain_ms);
    let (workers, threads) =
        start_workers(&core, &reply.workers, &installation, listeners, &mtls, drain, &outbox)?;
    let ready = Arc::new(AtomicBool::new(true));
    let topology = sentinels.watch_one_founding(Some(topology));
    let admin = Admin {
        mtls: mtls.clone(),
        workers: workers.clone(),
        certificate: tls.clone(),
        token: internal::token(&secret),
        ready: ready.clone(),
        topology: topology.clone(),
    };
    tokio::spawn(http::serve_members(admin_listener, admin.pages(), mtls.clone()));
    if let (Some(files), Some(tls)) = (files, tls.clone()) {
        tokio::spawn(tls.follow(files, hangup));
    }
    let superseded = Arc::new(Notify::new());
    let control = ControlLoop {
        admin_addr: OwnAddress::follow(admin_bound, admin_addr, sentinels.clone()),
        topology,
        sentinels,
        workers: workers.clone(),
        registration: Registration::new(reply.proxy_id, reply.workers),
        answers: mpsc::unbounded_channel(),
        client_addr,
        tls: tls.filter(|_| config.listen.is_some()),
        proof: Proof { token: internal::token(&secret), mtls },
        inbox,
        superseded: Arc::clone(&superseded),
    };
    tokio::spawn(control.run());
    holdfast_platform::systemd::notify_ready();

    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
        // Its ids, lanes and terms, and what its clients watch or have cached, mean nothing there. Nothing can be drained.
        () = superseded.notified() => anyhow::bail!(
            "sentinels and nodes are from another bootstrap of the cluster than when this proxy started: it \
             exits, and can be started again"
        ),
    }
    tracing::info!("draining");
    ready.store(false, Ordering::Relaxed);
    workers.drain();
    let joined = tokio::task::spawn_blocking(move || join_all(threads));
    joined.await.context("waiting for the workers")?
}

fn tls_files(config: &Config) -> Option<TlsFiles> {
    config.listen?;
    let internal = config.internal_tls.as_ref().filter(|tls| tls.mode != Mode::Off);
    Some(TlsFiles {
        cert: config.tls_cert_file.clone()?,
        key: config.tls_key_file.clone()?,
        client_ca: config.tls_client_ca_file.clone(),
        operator_ca: config
            .tls_client_ca_file
            .as_ref()
            .and(internal)
            .map(|tls| tls.ca_file.clone()),
    })
}

fn bound_addr(listeners: &Listeners) -> anyhow::Result<SocketAddr> {
    let listener = listeners.tls.first().or_else(|| listeners.plain.first());
    let listener = listener.context("no address to listen on")?;
    Ok(listener.local_addr()?)
}

fn port_of(listeners: &[TcpListener]) -> u16 {
    listeners.first().and_then(|listener| listener.local_addr().ok()).map_or(0, |addr| addr.port())
}

/// One socket per worker on the same port; the kernel spreads connections over them.
fn bind_all(key: &str, addr: Option<SocketAddr>, count: usize) -> anyhow::Result<Vec<TcpListener>> {
    let Some(mut addr) = addr else { return Ok(Vec::new()) };
    // Sockets that share a port would share it with another proxy's too.
    drop(TcpListener::bind(addr).with_context(|| format!("{key}: bind {addr}"))?);
    let mut listeners = Vec::with_capacity(count);
    for _ in 0..count {
        let listener = bind(addr).with_context(|| format!("{key}: bind {addr}"))?;
        // Port 0 was chosen by the kernel: the others take the same.
        addr = listener.local_addr()?;
        listeners.push(listener);
    }
    Ok(listeners)
}

type Threads = Vec<JoinHandle<anyhow::Result<()>>>;

fn start_workers(
    core: &CoreConfig,
    ids: &[u64],
    installation: &Arc<Installation>,
    listeners: Listeners,
    mtls: &Mtls,
    drain: Duration,
    outbox: &mpsc::UnboundedSender<worker::FromWorker>,
) -> anyhow::Result<(Workers, Threads)> {
    let mut tls_listeners = listeners.tls.into_iter();
    let mut plain_listeners = listeners.plain.into_iter();
    let (senders, inboxes): (Vec<_>, Vec<_>) =
        (0..core.worker_count).map(|_| mpsc::unbounded_channel::<ToWorker>()).unzip();
    let shared = worker::SharedByInstance::default();
    let mut threads = Vec::new();
    for (index, (&id, inbox)) in ids.iter().zip(inboxes).enumerate() {
        let mut other_workers = senders.clone();
        other_workers.remove(index);
        let start = WorkerStart {
            index,
            core: CoreConfig { worker_index: index as u32, ..core.clone() },
            id: WorkerId(id),
            installation: installation.clone(),
            tls_listener: tls_listeners.next(),
            plain_listener: plain_listeners.next(),
            tls: listeners.certificate.clone(),
            mtls: mtls.clone(),
            proxy_protocol: listeners.proxy_protocol,
            drain,
            other_workers,
            shared: shared.clone(),
            inbox,
            outbox: outbox.clone(),
        };
        let thread = std::thread::Builder::new()
            .name(format!("proxy-{index}"))
            .spawn(move || worker::run(start))
            .context("starting a worker thread")?;
        threads.push(thread);
    }
    Ok((Workers::new(senders), threads))
}

fn join_all(threads: Threads) -> anyhow::Result<()> {
    for thread in threads {
        match thread.join() {
            Ok(result) => result?,
            Err(_) => anyhow::bail!("a worker panicked"),
        }
    }
    Ok(())
}
