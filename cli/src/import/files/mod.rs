//! Files of Redis and Valkey: read once to see whether everything in them has a place here, and once more to load
//! them.

mod aof;
mod input;

use super::check::{Findings, Needs};
use super::expiry::LATER_MS;
use super::parking::parked;
use crate::load::{self, Existing, Target};
use crate::progress;
use anyhow::{Context, anyhow, ensure};
use holdfast_engine::rdb::{Error, FileItem, FileReader, Unsupported};
use holdfast_platform::clock;
use indicatif::ProgressBar;
use input::{Format, Input};
use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Named one by one; the others are counted.
pub(super) const NAMED_MAX: usize = 20;

/// Files that were read to their ends, checksums included.
pub(super) struct Files {
    dumps: Vec<Dump>,
    pub(super) found: Found,
}

/// An RDB file.
struct Dump {
    input: Input,
    /// It was made of append-only files, and its keys expire [`LATER_MS`] too late.
    is_replayed: bool,
}

/// What was found in files.
#[derive(Default)]
pub(super) struct Found {
    pub(super) keys: u64,
    pub(super) needs: Needs,
    pub(super) unsupported: u64,
    named: Vec<String>,
    /// Those that have stored something beside the keys.
    modules: BTreeSet<String>,
    remarks: Vec<String>,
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

    fn add(&mut self, item: &FileItem, now_ms: u64) {
        match item {
            FileItem::Key(key) => {
                let is_due = key.expires_ms.is_some_and(|at| at <= now_ms);
                let bytes = if is_due { 0 } else { key.memory() as u64 };
                self.needs.add(Needs { databases: key.database.saturating_add(1), bytes });
                self.keys += 1;
            }
            FileItem::Library(_) => {}
            FileItem::Unsupported(unsupported) => self.note(unsupported),
        }
    }

    fn tell(&self, skips: bool, findings: &mut Findings) {
        self.remarks.iter().for_each(|remark| findings.note(remark.clone()));
        for module in &self.modules {
            findings.note(format!("what the module {module} keeps beside the keys stays behind"));
        }
        if self.unsupported > 0 {
            let more = self.unsupported - self.named.len() as u64;
            let more = if more > 0 { format!("\n  and {more} more") } else { String::new() };
            findings.unsupported(&format!("\n  {}{more}", self.named.join("\n  ")), skips);
        }
    }
}

impl Files {
    /// Changes nothing anywhere. `skips`: `--skip-unsupported` is given.
    pub(super) async fn check(
        paths: &[PathBuf],
        work_dir: &Path,
        skips: bool,
    ) -> anyhow::Result<(Self, Findings)> {
        let (paths, work_dir) = (paths.to_owned(), work_dir.to_owned());
        let checking = tokio::task::spawn_blocking(move || {
            let mut files = Self { dumps: Vec::new(), found: Found::default() };
            let mut findings = Findings::default();
            for path in paths {
                findings.pass(files.add(&path, &work_dir));
            }
            files.found.tell(skips, &mut findings);
            (files, findings)
        });
        Ok(checking.await?)
    }

    fn add(&mut self, path: &Path, work_dir: &Path) -> anyhow::Result<()> {
        let name = path.display().to_string();
        let inputs = match input::of_directory(path, work_dir).with_context(|| name.clone())? {
            Some(inputs) => inputs,
            None => {
                let own_name = path.file_name().unwrap_or_default().to_string_lossy();
                ensure!(
                    ![".base.aof", ".incr.aof"].iter().any(|part| own_name.contains(part)),
                    "{name} is only a part of an append-only directory: name the directory"
                );
                let dump = Dump { input: Input::open(path, work_dir)?, is_replayed: false };
                ensure!(dump.input.len > 0, "{} is empty", dump.input.name);
                if dump.check(&mut self.found).with_context(|| dump.input.name.clone())? {
                    self.dumps.push(dump);
                    return Ok(());
                }
                vec![dump.input]
            }
        };
        let input = aof::replay(name, &inputs, work_dir, &mut self.found)?;
        let dump = Dump { input, is_replayed: true };
        dump.check(&mut self.found)?;
        self.dumps.push(dump);
        Ok(())
    }

    /// Tells them from later files of the same names.
    pub(super) fn identity(&self) -> String {
        let names = Vec::from_iter(self.dumps.iter().map(|dump| dump.input.identity.as_str()));
        format!("files {}", names.join("; "))
    }

    /// Keys expire so much later, which only a live import asks for.
    pub(super) async fn load(self, target: &Arc<Target>, later_ms: u64) -> anyhow::Result<Found> {
        let (mut loader, workers) = load::start(target, Existing::Go);
        let Self { dumps, found } = self;
        let reading = tokio::task::spawn_blocking(move || {
            let mut libraries = BTreeSet::new();
            let bar = progress::bytes("loading", dumps.iter().map(|dump| dump.input.len).sum());
            for dump in &dumps {
                let take = |item| {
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
                };
                dump.read(&bar, take).with_context(|| dump.input.name.clone())?;
            }
            loader.finish()?;
            bar.finish_and_clear();
            Ok(libraries)
        });
        for code in workers.finish(reading.await?).await? {
            load_library(target, &code).await?;
        }
        Ok(found)
    }
}

pub(super) async fn load_library(target: &Target, code: &[u8]) -> anyhow::Result<()> {
    let words: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", code];
    target.write(&words).await.map(drop).map_err(|error| {
        match format!("{error:#}").contains("already exists") {
            true => error.context(
                "a library of this cluster is in the way (FUNCTION LIST, FUNCTION DELETE)",
            ),
            false => error,
        }
    })
}

impl Dump {
    /// Adds its content to `found`. False if it is an append-only file instead, of which nothing is added.
    fn check(&self, found: &mut Found) -> anyhow::Result<bool> {
        let (bar, now_ms) = (progress::bytes("checking", self.input.len), clock::wall_ms());
        let before = (found.keys, found.needs, found.unsupported, found.named.len());
        let read = self.read(&bar, |item| {
            found.add(&item, now_ms);
            Ok(())
        });
        bar.finish_and_clear();
        if let Some(reader) = read? {
            let (is_base, modules) = (reader.is_base, reader.modules.clone());
            // To its end: only that says whether compressed bytes are whole.
            let (mut rest, mut first) = (reader.into_rest(), Vec::new());
            (&mut rest).take(1).read_to_end(&mut first)?;
            if !matches!(first[..], [b'*' | b'#']) {
                std::io::copy(&mut rest, &mut std::io::sink())?;
                ensure!(
                    !is_base,
                    "it is only the base of an append-only directory, without the later writes: name the directory"
                );
                found.modules.extend(modules);
                return Ok(true);
            }
        }
        (found.keys, found.needs, found.unsupported) = (before.0, before.1, before.2);
        found.named.truncate(before.3);
        Ok(false)
    }

    /// `None`: it begins with commands.
    fn read(
        &self,
        bar: &ProgressBar,
        mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<FileReader<'_>>> {
        let (Format::Rdb, content) = self.input.read(bar)? else { return Ok(None) };
        let take = |mut item| {
            if let (true, FileItem::Key(key)) = (self.is_replayed, &mut item) {
                key.change_expiries(|at| at.checked_sub(LATER_MS).map_or(at, |at| at.max(1)));
            }
            take(item)
        };
        read_rdb(content, take).map(Some)
    }
}

/// Returns the reader at the end of the RDB.
fn read_rdb<'a>(
    content: impl Read + 'a,
    mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
) -> anyhow::Result<FileReader<'a>> {
    let mut reader = FileReader::open(content)?;
    loop {
        match reader.next_item() {
            Ok(Some(item)) => take(item)?,
            Ok(None) => return Ok(reader),
            Err(error) if error.is_foreign() => {
                return Err(anyhow!(
                    "{}: {error}, so nothing behind it can be read. Import from the running server with --scan --skip-unsupported",
                    reader.position()
                ));
            }
            // It is about all bytes.
            Err(error @ Error::Checksum) => return Err(error.into()),
            Err(error) => return Err(anyhow!("{}: {error}", reader.position())),
        }
    }
}
