//! `holdfast restore`: a backup, or the state of any moment, back into a cluster of any number of shards.

mod access;
mod configuration;
mod report;

use super::create;
use super::download;
use super::source::{Source, StoreArgs};
use super::state::{self, MomentArgs};
use crate::cluster::ClusterArgs;
use crate::import;
use crate::load::claim;
use crate::load::evictions::Evicted;
use crate::load::fill;
use crate::load::{self, Existing, Target};
use crate::output::say;
use anyhow::{Context, anyhow, bail, ensure};
use configuration::{Recovery, Scope};
use holdfast_backup::manifest::Manifest;
use holdfast_backup::moment::State;
use holdfast_engine::rdb::{FileItem, FileKey, FileReader};
use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::{glob, v1};
use indicatif::HumanCount;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::Seek;
use std::sync::Arc;
use std::time::Instant;

/// Digits of a cluster's id that name it well enough.
const CONFIRMED_BY: usize = 6;

/// Load a backup, or everything as it was at some moment.
///
/// In a cluster that has keys, `--only '*'` brings back the missing ones, and `--replace` rolls all
/// data back. Without either, the cluster must be empty.
///
/// A new cluster also gets the users, settings and clients' CA of the one that made the backup.
#[derive(clap::Args)]
pub(crate) struct RestoreArgs {
    /// Which backup [default: the newest restorable moment; of the cluster's own backups the last one; with --replace there is none].
    backup: Option<String>,
    #[command(flatten)]
    moment: MomentArgs,
    /// Count the time that keys had left from now on, not from then on.
    #[arg(long)]
    keep_ttl: bool,
    /// Only keys like `user:*`, into a cluster that has others. Those that are there stay as they are.
    #[arg(long, value_name = "PATTERN")]
    only: Option<String>,
    /// With `--only`: those that are there are replaced too.
    #[arg(long, requires = "only")]
    overwrite: bool,
    /// Replace all data in the cluster, which is backed up first. As confirmation, takes the
    /// beginning of the cluster's id, as `status` shows it; with --instance, the instance's name.
    #[arg(long, value_name = "CLUSTER-ID", conflicts_with = "only")]
    replace: Option<String>,
    /// Only keys and functions: a new cluster keeps its own users, settings and certificate.
    #[arg(long)]
    data_only: bool,
    /// Only users, groups, credentials, operators, settings and the clients' CA, also into a cluster that is in use. Users of the
    /// same names get the passwords that they had then.
    #[arg(long, conflicts_with_all = ["data_only", "only", "replace", "keep_ttl"])]
    config_only: bool,
    #[command(flatten)]
    store: StoreArgs,
}

pub(crate) async fn run(args: &RestoreArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    confirm(args, cluster)?;
    let topology = cluster.access()?.topology().await?;
    let (source, state) = find(args, cluster, &topology).await?;
    state::check_keys(&state, &source).await?;
    let mut recovery =
        Recovery::prepare(args.scope(), args.is_newest(), &source, &state, cluster).await?;
    if args.config_only {
        recovery.restore_placement(cluster).await;
        let report = recovery.restore(cluster).await;
        match cluster.json {
            true => say!("{}", serde_json::json!({ "configuration": report })),
            false => report.print(),
        }
        return report.check();
    }
    let spec = topology.spec.context("the cluster is not bootstrapped yet")?;
    let settings = ClusterSettings::of(&spec);
    ensure!(
        settings.proto_max_bulk_len >= load::VALUE_BYTES_MAX,
        "proto-max-bulk-len would refuse large values: for the restore, `holdfast parameters set proto-max-bulk-len=512mb`"
    );
    ensure!(
        settings.client_query_buffer_limit > load::VALUE_BYTES_MAX,
        "client-query-buffer-limit would refuse large values: for the restore, `holdfast parameters set client-query-buffer-limit=1gb`"
    );
    let target = Arc::new(Target::unrestricted(cluster)?);
    check_databases(&state, &spec)?;
    let offered = spec.databases_for_clients(&settings);
    if offered < spec.all_databases() {
        eprintln!(
            "holdfast: clients may use {offered} databases; keys of later ones are restored, and seen after `holdfast plan set --databases`"
        );
    }
    if !cluster.json {
        say!(
            "restoring {}: from {}; roughly {}",
            state.name,
            state::way(&state),
            state::duration(&state)
        );
    }
    let begun = Instant::now();
    let agreed_ms = cluster.access()?.client().time_ms(0).await;
    // Shards serve while the sentinels have no leader.
    let now_ms =
        agreed_ms.ok().filter(|ms| *ms > 0).unwrap_or_else(holdfast_platform::clock::wall_ms);
    let mark = match state.backup.as_ref() {
        Some(backup) => source.mark_read(backup, now_ms).await,
        None => None,
    };
    let later_ms = if args.keep_ttl { now_ms.saturating_sub(state.at_ms) } else { 0 };
    // Rules say where keys go, so they come first; but nothing changes in a cluster that will be refused.
    if recovery.has_placement() && target.key_count().await? == 0 {
        recovery.restore_placement(cluster).await;
    }
    let filling = Filling {
        only: args.only.as_deref(),
        existing: if args.keeps_existing() { Existing::Stay } else { Existing::Go },
        replaces: args.replace.is_some(),
        cluster,
        target,
        later_ms,
        scripting: settings.scripting,
    };
    let restored = filling.run(&source, &state).await;
    // The next backup would have most keys again, so that nothing else may keep this one. `--only` leaves no mark in the cluster.
    let is_still_needed = mark.is_some()
        && restored.is_err()
        && (args.only.is_some() || fill::may_be_unfinished(&filling.target).await);
    match state.backup.as_ref().filter(|_| is_still_needed) {
        Some(Manifest { id, .. }) => eprintln!(
            "holdfast: backup {id} is not pruned for 14 days; `{} backup pin {id}` keeps it for longer",
            cluster.command()
        ),
        None => source.unmark(mark).await,
    }
    if let Some(backup) = state
        .backup
        .as_ref()
        .filter(|_| restored.is_err() && args.is_newest() && state.log.is_some())
    {
        eprintln!(
            "holdfast: if the archived log is at fault, `{} restore {}` does without it",
            cluster.command(),
            backup.id
        );
    }
    let (Loaded { keys, refusals }, seconds) = (restored?, begun.elapsed().as_secs_f64());
    // Last: limits among the settings could stop the load, and applications are not to get in before their keys.
    let report = recovery.restore(cluster).await;
    if cluster.json {
        let id = state.backup.as_ref().map(|backup| &backup.id);
        let value = serde_json::json!({
            "id": id, "at_ms": state.at_ms, "keys": keys, "seconds": seconds,
            "configuration": report,
        });
        say!("{value}");
    } else if args.keeps_existing() {
        say!(
            "{} keys matched: restored the missing ones and left existing ones unchanged, in {seconds:.1} s",
            HumanCount(keys)
        );
    } else {
        say!("restored {} keys in {seconds:.1} s", HumanCount(keys));
    }
    if !cluster.json {
        report.print();
    }
    ensure!(
        refusals.is_empty(),
        "all keys are restored, but not these functions: {}",
        refusals.join("; ")
    );
    report.check()
}

fn check_databases(state: &State, spec: &v1::ClusterSpec) -> anyhow::Result<()> {
    if let Some(backup) = state.backup.as_ref() {
        ensure!(
            backup.databases <= spec.all_databases(),
            "the backup has {0} databases, this cluster only {1}: run `holdfast plan set --databases {0}`",
            backup.databases,
            spec.all_databases()
        );
    }
    Ok(())
}

/// What is to be restored, and where it is.
async fn find(
    args: &RestoreArgs,
    cluster: &ClusterArgs,
    topology: &v1::Topology,
) -> anyhow::Result<(Source, State)> {
    let (mut source, backup) = (Source::open(&args.store, cluster)?, args.backup.as_deref());
    if !args.moment.is_given() {
        source = source
            .for_successor(
                &args.store,
                &cluster.backups_id()?,
                topology.last_instance_id > 0,
                backup,
            )
            .await?;
    }
    let state = match args.is_newest() {
        true => state::newest(&source, &args.moment, topology).await?,
        false => state::find(&source, backup, &args.moment).await?,
    };
    Ok((source, state))
}

impl RestoreArgs {
    fn is_newest(&self) -> bool {
        self.backup.is_none() && !self.moment.is_given()
    }

    fn scope(&self) -> Scope {
        if self.config_only {
            Scope::Always
        } else if self.data_only || self.only.is_some() || self.replace.is_some() {
            Scope::Never
        } else {
            Scope::IfNew
        }
    }

    fn keeps_existing(&self) -> bool {
        self.only.is_some() && !self.overwrite
    }
}

fn confirm(args: &RestoreArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let Some(given) = &args.replace else { return Ok(()) };
    let own = cluster.file()?.cluster_id;
    ensure!(
        cluster.is_default() || given == cluster.instance_name(),
        "--replace takes the name of the instance, which is {}",
        cluster.instance_name()
    );
    ensure!(
        !cluster.is_default() || given.len() >= CONFIRMED_BY && own.starts_with(given.as_str()),
        "--replace takes the first {CONFIRMED_BY} digits at least of this cluster's id, which is {own}"
    );
    // The same command again, after an interruption, would take the backup that its first run has made.
    ensure!(
        args.backup.is_some() || args.moment.is_given(),
        "--replace needs a backup's name (`holdfast backup list`), --at or --before"
    );
    Ok(())
}

/// What is done to the cluster.
struct Filling<'a> {
    /// The pattern of `--only`.
    only: Option<&'a str>,
    existing: Existing,
    /// The cluster is backed up and emptied first.
    replaces: bool,
    cluster: &'a ClusterArgs,
    target: Arc<Target>,
    /// Keys expire so much later than they did.
    later_ms: u64,
    scripting: bool,
}

struct Loaded {
    keys: u64,
    /// Why libraries were not taken. That is no reason to do without the keys.
    refusals: Vec<String>,
}

impl Filling<'_> {
    async fn run(&self, source: &Source, state: &State) -> anyhow::Result<Loaded> {
        if self.only.is_some() {
            fill::refuse_if_importing(&self.target).await?;
            let load = self.load(source, state, None);
            let (loaded, evicted) =
                fill::without_setbacks(self.cluster, &self.target, load).await?;
            match evicted {
                Evicted::Keys(0) => {}
                Evicted::Keys(keys) => eprintln!(
                    "holdfast: {keys} keys were evicted meanwhile; restored ones may be among them"
                ),
                Evicted::Unknown => eprintln!(
                    "holdfast: a primary has changed, so it is not known whether keys were evicted meanwhile"
                ),
            }
            return Ok(loaded);
        }
        if self.replaces {
            return self.replace(source, state).await;
        }
        if let Some(backup) = state.backup.as_ref().filter(|_| state.log.is_none()) {
            fill::check_room(&self.target, backup.bytes()).await?;
        }
        fill::run(
            self.cluster,
            &self.target,
            &state::identity(state),
            self.load(source, state, None),
        )
        .await
    }

    /// Nothing is removed before all that comes in its place is here, and a backup of it is made.
    async fn replace(&self, source: &Source, state: &State) -> anyhow::Result<Loaded> {
        let file = claim::unless_suspended(download::to_nameless_file(source, state)).await?;
        fill::check_room(&self.target, file.metadata()?.len()).await?;
        let topology = self.cluster.access()?.topology().await?;
        // What is due takes no room.
        let due_ms = holdfast_platform::clock::wall_ms().saturating_sub(self.later_ms);
        let checking = tokio::task::spawn_blocking(move || {
            fill::check_shares(&topology, &file, |key| {
                key.expires_ms.is_none_or(|ms| ms > due_ms)
            })?;
            (&file).rewind()?;
            anyhow::Ok(file)
        });
        let file = claim::unless_suspended(async { checking.await? }).await?;
        let back_up = async {
            let former = create::make(self.cluster).await.context("back up what is there now")?;
            eprintln!("holdfast: what the cluster had until now is in backup {}", former.id);
            Ok(former.id)
        };
        let (mark, former) =
            fill::Mark::replace(self.cluster, &self.target, &state::identity(state), back_up)
                .await?;
        if self.scripting {
            self.target.write(&["FUNCTION", "FLUSH"]).await?;
        }
        let loaded =
            fill::without_losses(self.cluster, &self.target, self.load(source, state, Some(file)))
                .await;
        if let Err(error) = &loaded {
            mark.put_back_if_evicted(error).await;
        }
        let loaded = loaded.with_context(|| {
            format!("the cluster may be filled in part only; backup {former} has what it had (if memory is short, raise maxmemory first)")
        })?;
        mark.remove().await?;
        Ok(loaded)
    }

    async fn load(
        &self,
        source: &Source,
        state: &State,
        file: Option<File>,
    ) -> anyhow::Result<Loaded> {
        let (mut loader, workers) = load::start(&self.target, self.existing);
        let (source, state) = (source.clone(), state.clone());
        let (only, later_ms) = (self.only.map(str::to_owned), self.later_ms);
        let reading = tokio::task::spawn_blocking(move || {
            let (mut libraries, mut keys) = (BTreeSet::new(), 0);
            let mut undecided = import::Undecided::default();
            let mut add = |name: &[u8], key: &FileKey| {
                if only.as_ref().is_none_or(|only| glob::matches(only.as_bytes(), name)) {
                    loader.add_as(name, key)?;
                    keys += 1;
                }
                anyhow::Ok(())
            };
            let mut take = |item: FileItem| {
                match item {
                    FileItem::Key(mut key) => {
                        key.change_expiries(|at| import::undelayed(at, state.at_ms));
                        key.prolong(later_ms);
                        if let Some(key) = undecided.hold(key) {
                            add(key.name(), &key)?;
                        }
                    }
                    FileItem::Library(code) => drop(libraries.insert(code)),
                    FileItem::Unsupported(found) => bail!("{}", found.what),
                }
                anyhow::Ok(())
            };
            match file {
                None => {
                    state::read(&state, &source, "restoring", take)?;
                }
                Some(file) => {
                    let mut reader = FileReader::open(file)?;
                    while let Some(item) = reader.next_item()? {
                        take(item)?;
                    }
                }
            }
            undecided.of_clients().try_for_each(|(name, key)| add(name, key))?;
            loader.finish()?;
            Ok((libraries, keys))
        });
        let (libraries, keys) = workers.finish(reading.await?).await?;
        let mut refusals = Vec::new();
        for code in libraries.iter().filter(|_| self.only.is_none()) {
            let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", code];
            // The proxies would take it from the cluster's own user.
            let loaded = match self.scripting {
                true => self.target.write(&words).await,
                false => Err(anyhow!("scripting is switched off")),
            };
            if let Err(error) = loaded {
                if error.is::<claim::Lost>() {
                    return Err(error);
                }
                let text = String::from_utf8_lossy(code);
                refusals.push(format!("{}: {error:#}", text.lines().next().unwrap_or_default()));
            }
        }
        Ok(Loaded { keys, refusals })
    }
}
