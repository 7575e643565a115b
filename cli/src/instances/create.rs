//! `holdfast create`.
//!
//! An instance that gets another one's keys is [incomplete](INCOMPLETE_PASSWORD_PREFIX) until one last change gives it its
//! settings and its password. If anything fails before that it is deleted again, and if this process is killed it stays locked.

use super::origin::{Origin, OriginArgs};
use crate::backup::restore;
use crate::client::Connection;
use crate::cluster::scope::{Resolved, backups_id};
use crate::cluster::uris::with_present_password;
use crate::cluster::{ClusterArgs, present_spec};
use crate::deployment::files::random_hex;
use crate::operator::shard::Voice;
use crate::operator::{colocation, plan};
use crate::output::say;
use crate::process::stop_signal::StopSignal;
use anyhow::{Context, anyhow, ensure};
use holdfast_platform::random;
use holdfast_proto::instance::check_name;
use holdfast_proto::parameters::{self, ClusterSettings, REQUIREPASS, Scope};
use holdfast_proto::sentinel_client::ClientError;
use holdfast_proto::v1::{ClusterSpec, CreateInstanceRequest};
use holdfast_proto::{acl, placement};
use holdfast_sentinel::input;
use holdfast_sentinel::reports::instances::INCOMPLETE_PASSWORD_PREFIX;
use holdfast_sentinel::schedule::plans::{Named, memory_text};
use indicatif::HumanCount;
use std::collections::BTreeMap;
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
    #[command(flatten)]
    origin: OriginArgs,
}

/// What was loaded.
struct Loaded {
    /// For people.
    state: String,
    at_ms: u64,
    keys: u64,
}

pub(crate) async fn run(args: &CreateArgs, installation: &ClusterArgs) -> anyhow::Result<()> {
    let name = &args.name;
    check_name(name).map_err(anyhow::Error::msg)?;
    let access = installation.installation()?;
    let origin = Origin::find(&args.origin, installation, &access.topology().await?).await?;
    let password = random_hex::<16>();
    let request = args.request(origin.as_ref().map(|origin| &origin.spec), &password);

    let mut stop = StopSignal::new()?;
    let created = match access.client().create_instance(request.clone()).await {
        Err(refusal @ ClientError::Refused(_)) => return Err(refusal.into()),
        created => created,
    };
    let prepare = async {
        let resolved = Resolved { id: created?, backups_id: hex::encode(&request.uuid) };
        let cluster = installation.about(name, resolved);
        await_shards(&cluster).await?;
        await_proxies(&cluster, installation, &request.password).await;
        let Some(origin) = &origin else { return Ok((cluster, None)) };
        let loaded = fill(&cluster, origin, args.plan.is_some(), &password).await?;
        Ok((cluster, Some(loaded)))
    };
    let prepared = tokio::select! {
        prepared = prepare => prepared,
        () = stop.wait() => Err(anyhow!("interrupted")),
    };
    match prepared {
        Ok((cluster, loaded)) => {
            if loaded.is_some() {
                await_proxies(&cluster, installation, &password).await;
            }
            let shown = show(&cluster, loaded).await;
            shown.with_context(|| {
                format!("{name} is created, and `{} connection` prints its URI", cluster.command())
            })
        }
        Err(error) => Err(match access.client().delete_instance(request.uuid).await {
            Ok(()) => anyhow!("{error:#}\nNothing is left of {name}: you can start over"),
            Err(_) => anyhow!(
                "{error:#}\nIf `holdfast list` shows {name} later, run `holdfast delete {name}` and start over"
            ),
        }),
    }
}

impl CreateArgs {
    /// What is not given is as in `model`.
    fn request(&self, model: Option<&ClusterSpec>, password: &str) -> CreateInstanceRequest {
        let replicas = model.filter(|_| self.plan.is_none()).map(|model| model.replicas);
        CreateInstanceRequest {
            name: self.name.clone(),
            uuid: random::bytes::<16>().to_vec().into(),
            password: match model {
                Some(_) => format!("{INCOMPLETE_PASSWORD_PREFIX}{}", random_hex::<16>()),
                None => password.to_owned(),
            },
            plan: self.plan.map_or("", |plan| plan.name).to_owned(),
            memory_bytes: self
                .memory
                .or_else(|| Some(ClusterSettings::of(model?).maxmemory))
                .unwrap_or(0),
            shards: self.shards.or_else(|| Some(model?.shards)).unwrap_or(0),
            replicas: self.replicas.or(replicas).unwrap_or(0),
            ..Default::default()
        }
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

/// Until each proxy that this machine reaches knows the instance with this password.
async fn await_proxies(cluster: &ClusterArgs, installation: &ClusterArgs, password: &str) {
    let hash = acl::hash(password.as_bytes());
    let knows = async |proxy: &mut Connection| {
        let Ok(users) = proxy.call(&["ACL", "LIST"]).await else { return false };
        let mut users = users.as_array().unwrap_or_default().iter().filter_map(|it| it.as_bytes());
        users.any(|rules| String::from_utf8_lossy(rules).contains(&hash))
    };
    let wait = async {
        let reached = installation.connect_all().await.map_or(0, |all| all.len());
        loop {
            let mut knowing = 0;
            for mut proxy in cluster.connect_all().await.unwrap_or_default() {
                knowing += usize::from(knows(&mut proxy).await);
            }
            if knowing >= reached {
                return;
            }
            tokio::time::sleep(LOOK_PAUSE).await;
        }
    };
    if tokio::time::timeout(HEARD_WITHIN, wait).await.is_err() {
        eprintln!(
            "holdfast: not every proxy is known to admit its clients yet: see `holdfast status`"
        );
    }
}

async fn fill(
    cluster: &ClusterArgs,
    origin: &Origin,
    has_plan: bool,
    password: &str,
) -> anyhow::Result<Loaded> {
    let (access, state) = (cluster.access()?, origin.state().await?);
    // Rules say where keys go, so they come first; limits among the other settings could stop the load.
    if let Some(rules) = origin.spec.settings.get(placement::SETTING).filter(|it| !it.is_empty()) {
        colocation::set(&access, rules, Voice::Silent)
            .await
            .context("set the co-location rules")?;
    }
    let own = present_spec(cluster).await?;
    let keys = restore::into_new(cluster, &origin.source, &state).await.map_err(|error| {
        // Advice about `maxmemory` cannot be followed in an instance that is deleted again.
        if !format!("{error:#}").contains("maxmemory") {
            return error.context(format!("load {}", state.name));
        }
        let memory = memory_text(ClusterSettings::of(&own).maxmemory);
        anyhow!("{} does not fit into {memory}, of which each shard has an equal share: give more with --memory", state.name)
    })?;
    let mut settings = settings_like(&origin.spec, &own, has_plan);
    settings.insert(REQUIREPASS.to_owned(), password.to_owned());
    access.set_settings(settings).await?;
    Ok(Loaded { state: state.name, at_ms: state.at_ms, keys })
}

/// What makes a new instance's settings those of `model`, except where its memory and plan decide.
fn settings_like(
    model: &ClusterSpec,
    own: &ClusterSpec,
    has_plan: bool,
) -> BTreeMap<String, String> {
    let is_planned = |name: &str| name.starts_with("backup-") || name == "max-databases";
    let is_decided =
        |name| [placement::SETTING, "maxmemory"].contains(&name) || has_plan && is_planned(name);
    // A backup without settings leaves the new instance's.
    let names =
        model.settings.keys().chain(own.settings.keys().filter(|_| !model.settings.is_empty()));
    let wanted = names
        .filter_map(|name| parameters::lookup(name))
        .filter(|it| it.scope != Scope::Fixed && !is_decided(it.name));
    wanted
        .map(|it| {
            (
                it.name.to_owned(),
                model.settings.get(it.name).map_or(it.default, String::as_str).to_owned(),
            )
        })
        .collect()
}

async fn show(cluster: &ClusterArgs, loaded: Option<Loaded>) -> anyhow::Result<()> {
    let (view, file) = (cluster.access()?.topology().await?, cluster.file()?);
    let uris = file.uris.iter().map(|uri| with_present_password(uri, &view));
    let uris = uris.collect::<anyhow::Result<Vec<_>>>()?;
    let (name, memory) = (view.own_name(), view.settings().maxmemory);
    let (shards, replicas) = (view.shards.len(), view.spec.as_ref().map_or(0, |it| it.replicas));
    if cluster.json {
        let loaded = loaded.map(|it| serde_json::json!({ "at_ms": it.at_ms, "keys": it.keys }));
        let value = serde_json::json!({
            "name": name, "id": backups_id(&view), "uris": uris, "ca_cert": file.ca_cert,
            "shards": shards, "replicas": replicas, "maxmemory": memory, "loaded": loaded,
        });
        say!("{value}");
        return Ok(());
    }
    // Standard output has only the URIs, for `$(holdfast create …)`.
    let loaded = loaded
        .map_or_default(|it| format!(", with the {} keys of {}", HumanCount(it.keys), it.state));
    eprintln!(
        "{name} serves: {}, {shards} shard(s) of {replicas} replica(s){loaded}",
        memory_text(memory)
    );
    uris.iter().for_each(|uri| say!("{uri}"));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(settings: &[(&str, &str)]) -> ClusterSpec {
        let settings =
            settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        ClusterSpec { settings: settings.collect(), ..Default::default() }
    }

    #[test]
    fn a_clone_has_the_settings_of_its_model_except_for_its_memory_and_plan() {
        let model = spec(&[
            ("maxmemory", "9"),
            ("timeout", "7"),
            ("backup-keep-days", "13"),
            ("retired", "1"),
        ]);
        let own = spec(&[("maxmemory", "5"), ("compatibility", "7.4"), ("backup-keep-days", "1")]);
        let like = |model, has_plan| {
            Vec::from_iter(
                settings_like(model, &own, has_plan)
                    .iter()
                    .map(|(name, value)| format!("{name}={value}")),
            )
        };
        assert_eq!(like(&model, true), ["compatibility=7.2", "timeout=7"]);
        assert_eq!(like(&model, false), ["backup-keep-days=13", "compatibility=7.2", "timeout=7"]);
        assert!(settings_like(&spec(&[]), &own, false).is_empty());
    }
}
