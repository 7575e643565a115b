//! The keys and functions of all shards as one plain RDB file. Everything here blocks.

use crate::Manifest;
use crate::rebuild::Objects;
use anyhow::{anyhow, bail, ensure};
use holdfast_engine::rdb::{self, FileItem, FileReader, FileWriter};
use std::collections::BTreeSet;
use std::io::Write;

/// Hands over everything that is in a backup, shard after shard.
pub fn read(
    objects: &dyn Objects,
    manifest: &Manifest,
    mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    for part in &manifest.shards {
        let name = manifest.object_name(part);
        let mut count = 0;
        let read = |error: rdb::Error| match error {
            // It has the name already.
            rdb::Error::Io(error) => anyhow!(error),
            error => anyhow!("{name}: {error}"),
        };
        let mut reader = FileReader::open(objects.open(&name)?).map_err(read)?;
        while let Some(item) = reader.next_item().map_err(read)? {
            count += u64::from(matches!(item, FileItem::Key(_)));
            take(item)?;
        }
        ensure!(count == part.keys, "{name} has {count} keys, the manifest says {}", part.keys);
    }
    Ok(())
}

/// A file that is being written.
pub struct RdbFile<W> {
    writer: FileWriter<W>,
    /// Every shard has all of them, and the file has each once.
    libraries: BTreeSet<Vec<u8>>,
}

impl<W: Write> RdbFile<W> {
    /// `unix_ms`: the time that its state is of.
    pub fn new(file: W, unix_ms: u64) -> Self {
        Self { writer: FileWriter::new(file, unix_ms), libraries: BTreeSet::new() }
    }

    pub fn add(&mut self, item: FileItem) -> anyhow::Result<()> {
        match item {
            FileItem::Key(key) => self.writer.key(&key)?,
            FileItem::Library(code) => {
                if self.libraries.insert(code.to_vec()) {
                    self.writer.library(&code)?;
                }
            }
            FileItem::Unsupported(found) => bail!("{}", found.what),
        }
        Ok(())
    }

    /// Ends the file and gives it back.
    pub fn finish(self) -> std::io::Result<W> {
        self.writer.finish()
    }
}
