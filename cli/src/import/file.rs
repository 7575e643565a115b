//! Files of Redis and Valkey: read once to see whether everything in them has a place here, and once more to load
//! them.

use super::parking::parked;
use crate::load::{self, Existing, Target};
use crate::progress;
use anyhow::{Context, bail};
use holdfast_engine::rdb::{FileItem, FileReader, Unsupported};
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Named one by one; the others are counted.
const NAMED_MAX: usize = 20;

/// How to take what is in a file.
#[derive(clap::Args, Clone, Debug, Default)]
pub(super) struct Options {
    /// Leave out what cannot be represented here, and count it.
    #[arg(long)]
    pub(super) skip_unsupported: bool,
}

/// What was found in files.
#[derive(Default)]
pub(super) struct Found {
    pub(super) keys: u64,
    pub(super) databases: u32,
    pub(super) unsupported: u64,
    named: Vec<String>,
}

impl Found {
    pub(super) fn describe(&self) -> String {
        match self.unsupported {
            0 => String::new(),
            count => format!(
                "left out, as it cannot be represented: {count} ({})",
                self.named.join("; ")
            ),
        }
    }

    fn note(&mut self, found: &Unsupported) {
        self.unsupported += 1;
        if self.named.len() < NAMED_MAX {
            let (database, key) = (found.database, String::from_utf8_lossy(&found.key));
            self.named.push(match found.key.is_empty() {
                true => found.what.clone(),
                false => format!("key {key:?} in database {database}: {}", found.what),
            });
        }
    }
}

/// Reads the files to their ends, checksums included. Nothing has been changed anywhere when this fails.
pub(super) async fn check(files: &[PathBuf], options: &Options) -> anyhow::Result<Found> {
    let files = files.to_owned();
    let found = tokio::task::spawn_blocking(move || {
        let mut found = Found::default();
        let bar = progress::bytes("checking", len(&files)?);
        for path in &files {
            read(path, &bar, |item| {
                match item {
                    FileItem::Key(key) => {
                        found.keys += 1;
                        found.databases = found.databases.max(key.database + 1);
                    }
                    FileItem::Library(_) => {}
                    FileItem::Unsupported(unsupported) => found.note(&unsupported),
                }
                Ok(())
            })?;
        }
        bar.finish_and_clear();
        anyhow::Ok(found)
    });
    let found = found.await??;
    if found.unsupported > 0 && !options.skip_unsupported {
        let more = found.unsupported - found.named.len() as u64;
        let more = if more > 0 { format!("\n  and {more} more") } else { String::new() };
        bail!(
            "some of it cannot be represented here (--skip-unsupported leaves it out):\n  {}{more}",
            found.named.join("\n  ")
        );
    }
    Ok(found)
}

/// Loads checked files. Keys expire so much later, which only a live import asks for.
pub(super) async fn load(
    files: &[PathBuf],
    target: &Arc<Target>,
    later_ms: u64,
) -> anyhow::Result<()> {
    let (mut loader, workers) = load::start(target, Existing::Go);
    let files = files.to_owned();
    let reading = tokio::task::spawn_blocking(move || {
        let mut libraries = BTreeSet::new();
        let bar = progress::bytes("loading", len(&files)?);
        for path in &files {
            read(path, &bar, |item| {
                match item {
                    FileItem::Key(mut key) => {
                        key.prolong(later_ms);
                        match later_ms {
                            0 => loader.add(&key)?,
                            _ => loader.add_as(&parked(key.name()), &key)?,
                        }
                    }
                    FileItem::Library(code) => drop(libraries.insert(code)),
                    FileItem::Unsupported(_) => {}
                }
                Ok(())
            })?;
        }
        loader.finish()?;
        bar.finish_and_clear();
        Ok(libraries)
    });
    for code in workers.finish(reading.await?).await? {
        let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", &code];
        target.write(&words).await.map_err(|error| {
            match format!("{error:#}").contains("already exists") {
                true => error.context(
                    "a library of this cluster is in the way (FUNCTION LIST, FUNCTION DELETE)",
                ),
                false => error,
            }
        })?;
    }
    Ok(())
}

/// Tells them from later files of the same names.
pub(super) fn identity(files: &[PathBuf]) -> anyhow::Result<String> {
    let mut names = Vec::new();
    for path in files {
        let found = path.metadata().with_context(|| path.display().to_string())?;
        names.push(format!(
            "{} of {} bytes, changed at {}",
            path.display(),
            found.len(),
            found.mtime()
        ));
    }
    Ok(format!("files {}", names.join("; ")))
}

fn len(files: &[PathBuf]) -> anyhow::Result<u64> {
    let len =
        |path: &PathBuf| Ok(path.metadata().with_context(|| path.display().to_string())?.len());
    files.iter().map(len).sum()
}

fn read(
    path: &Path,
    bar: &indicatif::ProgressBar,
    mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let shown = || path.display().to_string();
    let file = File::open(path).with_context(shown)?;
    let mut reader = FileReader::open(bar.wrap_read(file)).with_context(shown)?;
    while let Some(item) = reader.next_item().with_context(shown)? {
        take(item)?;
    }
    Ok(())
}
