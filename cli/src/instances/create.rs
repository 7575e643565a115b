//! `holdfast create`.

use super::job;
use crate::backup::state::MomentArgs;
use crate::client::{Connection, Uri};
use crate::cluster::ClusterArgs;
use crate::cluster::scope::{Resolved, backups_id};
use crate::cluster::uris::{present_uris, with_present_password};
use crate::deployment::files::random_hex;
use crate::deployment::persistence;
use crate::operator::plan;
use crate::output::say;
use crate::process::stop_signal::StopSignal;
use anyhow::{Context, anyhow, ensure};
use holdfast_platform::random;
use holdfast_proto::instance::check_name;
use holdfast_proto::sentinel_client::ClientError;
use holdfast_proto::v1::{CreateInstanceRequest, PersistenceMode};
use holdfast_sentinel::input;
use holdfast_sentinel::metadata::replicas::mode_name;
use holdfast_sentinel::reports::lifecycle;
use holdfast_sentinel::schedule::plans::{Named, memory_text};
use std::time::{Duration, Instant};

/// New shards serve within a second, unless a node has died just then.
const SERVES_WITHIN: Duration = Duration::from_secs(60);
/// A proxy that has not heard of a change by then is cut off from the sentinels, which `status` tells.
const HEARD_WITHIN: Duration = Duration::from_secs(5);
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// Create an instance: a cache with its own URI, memory, users, settings and backups. Prints its URI once it serves.
#[derive(clap::Args)]
pub(crate) struct CreateArgs {
    /// Up to 32 lower-case letters, digits and hyphens.
    name: String,
    /// hobbyist, startup, business or premium, as in `holdfast plan set`.
    #[arg(long, value_parser = Named::find)]
    plan: Option<&'static Named>,
    /// What all its shards together may have, such as `512mb`; it is reserved [default: the plan's, or what is free if that is less].
    #[arg(long, value_name = "SIZE", value_parser = bytes)]
    memory: Option<u64>,
    /// How many shards [default: 1].
    #[arg(long, value_parser = plan::count)]
    shards: Option<u32>,
    /// Replicas of each shard: 1, 2, 3 or 5 [default: the plan's, else as many as `default` has].
    #[arg(long, value_parser = plan::count)]
    replicas: Option<u32>,
    /// none, rdb, aof-everysec or aof-always [default: that of --from, else of `default`].
    #[arg(long, value_name = "MODE", value_parser = plan::mode)]
    persistence: Option<PersistenceMode>,
    /// A port of its own on each proxy, for clients that can send only a password. Its URI then has this port.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1024..))]
    port: Option<u16>,
    /// Fill it from this instance, which may be deleted: its name, or the id of its backups. It gets that one's shape, memory
    /// and settings, and a new password.
    #[arg(long, value_name = "INSTANCE")]
    from: Option<String>,
    /// From this backup of it [default: everything that it has acknowledged].
    #[arg(long, requires = "from")]
    backup: Option<String>,
    #[command(flatten)]
    moment: MomentArgs,
}

pub(crate) async fn run(args: &CreateArgs, installation: &ClusterArgs) -> anyhow::Result<()> {
    let name = &args.name;
    check_name(name).map_err(anyhow::Error::msg)?;
    let (access, request) = (installation.installation()?, args.request()?);
    let mut stop = StopSignal::new()?;
    let created = match access.client().create_instance(request.clone()).await {
        Err(refusal @ ClientError::Refused(_)) => return Err(refusal.into()),
        created => created,
    };
    let prepare = async {
        let resolved = Resolved { id: created?, backups_id: hex::encode(&request.uuid) };
        let cluster = installation.about(name, resolved);
        if args.from.is_some() {
            job::follow(installation, &lifecycle::filling_id(&request.uuid)).await?;
        }
        await_shards(&cluster).await?;
        await_proxies(&cluster, installation).await;
        if let Some(port) = args.port {
            match await_port(&cluster, port).await {
                // What has taken long to load is not given up for that.
                Err(error) if args.from.is_some() => eprintln!("holdfast: {error:#}"),
                checked => checked?,
            }
        }
        Ok(cluster)
    };
    let prepared = tokio::select! {
        prepared = prepare => prepared,
        () = stop.wait() => Err(anyhow!("interrupted")),
    };
    match prepared {
        Ok(cluster) => show(&cluster).await.with_context(|| {
            format!("{name} is created, and `{} connection` prints its URI", cluster.command())
        }),
        Err(error) => Err(match access.client().undo_creation(request.uuid).await {
            Ok(()) => anyhow!("{error:#}\nNothing is left of {name}: you can start over"),
            Err(_) => anyhow!("{error:#}\n`holdfast list` will show what has become of {name}"),
        }),
    }
}

impl CreateArgs {
    fn request(&self) -> anyhow::Result<CreateInstanceRequest> {
        ensure!(self.from.as_deref() != Some(""), "--from needs the name of an instance");
        ensure!(self.backup.as_deref() != Some(""), "--backup needs the name of a backup");
        Ok(CreateInstanceRequest {
            name: self.name.clone(),
            uuid: random::bytes::<16>().to_vec().into(),
            password: random_hex::<16>(),
            plan: self.plan.map_or("", |plan| plan.name).to_owned(),
            memory_bytes: self.memory.unwrap_or(0),
            shards: self.shards.unwrap_or(0),
            replicas: self.replicas.unwrap_or(0),
            persistence: self.persistence.map_or(0, Into::into),
            port: self.port.map_or(0, u32::from),
            from: self.from.clone().unwrap_or_default(),
            backup: self.backup.clone().unwrap_or_default(),
            moment: self.moment.dated()?.parse()?,
            ..Default::default()
        })
    }
}

fn bytes(text: &str) -> Result<u64, String> {
    match input::memory_limit(text)? {
        0 => Err("an instance has a limit, such as 512mb".to_owned()),
        bytes => Ok(bytes),
    }
}

async fn await_shards(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (access, begun) = (cluster.access()?, Instant::now());
    while !access.shards_serve().await {
        ensure!(
            begun.elapsed() < SERVES_WITHIN,
            "it does not serve after {} s: see `holdfast status`",
            SERVES_WITHIN.as_secs()
        );
        tokio::time::sleep(LOOK_PAUSE).await;
    }
    Ok(())
}

/// Until each proxy that this machine reaches knows the instance.
async fn await_proxies(cluster: &ClusterArgs, installation: &ClusterArgs) {
    let count = async |of: &ClusterArgs| of.connect_all().await.map_or(0, |all| all.len());
    let wait = async {
        let reached = count(installation).await;
        while count(cluster).await < reached {
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };
    if tokio::time::timeout(HEARD_WITHIN, wait).await.is_err() {
        eprintln!(
            "holdfast: not every proxy is known to admit its clients yet: see `holdfast status`"
        );
    }
}

/// Something else may have the port on a proxy's machine. With `--via` this machine cannot tell.
async fn await_port(cluster: &ClusterArgs, port: u16) -> anyhow::Result<()> {
    let (uris, tls) = (present_uris(cluster).await?, cluster.tls()?);
    // With the user's name, any port of a proxy would do.
    let uris = uris.iter().map(|uri| Ok(Uri { user: None, ..Uri::parse(uri)? }));
    let uris = uris.collect::<anyhow::Result<Vec<_>>>()?;
    let wait = async {
        for uri in uris.iter().cycle() {
            if let Ok(Ok(_)) =
                tokio::time::timeout(HEARD_WITHIN / 4, Connection::open(uri, Some(&tls))).await
            {
                return;
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };
    ensure!(
        !cluster.via.is_empty() || tokio::time::timeout(HEARD_WITHIN, wait).await.is_ok(),
        "no proxy answers at port {port}: something else has it, or it is not forwarded. The proxies' logs tell"
    );
    Ok(())
}

async fn show(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (view, file) = (cluster.access()?.topology().await?, cluster.file()?);
    let uris = file.uris.iter().map(|uri| with_present_password(uri, &view));
    let uris = uris.collect::<anyhow::Result<Vec<_>>>()?;
    let (name, memory) = (view.own_name(), view.settings().maxmemory);
    let (shards, replicas) = (view.shards.len(), view.spec.as_ref().map_or(0, |it| it.replicas));
    let origin = view.instances.first().map(|own| &own.origin).filter(|origin| !origin.is_empty());
    if cluster.json {
        let value = serde_json::json!({
            "name": name, "id": backups_id(&view), "uris": uris, "ca_cert": file.ca_cert,
            "shards": shards, "replicas": replicas, "maxmemory": memory, "origin": origin,
        });
        say!("{value}");
        return Ok(());
    }
    // Standard output has only the URIs, for `$(holdfast create …)`.
    let loaded = origin.map_or_default(|origin| format!(", with the keys of {origin}"));
    eprintln!(
        "{name} serves: {}, {shards} shard(s) of {replicas} replica(s){loaded}",
        memory_text(memory)
    );
    let mode = view.spec.as_ref().map_or_default(|it| it.persistence());
    if let Some(warning) = persistence::warning(mode_name(mode)) {
        eprintln!("{warning}");
    }
    uris.iter().for_each(|uri| say!("{uri}"));
    Ok(())
}
