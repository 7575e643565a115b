//! Units that must not run beside others: those over several slots or databases, and those over everything.

use super::{Live, place};
use crate::import::journal::Journal;
use crate::import::queues::Place;
use crate::import::route::Step;
use crate::import::scratch::{self, Scratch};
use crate::import::stream::{Command, Unit};
use anyhow::{Context, bail};
use bytes::Bytes;
use holdfast_platform::clock;
use holdfast_proto::resp::reply::Value;
use std::collections::BTreeSet;

impl Live {
    /// To be called when the queues are empty.
    pub(super) async fn execute_alone(&mut self, unit: Unit) -> anyhow::Result<()> {
        // If this is cut off, it is the first thing to be done again.
        self.save().await?;
        let (end, count) = (place(&unit), unit.commands.len());
        let (history, mut commands) = (self.state.history.clone(), Vec::new());
        for (at, (database, command)) in unit.commands.into_iter().enumerate() {
            let steps = self.route(database, command.clone())?;
            if !matches!(steps.as_slice(), [Step::All { .. }]) {
                commands.push((database, command));
                continue;
            }
            if count > 1 {
                // A flush takes marks and journal of the parts before it: whoever finds this half done needs a snapshot.
                self.state.history.clear();
                self.state.write_own(&mut self.caller).await?;
            }
            // Marks must tell the parts apart. Each command has more than a byte, so this lies within the unit.
            let part_end = Place { offset: end.offset - (count - at) as u64, ..end };
            self.execute_together(part_end, std::mem::take(&mut commands)).await?;
            self.execute_everywhere(database, command).await?;
        }
        self.execute_together(end, commands).await?;
        self.state.history = history;
        self.save().await
    }

    /// What commands over several slots leave is computed here, kept in the journal, and then done slot by slot.
    async fn execute_together(
        &mut self,
        end: Place,
        commands: Vec<(u32, Command)>,
    ) -> anyhow::Result<()> {
        if commands.is_empty() {
            self.queues.add(end, Vec::new());
            return Ok(());
        }
        let stream = self.state.stream;
        let found =
            if self.resumed { Journal::read(&mut self.caller, stream).await? } else { None };
        let journal = match found.filter(|journal| journal.end == end.offset) {
            Some(journal) => journal,
            None => {
                let journal = Journal { end: end.offset, effects: self.compute(&commands).await? };
                journal.write(&mut self.caller, stream).await?;
                journal
            }
        };
        let slot = |(database, command): (u32, Command)| {
            (self.plan.placement.slot_of(database as u16, &command[1]), database, command)
        };
        let parts = journal.effects.into_iter().map(slot).collect();
        self.queues.add(end, parts);
        self.drain().await
    }

    async fn compute(
        &mut self,
        commands: &[(u32, Command)],
    ) -> anyhow::Result<Vec<(u32, Command)>> {
        let mut keys = BTreeSet::new();
        let mut delayed = Vec::new();
        for (database, command) in commands {
            for step in self.route(*database, command.clone())? {
                match step {
                    Step::Slot { command, .. } => {
                        keys.extend(super::route::keys(&command).map(|key| (*database, key)));
                        delayed.push((*database, command));
                    }
                    Step::Several { command, keys: of, .. } => {
                        keys.extend(of);
                        delayed.push((*database, command));
                    }
                    Step::All { .. } => bail!("a command without keys among others"),
                }
            }
        }
        let keys: Vec<(u32, Bytes)> = keys.into_iter().collect();
        let mut before = Vec::with_capacity(keys.len());
        for (database, key) in &keys {
            let words: [[&[u8]; 2]; 2] = [[b"DUMP", key], [b"PEXPIRETIME", key]];
            let answers = self.caller.call_all(*database, &words).await?;
            before.push(match answers.as_slice() {
                [Value::Bulk(payload), expires] => {
                    Some((payload.clone(), expires.as_integer().unwrap_or(-1)))
                }
                [Value::Null, _] => None,
                other => bail!("DUMP: {other:?}"),
            });
        }
        let mut scratch = Scratch::new(self.plan.databases, clock::wall_ms());
        scratch::effects(&mut scratch, &keys, &before, &delayed)
            .context("the source did what this cluster does not do")
    }

    /// A command without keys. All of them may be executed twice.
    async fn execute_everywhere(
        &mut self,
        database: u32,
        mut command: Command,
    ) -> anyhow::Result<()> {
        let name = command[0].to_ascii_uppercase();
        if name != b"FUNCTION" {
            return self.flush((name == b"FLUSHDB").then_some(database)).await;
        }
        let sub = command.get(1).map(|word| word.to_ascii_uppercase()).unwrap_or_default();
        let replaces = command.iter().any(|word| word.eq_ignore_ascii_case(b"REPLACE"));
        match sub.as_slice() {
            b"LOAD" if !replaces => command.insert(2, Bytes::from_static(b"REPLACE")),
            b"RESTORE"
                if !command.last().is_some_and(|word| word.eq_ignore_ascii_case(b"FLUSH")) =>
            {
                command.truncate(3);
                command.push(Bytes::from_static(b"REPLACE"));
            }
            b"DELETE" => {
                let name = command.get(2).context("FUNCTION DELETE names no library")?;
                return self.caller.delete_library(name).await;
            }
            _ => {}
        }
        self.caller.execute_all(database, &[command]).await
    }
}
