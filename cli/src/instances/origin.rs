//! What `holdfast create --from` fills a new instance with: another instance, living or deleted.

use crate::backup::create;
use crate::backup::source::{Source, StoreArgs};
use crate::backup::state::{MomentArgs, State};
use crate::cluster::ClusterArgs;
use crate::cluster::scope::{Scope, backups_id, views};
use anyhow::{Context, bail, ensure};
use holdfast_proto::v1::{ClusterSpec, Topology};
use holdfast_sentinel::metadata::replicas::COPIES;
use holdfast_sentinel::reports::instances;
use std::path::PathBuf;

#[derive(clap::Args)]
pub(super) struct OriginArgs {
    /// Fill it from this instance, which may be deleted: its name, or the id of its backups. It gets that one's shape, memory
    /// and settings, and a new password.
    #[arg(long, value_name = "INSTANCE")]
    pub(super) from: Option<String>,
    /// From this backup of it [default: everything that it has acknowledged].
    #[arg(long, requires = "from")]
    backup: Option<String>,
    #[command(flatten)]
    moment: MomentArgs,
    /// Where the backups under that id are, if not in the cluster's store.
    #[arg(long, value_name = "URL", requires = "from")]
    store: Option<String>,
    /// The keys of the backups there [default: the cluster's].
    #[arg(long, value_name = "FILE", requires = "from")]
    key_file: Option<PathBuf>,
}

pub(super) struct Origin {
    pub(super) source: Source,
    /// Its shards, replicas and settings; what is not known is 0 or absent.
    pub(super) spec: ClusterSpec,
    keys: Keys,
}

enum Keys {
    /// What a living instance has now. Its backup waits until the new instance is known to fit.
    Present(ClusterArgs),
    Stored(Box<State>),
}

impl Origin {
    /// Changes nothing. `None`: the new instance is to be empty.
    pub(super) async fn find(
        args: &OriginArgs,
        cluster: &ClusterArgs,
        installation: &Topology,
    ) -> anyhow::Result<Option<Self>> {
        let Some(from) = &args.from else {
            ensure!(
                !args.moment.is_given(),
                "a moment needs --from, with the instance whose moment it is"
            );
            return Ok(None);
        };
        let living =
            views(installation).find(|view| view.own_name() == from || backups_id(view) == *from);
        let id = match &living {
            Some(view) => backups_id(view),
            None => deleted_id(from, cluster).await?,
        };
        let store = StoreArgs::of(&id, args.store.clone(), args.key_file.clone());
        let source =
            Source::open(&store, cluster).context("--from needs the store of the backups")?;
        let named = match args.backup.is_some() || args.moment.is_given() {
            true => {
                Some(State::find(&source, args.backup.as_deref(), &args.moment.dated()?).await?)
            }
            false => None,
        };
        let (spec, keys) = match (living, named) {
            (Some(view), named) => {
                let owner = cluster.about_view(&view).resolve(Scope::Instance).await?;
                let keys = named.map_or(Keys::Present(owner), |state| Keys::Stored(state.into()));
                (view.spec.unwrap_or_default(), keys)
            }
            (None, named) => {
                let is_newest = named.is_none();
                let state = match named {
                    Some(state) => state,
                    None => State::newest(&source, &args.moment, installation)
                        .await
                        .with_context(|| format!("look for the backups of {from}"))?,
                };
                (stored_spec(&source, &state, is_newest).await?, Keys::Stored(state.into()))
            }
        };
        if let Keys::Stored(state) = &keys {
            state.check_keys(&source).await?;
        }
        Ok(Some(Self { source, spec, keys }))
    }

    /// What is to be loaded.
    pub(super) async fn state(&self) -> anyhow::Result<State> {
        match &self.keys {
            Keys::Stored(state) => Ok(State::clone(state)),
            Keys::Present(owner) => {
                create::await_turn(owner).await?;
                let backup = create::make(owner).await;
                let backup =
                    backup.with_context(|| format!("back up {}", owner.instance_name()))?;
                let state = State::of_backup(self.source.find(Some(&backup.id)).await?);
                state.check_keys(&self.source).await?;
                Ok(state)
            }
        }
    }
}

/// What the backups of the last instance of this name are under; or the text itself, if it is such an id.
async fn deleted_id(from: &str, cluster: &ClusterArgs) -> anyhow::Result<String> {
    let events = cluster.installation()?.events_after(0).await?;
    match events.iter().filter_map(instances::deleted).rfind(|(name, _)| *name == from) {
        Some((_, id)) => Ok(id.to_owned()),
        None if hex::decode(from).is_ok_and(|id| id.len() == 16) => Ok(from.to_ascii_lowercase()),
        None => bail!(
            "there is no instance {from} (`holdfast list`), and the history tells of no deleted one. For one that was deleted \
             long ago, give the id of its backups, which `holdfast delete` has printed"
        ),
    }
}

/// As far as the store tells.
async fn stored_spec(
    source: &Source,
    state: &State,
    is_newest: bool,
) -> anyhow::Result<ClusterSpec> {
    // A shard may have had a learner besides.
    let groups = state.backup().into_iter().flat_map(|backup| &backup.groups);
    let replicas = groups.map(|group| group.raft_ids.len() as u32).min();
    Ok(ClusterSpec {
        shards: state.shard_count() as u32,
        replicas: replicas.filter(|count| COPIES.contains(count)).unwrap_or(0),
        settings: state.configuration(source, is_newest).await?.unwrap_or_default().settings,
        ..Default::default()
    })
}
