//! Which instance a command is about.

use super::ClusterArgs;
use anyhow::{Context, ensure};
use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::instance::{DEFAULT_NAME, check_name};
use holdfast_proto::v1::{Instance, Topology};
use holdfast_sentinel::reports::instances;

/// What a verb makes of `--instance`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// It is about one keyspace.
    Instance,
    /// It is about shards or their history, which an instance that is not published has too.
    Shards,
    /// It takes none.
    Installation,
}

/// Which instance a name stood for when the command began. A later one of the same name is not touched.
#[derive(Clone, Debug)]
pub(crate) struct Resolved {
    pub(crate) id: InstanceId,
    /// What its backups are stored under.
    pub(crate) backups_id: String,
}

impl ClusterArgs {
    pub(crate) fn instance_name(&self) -> &str {
        self.instance.as_deref().unwrap_or(DEFAULT_NAME)
    }

    pub(crate) fn is_default(&self) -> bool {
        self.instance_name() == DEFAULT_NAME
    }

    /// How a command about the same instance begins.
    pub(crate) fn command(&self) -> String {
        instances::command(self.instance_name())
    }

    /// What the instance's backups are stored under.
    pub(crate) fn backups_id(&self) -> anyhow::Result<String> {
        match self.is_default() {
            true => Ok(self.file()?.cluster_id),
            false => Ok(self.resolved.clone().context("the instance is not resolved")?.backups_id),
        }
    }

    /// The same for an instance whose id is known.
    pub(crate) fn about(&self, name: &str, resolved: Resolved) -> Self {
        Self { instance: Some(name.to_owned()), resolved: Some(resolved), ..self.clone() }
    }

    /// The same for the instance whose view this is.
    pub(crate) fn about_view(&self, view: &Topology) -> Self {
        self.about(
            view.own_name(),
            Resolved { id: view.own_instance(), backups_id: backups_id(view) },
        )
    }

    /// Makes sure that the instance exists, and learns its id. For `default` nobody is asked.
    pub(crate) async fn resolve(&self, scope: Scope) -> anyhow::Result<Self> {
        if self.is_default() {
            return Ok(self.clone());
        }
        let name = self.instance_name();
        check_name(name)
            .map_err(anyhow::Error::msg)
            .with_context(|| format!("there is no instance {name:?}"))?;
        let view = self.access()?.topology().await?;
        // They would apply every request to `default`.
        ensure!(
            view.own_name() == name,
            "there is no instance {name}: the sentinels are of a release without instances"
        );
        ensure!(
            scope == Scope::Shards || view.instances.iter().all(Instance::is_published),
            "the instance {name} is being filled or deleted: `holdfast list` shows how far"
        );
        Ok(self.about_view(&view))
    }

    /// Shards are numbered across the installation, so the sentinels would act on that of another instance.
    pub(crate) fn check_shard(&self, view: &Topology, shard: u32) -> anyhow::Result<()> {
        ensure!(
            self.instance.is_none() || view.shard(ShardId(shard)).is_some(),
            "the instance {} has no shard {shard}: `holdfast status` shows whose each is",
            self.instance_name()
        );
        Ok(())
    }
}

/// What the backups of the topology's own instance are stored under.
pub(crate) fn backups_id(topology: &Topology) -> String {
    hex::encode(topology.uuid_of(topology.own_instance()).unwrap_or_default())
}

/// The view of each instance of an installation, `default` first.
pub(crate) fn views(installation: &Topology) -> impl Iterator<Item = Topology> {
    installation.instance_ids().filter_map(|id| installation.view(id))
}
