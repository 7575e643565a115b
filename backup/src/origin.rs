//! Fills the shards of a new instance with a stored state. Everything here blocks.
//!
//! Each founding replica does so by itself, and all must come to the same. So the state is first [pinned](pin) down to the
//! record, as a [`v1::Origin`].

use crate::Manifest;
use crate::archive::ShardLog;
use crate::export::Contents;
use crate::moment::{End, Log, State};
use crate::rebuild::Objects;
use crate::transactions::Homes;
use anyhow::{Context, ensure};
use holdfast_engine::{Engine, EngineConfig, KeyLoad};
use holdfast_proto::placement::Placement;
use holdfast_proto::slot::SLOT_COUNT;
use holdfast_proto::v1;
use std::io::{self, Read};

const OTHER_WAY: &str =
    "create an empty instance, and fill it with `holdfast --instance NAME restore --of ID`";

/// The part of a state that one new shard gets.
pub struct Share<'a> {
    pub slots: &'a [v1::SlotRange],
    pub rules: Placement,
    pub config: EngineConfig,
    /// At which the shard begins.
    pub unix_ms: u64,
    /// Its part of `maxmemory`.
    pub bytes_max: u64,
}

/// `is_placed_alike`: the state has the co-location rules of the new instance.
pub fn pin(
    objects: &dyn Objects,
    state: &State,
    is_placed_alike: bool,
) -> anyhow::Result<v1::Origin> {
    state.check_logs(objects)?;
    let backup = state.backup.as_ref();
    let of_shard = |shard| {
        let part = backup.and_then(|backup| backup.part(shard)).filter(|_| is_placed_alike);
        let slots = part.iter().flat_map(|part| &part.slots);
        let slots = slots.map(|&(first, last)| v1::SlotRange { first, last }).collect();
        v1::OriginShard { shard, slots, ..Default::default() }
    };
    let mut shards = Vec::new();
    match &state.log {
        None => {
            shards.extend(backup.iter().flat_map(|it| &it.shards).map(|part| of_shard(part.shard)))
        }
        Some(Log { parts, end }) => {
            for (&shard, parts) in parts {
                let mut first_left_out = (parts.last().map_or(0, |last| last.last + 1), 0);
                state.archive(objects, shard).skim(backup, parts, |index, at_ms, record| {
                    let ends = end.is_at(shard, index, at_ms, record);
                    if ends {
                        first_left_out = (index, record.number);
                    }
                    ends
                })?;
                let (last_index, last_term) =
                    parts.last().map_or((0, 0), |it| (it.piece.last, it.piece.term));
                let (end_index, end_record) = first_left_out;
                shards.push(v1::OriginShard {
                    last_index,
                    last_term,
                    end_index,
                    end_record,
                    ..of_shard(shard)
                });
            }
        }
    }
    Ok(v1::Origin {
        name: state.name.clone(),
        backup: backup.map_or_default(|backup| backup.id.clone()),
        has_log: state.log.is_some(),
        shards,
        warnings: Vec::new(),
    })
}

/// The state that was pinned. `log_of` lists what is archived of a shard now.
pub fn state_of(
    cluster_id: &str,
    origin: &v1::Origin,
    backup: Option<Manifest>,
    mut log_of: impl FnMut(u32) -> anyhow::Result<ShardLog>,
) -> anyhow::Result<State> {
    let mut parts_of = |pinned: &v1::OriginShard| {
        let (mut log, last) = (log_of(pinned.shard)?, (pinned.last_term, pinned.last_index));
        // Two logs that have the same last entry are the same.
        log.pieces.retain(|piece| (piece.term, piece.last) <= last);
        let parts =
            log.after_checkpoint(backup.as_ref().and_then(|backup| backup.part(pinned.shard)));
        ensure!(
            parts.last().map_or((0, 0), |it| (it.piece.term, it.piece.last)) == last,
            "a part of the log of shard {} has left the store",
            pinned.shard
        );
        Ok((pinned.shard, parts))
    };
    let logged = origin.shards.iter().filter(|_| origin.has_log);
    let parts = logged.map(&mut parts_of).collect::<anyhow::Result<_>>()?;
    let ends = origin.shards.iter().map(|it| (it.shard, (it.end_index, it.end_record)));
    let log = origin.has_log.then(|| Log { parts, end: End::Positions(ends.collect()) });
    let (name, cluster_id) = (origin.name.clone(), cluster_id.to_owned());
    Ok(State { name, at_ms: 0, cluster_id, founding: String::new(), backup, log })
}

impl Share<'_> {
    /// The stored shards that may have keys for it.
    pub fn sources<'b>(&self, origin: &'b v1::Origin) -> impl Iterator<Item = &'b v1::OriginShard> {
        let overlaps = |theirs: &v1::SlotRange| {
            self.slots.iter().any(|own| own.first <= theirs.last && theirs.first <= own.last)
        };
        origin.shards.iter().filter(move |it| it.slots.is_empty() || it.slots.iter().any(overlaps))
    }

    /// The state with which the shard begins.
    pub fn load(
        &self,
        objects: &dyn Objects,
        state: &State,
        origin: &v1::Origin,
    ) -> anyhow::Result<Engine> {
        let mut engine = Engine::starting_at(self.config.clone(), self.unix_ms);
        let mut homes = Homes::new(origin.shards.iter().map(|it| it.shard));
        if let Some(log) = &state.log {
            for source in self.sources(origin) {
                let replay = state.rebuild((objects, log), source.shard, &mut homes, || {})?;
                engine = self.add(engine, source, replay.drain_into_file())?;
            }
        } else {
            let backup = state.backup.as_ref().context("neither a backup nor a log")?;
            let contents = Contents::open(objects, backup)?;
            for source in self.sources(origin) {
                let part = backup.part(source.shard).context("the backup is another one by now")?;
                engine = self.add(engine, source, contents.file(part, &mut homes)?)?;
            }
        }
        ensure!(
            !engine.is_being_filled(),
            "it was stored during an import or restore: {OTHER_WAY}"
        );
        Ok(engine)
    }

    fn add(
        &self,
        engine: Engine,
        source: &v1::OriginShard,
        mut file: impl Read,
    ) -> anyhow::Result<Engine> {
        let (own, theirs) = (slot_table(self.slots), slot_table(&source.slots));
        // A full cache may take a little more after a load than it did.
        let bytes_max = self.bytes_max.saturating_add(self.bytes_max / 8);
        let (mut load, mut is_stray) = (KeyLoad::new(engine, &mut file)?, false);
        let mut keeps = |db, key: &[u8]| {
            let slot = self.rules.slot_of(db, key).index();
            is_stray |= !theirs[slot] && !source.slots.is_empty();
            own[slot]
        };
        while load.step(&mut keeps).with_context(|| format!("read shard {}", source.shard))? {
            ensure!(
                load.engine().memory_used() as u64 <= bytes_max,
                "it does not fit into the instance's memory, of which each shard has an equal share: give it more"
            );
        }
        // The shard that is to have such a key may not read this file.
        ensure!(!is_stray, "shard {} had keys of other shards' slots: {OTHER_WAY}", source.shard);
        let engine = load.into_engine();
        // Only its end says that an object was whole.
        io::copy(&mut file, &mut io::sink())?;
        Ok(engine)
    }
}

fn slot_table(ranges: &[v1::SlotRange]) -> Vec<bool> {
    let mut table = vec![false; SLOT_COUNT.into()];
    for range in ranges {
        table[range.first as usize..=range.last as usize].fill(true);
    }
    table
}
