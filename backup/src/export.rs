//! The keys and functions of all shards as one plain RDB file. Everything here blocks.

use crate::rebuild::{Depth, Objects, ShardArchive};
use crate::transactions::Homes;
use crate::{Manifest, ShardPart};
use anyhow::{anyhow, bail, ensure};
use holdfast_engine::rdb::{self, FileItem, FileReader, FileWriter};
use std::collections::BTreeSet;
use std::io::{Read, Write};

/// What a backup holds.
pub struct Contents<'a> {
    objects: &'a dyn Objects,
    manifest: &'a Manifest,
    /// Shards that have a tail, or a part of a transaction to finish. The others pass through key by key.
    loaded: BTreeSet<u32>,
}

impl<'a> Contents<'a> {
    /// Reads at most the beginning of each checkpoint.
    pub fn open(objects: &'a dyn Objects, manifest: &'a Manifest) -> anyhow::Result<Self> {
        let mut contents = Self { objects, manifest, loaded: BTreeSet::new() };
        for part in manifest.shards.iter().filter(|part| part.tail.is_some()) {
            if part.tail_object().is_some()
                || contents.archive(part.shard).open(manifest, Depth::Transactions)?.has_parts()
            {
                contents.loaded.insert(part.shard);
            }
        }
        Ok(contents)
    }

    /// The shards that [`Self::read`] holds in memory, one at a time.
    pub fn loaded(&self) -> impl Iterator<Item = &ShardPart> {
        self.manifest.shards.iter().filter(|part| self.loaded.contains(&part.shard))
    }

    /// Hands over everything, shard after shard. Returns how many keys there were.
    pub fn read(
        &self,
        mut take: impl FnMut(FileItem) -> anyhow::Result<()>,
    ) -> anyhow::Result<u64> {
        let (mut homes, mut keys) =
            (Homes::new(self.manifest.shards.iter().map(|part| part.shard)), 0);
        for part in &self.manifest.shards {
            let name = self.manifest.object_name(part);
            let (count, listed) =
                (read_file(&name, self.file(part, &mut homes)?, &mut take)?, part.keys);
            ensure!(
                count == listed || self.loaded.contains(&part.shard),
                "{name} has {count} keys, the manifest says {listed}"
            );
            keys += count;
        }
        Ok(keys)
    }

    /// One shard as a checkpoint, with whole transactions.
    pub(crate) fn file(
        &self,
        part: &ShardPart,
        homes: &mut Homes,
    ) -> anyhow::Result<Box<dyn Read + 'a>> {
        if !self.loaded.contains(&part.shard) {
            return self.objects.open(&self.manifest.object_name(part));
        }
        let rebuild = |shard, depth| self.archive(shard).with_tail(self.manifest, depth);
        let mut replay = rebuild(part.shard, Depth::Keys)?;
        homes.settle(part.shard, &mut replay, |home| rebuild(home, Depth::Transactions))?;
        Ok(Box::new(replay.into_file()))
    }

    fn archive(&self, shard: u32) -> ShardArchive<'a> {
        ShardArchive { objects: self.objects, cluster_id: &self.manifest.cluster_id, shard }
    }
}

/// Returns how many keys it has.
fn read_file(
    name: &str,
    file: impl Read,
    take: &mut impl FnMut(FileItem) -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let read = |error: rdb::Error| match error {
        // It has the name already.
        rdb::Error::Io(error) => anyhow!(error),
        error => anyhow!("{name}: {error}"),
    };
    let (mut reader, mut count) = (FileReader::open(file).map_err(read)?, 0);
    while let Some(item) = reader.next_item().map_err(read)? {
        count += u64::from(matches!(item, FileItem::Key(_)));
        take(item)?;
    }
    Ok(count)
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
