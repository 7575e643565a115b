//! Where the operator's commands find backups, and how they read one.

use crate::cluster::ClusterArgs;
use anyhow::{Context, bail, ensure};
use holdfast_backup::export::Contents;
use holdfast_backup::moment::Past;
use holdfast_backup::rebuild::{Objects, Vault};
use holdfast_backup::{BackupError, KeyRing, Manifest, Store, StoreConfig, retention};
use holdfast_engine::rdb::FileItem;
use indicatif::ProgressBar;
use std::path::PathBuf;
use tokio::runtime::Handle;

/// Which store to use.
#[derive(clap::Args, Clone, Debug, Default)]
pub(crate) struct StoreArgs {
    /// Where the backups are: `file:///directory` or `s3://bucket/prefix` [default: the cluster's store].
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// The keys of the backups there [default: the cluster's].
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Whose backups, if there are those of several clusters or instances.
    #[arg(long, value_name = "CLUSTER-ID")]
    of: Option<String>,
}

impl StoreArgs {
    /// The cluster's settings with what was given in their place.
    pub(super) fn config(&self, cluster: &ClusterArgs) -> anyhow::Result<StoreConfig> {
        let own = cluster.file().map(|file| file.backup);
        let mut config = match (own, &self.from, &self.key_file) {
            // Its endpoint and credentials are for that bucket.
            (Ok(Some(own)), Some(from), _) if bucket_of(&own.store) == bucket_of(from) => own,
            // Needs no cluster.
            (_, Some(from), Some(key_file)) => StoreConfig::new(from, key_file),
            (own, _, _) => own?.context(
                "the cluster file has no [backup]: name the store with --from and --key-file",
            )?,
        };
        if let Some(from) = &self.from {
            config.store.clone_from(from);
        }
        if let Some(key_file) = &self.key_file {
            config.key_file.clone_from(key_file);
        }
        Ok(config)
    }
}

fn bucket_of(url: &str) -> Option<&str> {
    url.strip_prefix("s3://")?.split('/').next()
}

/// A store with the keys of its backups.
#[derive(Clone)]
pub(crate) struct Source {
    pub(super) store: Store,
    pub(super) key_file: PathBuf,
    /// Whose backups are meant; `None`: there is no cluster, or the store was named.
    pub(super) cluster_id: Option<String>,
}

impl Source {
    pub(crate) fn open(args: &StoreArgs, cluster: &ClusterArgs) -> anyhow::Result<Self> {
        let config = args.config(cluster)?;
        let own =
            cluster.backups_id().ok().filter(|_| args.from.is_none() || !cluster.is_default());
        let cluster_id = args.of.clone().or(own);
        Ok(Self { store: Store::open(&config)?, key_file: config.key_file, cluster_id })
    }

    /// For a restore into the cluster `own` that names no cluster. Another one's backup is taken only if the operator has named
    /// that backup or its store: the cluster's own store may also have those of clusters that were deleted on purpose.
    /// With instances a backup's name is not enough, as it may be a neighbour's.
    pub(crate) async fn for_successor(
        mut self,
        args: &StoreArgs,
        own: &str,
        has_instances: bool,
        backup: Option<&str>,
    ) -> anyhow::Result<Self> {
        if args.of.is_some() {
            return Ok(self);
        }
        let is_meant = |it: &Manifest| backup.is_none_or(|name| name == it.id);
        if self.store.manifests(own).await?.iter().any(is_meant) {
            return Ok(self);
        }
        let mut others = self.store.clusters().await?;
        others.retain(|cluster| cluster != own);
        match (&others[..], backup) {
            ([], _) => {}
            (_, Some(name)) if has_instances => bail!(
                "this instance has no backup {name}: choose the instance with --instance, or whose backup it is with --of"
            ),
            (_, Some(_)) => self.cluster_id = None,
            ([only], None) if args.from.is_some() => {
                eprintln!("holdfast: taking the backups of cluster {only}");
                self.cluster_id = Some(only.clone());
            }
            (_, None) => bail!(
                "this cluster has no backup in {}; to restore another cluster's, name it with --of: {}",
                self.store.url(),
                others.join(", ")
            ),
        }
        Ok(self)
    }

    /// For a thread that may block.
    pub(super) fn vault(&self) -> anyhow::Result<Vault> {
        Ok(Vault {
            store: self.store.clone(),
            keys: KeyRing::load(&self.key_file)?,
            runtime: Handle::current(),
        })
    }

    /// The clusters whose backups are meant.
    pub(super) async fn clusters(&self) -> anyhow::Result<Vec<String>> {
        match &self.cluster_id {
            Some(own) => Ok(vec![own.clone()]),
            None => Ok(self.store.clusters().await?),
        }
    }

    /// The same where only one can be meant.
    pub(super) async fn only_cluster(&self) -> anyhow::Result<String> {
        let (clusters, url) = (self.clusters().await?, self.store.url());
        match &clusters[..] {
            [only] => Ok(only.clone()),
            [] => bail!("there is nothing in {url}"),
            _ => bail!("{url} has several clusters; name one with --of: {}", clusters.join(", ")),
        }
    }

    pub(super) async fn past(&self) -> anyhow::Result<Past> {
        Past::read(&self.store, self.vault().ok(), &self.only_cluster().await?).await
    }

    /// All backups, oldest first: cluster, name, and the manifest, unless that is missing or damaged.
    pub(super) async fn all(
        &self,
    ) -> anyhow::Result<Vec<(String, String, Result<Manifest, BackupError>)>> {
        let mut all = Vec::new();
        for cluster in self.clusters().await? {
            for (id, manifest) in self.store.all_manifests(&cluster).await? {
                all.push((cluster.clone(), id, manifest));
            }
        }
        all.sort_by(|a, b| a.1.cmp(&b.1));
        Ok(all)
    }

    /// The backup of that name, or the newest one.
    pub(crate) async fn find(&self, name: Option<&str>) -> anyhow::Result<Manifest> {
        let url = self.store.url();
        let Some(name) = name else {
            let clusters = self.clusters().await?;
            ensure!(
                clusters.len() <= 1,
                "{url} has several clusters; name one with --of: {}",
                clusters.join(", ")
            );
            let mut all = self.all().await?;
            all.retain(|(_, _, manifest)| !matches!(manifest, Err(BackupError::Missing(_))));
            if let Some((_, _, Err(error))) = all.last() {
                bail!("the newest backup cannot be used, name another one: {error}");
            }
            let mut finished: Vec<_> = all.into_iter().filter_map(|(_, _, it)| it.ok()).collect();
            holdfast_backup::manifest::sort(&mut finished);
            let newest =
                finished.last().with_context(|| format!("there is no finished backup in {url}"))?;
            let is_later = |other: &&Manifest| {
                other.begun_ms > newest.begun_ms && !other.is_in_future(super::time::now_ms())
            };
            if let Some(later) = finished.iter().rfind(is_later) {
                bail!(
                    "backup {} has the latest date, but the logs had come further in {}: the clocks were \
                     wrong, or the cluster was restored from a disk snapshot. Name the one that you want",
                    later.id,
                    newest.id
                );
            }
            if let Some(other) = finished.iter().rfind(|other| other.is_foreign_to(newest)) {
                eprintln!(
                    "holdfast: the cluster was bootstrapped more than once with this id. Backup {} is the \
                     newest; the last one from another bootstrap is {}",
                    newest.id, other.id
                );
            }
            return Ok(newest.clone());
        };
        let mut found = Vec::new();
        for cluster in self.clusters().await? {
            match self.store.manifest(&cluster, name).await {
                Ok(manifest) => found.push(manifest),
                Err(BackupError::Missing(_)) => {}
                Err(error) => return Err(error.into()),
            }
        }
        check_one_owner(name, found.iter().map(|manifest| manifest.cluster_id.as_str()))?;
        found.pop().with_context(|| {
            format!("there is no finished backup {name} in {url}; `holdfast backup list` shows what there is")
        })
    }

    /// Whether the backup can be decrypted, before anything is done with it.
    pub(crate) fn check_keys(&self, manifest: &Manifest) -> anyhow::Result<()> {
        let (keys, id) = (KeyRing::load(&self.key_file)?, &manifest.id);
        match manifest.objects().find(|object| !keys.has(object.key_id)) {
            None => Ok(()),
            Some(object) => bail!(
                "backup {id} was encrypted with the backup key {}, which is not in {}",
                object.key_id,
                self.key_file.display()
            ),
        }
    }

    /// Keeps retention away from a backup while it is read. Whoever may only read the store goes without.
    pub(crate) async fn mark_read(&self, manifest: &Manifest, now_ms: u64) -> Option<String> {
        let name = retention::read_name(&manifest.cluster_id, &manifest.id, now_ms);
        self.store.put(&name, Vec::new()).await.is_ok().then_some(name)
    }

    /// The backup that was so marked is read.
    pub(crate) async fn unmark(&self, mark: Option<String>) {
        if let Some(name) = mark {
            // It ends by itself after 14 days.
            let _ = self.store.delete(&name).await;
        }
    }

    /// Hands over everything that is in a backup, shard after shard. To be called on a thread for blocking
    /// work. Returns how many keys there were.
    pub(crate) fn read(
        &self,
        manifest: &Manifest,
        bar: &ProgressBar,
        take: impl FnMut(FileItem) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let objects = WithProgress(self.vault()?, bar);
        let contents = Contents::open(&objects, manifest)?;
        bar.reset();
        contents.read(take)
    }
}

/// Instances with the same schedule give their backups the same names.
pub(super) fn check_one_owner<'a>(
    backup: &str,
    owners: impl Iterator<Item = &'a str>,
) -> anyhow::Result<()> {
    let owners: Vec<_> = owners.collect();
    ensure!(
        owners.len() <= 1,
        "several have a backup {backup}; name one with --of: {}",
        owners.join(", ")
    );
    Ok(())
}

/// Counts the bytes that are read.
struct WithProgress<'a>(Vault, &'a ProgressBar);

impl Objects for WithProgress<'_> {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn std::io::Read + '_>> {
        Ok(Box::new(self.1.wrap_read(self.0.open(name)?)))
    }
}
