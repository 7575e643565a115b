//! A snapshot in place of everything that came from its server before.

use super::{Live, SAVE_EVERY};
use crate::import::caller::Caller;
use crate::import::expiry::LATER_MS;
use crate::import::files::Files;
use crate::import::marks::is_own;
use crate::import::queues::{Place, Queues};
use crate::import::scan;
use crate::import::state::Phase;
use crate::import::stream::StreamReader;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

impl Live {
    pub(super) async fn fill(&mut self, snapshot: &Path, place: Place) -> anyhow::Result<()> {
        self.bar.suspend(|| eprintln!("holdfast: loading the snapshot of {}", self.state.source));
        (self.state.phase, self.state.place) = (Phase::Filling, place);
        self.state.write_own(&mut self.caller).await?;
        let (paths, folder) = ([snapshot.to_owned()], self.plan.folder.clone());
        let (skips, target) = (self.plan.skips_unsupported, Arc::clone(&self.plan.target));
        let (files, findings) = self.showing_life(Files::check(&paths, &folder, skips)).await?;
        findings.admit()?;
        self.flush(None).await?;
        self.delete_libraries().await?;
        let found = self.showing_life(files.load(&target, LATER_MS)).await?;
        self.stream = StreamReader::new(place.offset, place.database);
        self.queues = Queues::new(place);
        (self.resumed, self.level) = (false, Instant::now());
        (self.state.phase, self.state.note) = (Phase::Following, found.describe());
        self.state.write_own(&mut self.caller).await
    }

    /// Those that came from the source. Of a cluster, they may have come from another primary.
    async fn delete_libraries(&mut self) -> anyhow::Result<()> {
        let own = self.state.libraries.clone().filter(|_| self.plan.source.slots.is_empty());
        let Some(own) = own else { return Ok(()) };
        for name in self.caller.libraries().await?.unwrap_or_default() {
            if own.split(',').all(|own| own != name) {
                self.bar
                    .suspend(|| eprintln!("holdfast: library {name} makes way for the snapshot's"));
                self.caller.delete_library(name.as_bytes()).await?;
                self.state.renew(&mut self.caller).await?;
            }
        }
        Ok(())
    }

    /// Removes this stream's keys, marks included, from one database or from all.
    pub(super) async fn flush(&mut self, only: Option<u32>) -> anyhow::Result<()> {
        if self.plan.source.slots.is_empty() {
            return self.state.flush(&mut self.caller, only).await;
        }
        let (source, stream) = (self.plan.source.clone(), self.state.stream);
        let (mark, journal) = (format!("{}:{{", stream.state()), stream.journal());
        let goes = |database, key: &[u8]| {
            let is_of_stream = match is_own(key) {
                true => key.starts_with(mark.as_bytes()) || key == journal.as_bytes(),
                false => source.owns(key),
            };
            is_of_stream && only.is_none_or(|only| only == database)
        };
        let mut caller = Caller::new(Arc::clone(&self.plan.target));
        self.showing_life(scan::delete(&mut caller, "*", goes)).await
    }

    /// Does long work without seeming dead to another process that would take over.
    async fn showing_life<T>(
        &mut self,
        work: impl Future<Output = anyhow::Result<T>>,
    ) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            match tokio::time::timeout(SAVE_EVERY, &mut work).await {
                Ok(done) => return done,
                Err(_) => self.state.renew(&mut self.caller).await?,
            }
        }
    }
}
