//! The stream type: a log of entries, and groups of consumers that share its reading.
//!
//! Entries are kept in [`node`]s of up to a hundred, as differences from the node's first id and
//! without the names of fields that are the same as its first entry's; a new entry costs its values
//! and about ten bytes. The nodes stand in one ring in the order of their ids.

mod data_type;
pub(crate) mod group;
pub(crate) mod id;
pub(crate) mod log;
pub(crate) mod node;
pub(crate) mod producers;
mod rdb;
mod released;

#[cfg(test)]
mod tests;

use group::Groups;
pub use id::StreamId;
use log::{Log, Trim};
use producers::Producers;

/// What becomes of an entry that is to be deleted and is still to be read or confirmed by groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum References {
    /// It goes, and stays in the lists of what is pending.
    Keep,
    /// It goes from there too.
    Delete,
    /// It stays.
    Heed,
}

/// Entries and consumer groups.
#[derive(Clone, Debug, Default)]
pub struct Stream {
    pub(crate) log: Log,
    /// `None` until the first group is made.
    groups: Option<Box<Groups>>,
    /// `None` until somebody adds an entry as a producer, or says how they are to be remembered.
    pub(crate) producers: Option<Box<Producers>>,
}

impl Stream {
    /// What is remembered of producers; `None` while that is nothing, whoever has asked or said so (Redis 8.6 says it
    /// of every stream).
    pub(crate) fn producers(&self) -> Option<&Producers> {
        self.producers.as_deref().filter(|producers| !producers.is_new())
    }

    pub(crate) fn new(log: Log, groups: Groups) -> Self {
        let groups = (groups.len() > 0).then(|| Box::new(groups));
        Self { log, groups, producers: None }
    }

    pub(crate) fn groups(&self) -> Option<&Groups> {
        self.groups.as_deref()
    }

    pub(crate) fn groups_mut(&mut self) -> &mut Groups {
        self.groups.get_or_insert_default()
    }

    /// The entries to read and the groups to change.
    pub(crate) fn parts(&mut self) -> (&Log, &mut Groups) {
        (&self.log, self.groups.get_or_insert_default())
    }

    /// After a lower one, ids that were trimmed away may be added again.
    pub(crate) fn set_last_id(&mut self, id: StreamId) {
        if let Some(groups) = self.groups.as_mut().filter(|_| id < self.log.last_id) {
            groups.note_setback();
        }
        self.log.last_id = id;
    }

    /// Deletes entries from the front; returns how many.
    pub(crate) fn trim(&mut self, trim: Trim, references: References) -> u64 {
        let Self { log, groups, .. } = self;
        // A checkpoint does not say whether there once were groups.
        match (references, groups.as_mut().filter(|groups| groups.len() > 0)) {
            (References::Keep, _) | (_, None) => log.trim(trim),
            (References::Delete, Some(groups)) => log.trim_some(trim, |id| {
                groups.forget(id);
                true
            }),
            (References::Heed, Some(groups)) => log.trim_some(trim, |id| !groups.refer_to(id)),
        }
    }

    /// Deletes entries. For each `None` if it stays, otherwise whether it was there. `acknowledged`: the place of a group
    /// that confirms them first; what is not pending there counts as not there, and what is as there.
    pub(crate) fn delete(
        &mut self,
        ids: &[StreamId],
        references: References,
        acknowledged: Option<usize>,
    ) -> Vec<Option<bool>> {
        let mut going = Vec::new();
        let mut answers = vec![Some(true); ids.len()];
        for (at, &id) in ids.iter().enumerate() {
            if let Some(groups) = &mut self.groups {
                if acknowledged.is_some_and(|place| !groups.at_mut(place).remove_pending(id)) {
                    answers[at] = Some(false);
                    continue;
                }
                match references {
                    References::Keep => {}
                    References::Delete => groups.forget(id),
                    References::Heed if groups.refer_to(id) => {
                        answers[at] = None;
                        continue;
                    }
                    References::Heed => {}
                }
            }
            going.push(at);
        }
        let found = self.log.delete_each(&going.iter().map(|at| ids[*at]).collect::<Vec<_>>());
        for (at, was_there) in going.into_iter().zip(found) {
            answers[at] = Some(was_there || acknowledged.is_some());
        }
        answers
    }

    pub(crate) fn group(&self, name: &[u8]) -> Option<&group::Group> {
        self.groups()?.get(name)
    }
}
