//! Finds and loads what a new instance is filled with, and removes what a deleted one has left.

use super::Backups;
use super::bounded::Bounded;
use crate::moment::{Listener, Past, State, warn_if_torn};
use crate::origin::{self, Share};
use crate::rebuild::{Objects, Vault};
use crate::{BackupError, configuration, deletion, manifest};
use anyhow::{Context, anyhow};
use holdfast_engine::Engine;
use holdfast_platform::config_file::to_hex;
use holdfast_platform::sync::lock;
use holdfast_proto::{placement, v1};
use jiff::tz::TimeZone;
use std::io::{self, Read};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::oneshot;
use tonic::Status;

/// Of one replica's load.
#[derive(Debug, Default)]
pub struct Progress {
    pub done_bytes: AtomicU64,
    pub total_bytes: AtomicU64,
    /// Ends the load with an error.
    pub is_cancelled: AtomicBool,
}

impl Backups {
    /// `rules`: the new instance's rules of co-location.
    pub async fn find_origin(
        &self,
        restore: &v1::Restore,
        rules: &str,
    ) -> Result<v1::Origin, Status> {
        let config = self.config()?;
        let find = async {
            let (vault, warnings) = (Vault::new(config)?, Warnings::default());
            let state = find_state(&vault, restore, &warnings).await?;
            let stored = match &state.backup {
                Some(backup) => configuration::of_backup(&vault.store, &vault.keys, backup).await?,
                None => None,
            };
            let is_placed_alike = stored.is_some_and(|it| {
                it.settings.get(placement::SETTING).map_or("", String::as_str) == rules
            });
            state
                .backup
                .iter()
                .filter(|_| state.log.is_none())
                .for_each(|it| warn_if_torn(it, &warnings));
            // On a thread that the node's end does not wait for: the log may be long.
            let (answer, pinned) = oneshot::channel();
            let pin = move || answer.send(origin::pin(&vault, &state, is_placed_alike));
            std::thread::Builder::new().name("read-backup".to_owned()).spawn(pin)?;
            let origin = pinned.await??;
            anyhow::Ok(v1::Origin { warnings: lock(&warnings.0).clone(), ..origin })
        };
        find.await.map_err(|error| Status::failed_precondition(format!("{error:#}")))
    }

    /// Blocks, within a runtime.
    pub fn load_origin(
        &self,
        restore: &v1::Restore,
        share: &Share<'_>,
        progress: &Progress,
    ) -> anyhow::Result<Engine> {
        let origin = restore.origin.as_ref().context("the state is not found yet")?;
        let vault = Vault::new(self.config().map_err(|status| anyhow!("{}", status.message()))?)?;
        let (Vault { store, runtime, .. }, cluster_id) = (&vault, to_hex(&restore.source));
        let backup = (!origin.backup.is_empty())
            .then(|| runtime.block_on(store.manifest(&cluster_id, &origin.backup)));
        let log_of = |shard| Ok(runtime.block_on(store.log(&cluster_id, shard))?);
        let state = origin::state_of(&cluster_id, origin, backup.transpose()?, log_of)?;
        let parts = share.sources(origin).filter_map(|it| state.backup.as_ref()?.part(it.shard));
        progress.total_bytes.store(parts.map(|part| part.bytes).sum(), Ordering::Relaxed);
        let bounded = Bounded::new(&vault);
        share.load(&Counted(&bounded as &dyn Objects, progress), &state, origin).map_err(|error| {
            match bounded.was_short.get() {
                true => anyhow!("the node has too little free memory for it"),
                false => error,
            }
        })
    }

    /// Returns the backups that stay.
    pub async fn prune_deleted(&self, uuid: &[u8], now_ms: u64) -> Result<Vec<String>, Status> {
        let prune = async |store: Result<_, BackupError>| {
            deletion::prune_deleted(&store?, &to_hex(uuid), now_ms).await
        };
        let left = prune(self.store()?.open())
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        left.ok_or_else(|| Status::unavailable("a restore reads them"))
    }
}

async fn find_state(
    vault: &Vault,
    restore: &v1::Restore,
    listener: &dyn Listener,
) -> anyhow::Result<State> {
    let (store, cluster_id) = (&vault.store, to_hex(&restore.source));
    if let Some(moment) = &restore.moment {
        return State::of_moment(vault, &cluster_id, moment, listener).await;
    }
    let v1::Restore { backup, source_name, .. } = restore;
    if backup.is_empty() {
        let mut backups = store.manifests(&cluster_id).await?;
        manifest::sort(&mut backups);
        let past = Past::read(store, Some(vault.clone()), &cluster_id).await?;
        return State::newest(&past, backups.pop(), listener)
            .with_context(|| format!("the store has nothing of {source_name} ({cluster_id}); `holdfast list` has the ids of others of that name"));
    }
    // The name becomes part of a path.
    let is_listed = store.backups(&cluster_id).await?.contains(backup);
    anyhow::ensure!(
        is_listed,
        "{source_name} has no backup {backup}: see `holdfast backup list --of {cluster_id}`"
    );
    Ok(State::of_backup(store.manifest(&cluster_id, backup).await?))
}

#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Listener for Warnings {
    fn zone(&self) -> TimeZone {
        TimeZone::UTC
    }

    fn warn(&self, text: String) {
        lock(&self.0).push(text);
    }
}

/// A store or an object whose bytes count as progress.
struct Counted<'a, T>(T, &'a Progress);

impl Objects for Counted<'_, &dyn Objects> {
    fn open(&self, name: &str) -> anyhow::Result<Box<dyn Read + '_>> {
        Ok(Box::new(Counted(self.0.open(name)?, self.1)))
    }

    fn admit(&self, data_bytes: u64) -> anyhow::Result<()> {
        self.0.admit(data_bytes)
    }
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.1.is_cancelled.load(Ordering::Relaxed) {
            return Err(io::Error::other("the load is cancelled"));
        }
        // What is read will be kept.
        holdfast_memory::grow_ahead();
        let len = self.0.read(out)?;
        self.1.done_bytes.fetch_add(len as u64, Ordering::Relaxed);
        Ok(len)
    }
}
