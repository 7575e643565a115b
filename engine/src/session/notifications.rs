//! What a command tells others than its client: publications, keyspace events, changed keys.
//!
//! Effects are not replicated state: every replica may gather them, only the primary's executor
//! delivers them. While nobody listens, gathering costs a comparison per change.

use holdfast_proto::command::{self, CommandSpec, Plan};
use holdfast_proto::events::EventClasses;
use holdfast_proto::frame::push::{Denied, NestedCalls};
use holdfast_proto::resp::encode;

/// What an executor wants to be told of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Watched {
    /// Events of these classes.
    pub events: EventClasses,
    /// Keys that change, whatever their database (client tracking).
    pub keys: bool,
    /// PUBLISH inside transactions and scripts, and what a script's user may not do.
    pub publications: bool,
    /// What scripts run (MONITOR).
    pub calls: bool,
}

/// One thing to tell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// PUBLISH, or SPUBLISH if `sharded`.
    Published { channel: Box<[u8]>, message: Box<[u8]>, sharded: bool },
    /// A keyspace event: what happened, to which key.
    Event { class: EventClasses, event: &'static str, db: u16, key: Box<[u8]> },
    /// A key changed, expired, was evicted or deleted.
    Changed { key: Box<[u8]> },
    /// The request is executed for a client with tracking; [`Self::Read`] follows for what it reads.
    Tracked,
    /// Its script or transaction has read this key.
    Read { key: Box<[u8]> },
    /// A script ran a command (a RESP array).
    Called { db: u16, command: Box<[u8]> },
    /// A script's user may not use this command, key or channel.
    Denied { object: Denied, name: Box<[u8]> },
    /// Every key of a database may have changed (FLUSHALL, FLUSHDB, SWAPDB).
    AllChanged,
}

/// Of one record or read. More is not told: a short script can publish gigabytes, and subscribers that are so far behind
/// are cut off anyway.
const BYTES_MAX: usize = 256 << 20;

/// Effects gathered by the keyspace until the record or read ends.
#[derive(Debug, Default)]
pub(crate) struct Effects {
    pub(crate) watched: Watched,
    pub(crate) list: Vec<Effect>,
    /// One element for each command of the table that was called.
    pub(crate) nested_calls: Vec<NestedCalls>,
    /// The present request has [`Effect::Tracked`].
    is_tracked: bool,
    /// Of the list, unless that is empty.
    bytes: usize,
    /// So many fewer than [`BYTES_MAX`] are told, for want of memory.
    spared: usize,
}

impl Effect {
    /// A list that is used again keeps room for so many.
    pub const KEPT_MAX: usize = 1024;
}

impl Effects {
    pub(crate) fn move_to(&mut self, out: &mut Vec<Effect>) {
        self.is_tracked = false;
        out.append(&mut self.list);
        self.list.shrink_to(Effect::KEPT_MAX);
    }

    pub(crate) fn bound(&mut self, bytes_max: usize) {
        self.spared = BYTES_MAX.saturating_sub(bytes_max);
    }

    /// Adds an effect that holds about `len` bytes, if there is room.
    fn add(&mut self, len: usize, effect: impl FnOnce() -> Effect) {
        if self.list.is_empty() {
            self.bytes = 0;
        }
        if self.bytes >= BYTES_MAX - self.spared {
            return;
        }
        self.bytes += 2 * size_of::<Effect>() + len;
        // A longer one might fit no frame, and would break its link.
        self.list.extend((len <= BYTES_MAX).then(effect));
        if self.bytes >= BYTES_MAX - self.spared {
            tracing::warn!("a command publishes or changes too much: the rest is not told");
            // Nobody may keep a key of whose change it does not hear.
            self.list.extend(self.tells_changes().then_some(Effect::AllChanged));
        }
    }

    #[inline]
    pub(crate) fn event(&mut self, class: EventClasses, event: &'static str, db: u16, key: &[u8]) {
        if self.watched.events.intersects(class) {
            self.add(key.len(), || Effect::Event { class, event, db, key: key.into() });
        }
    }

    /// Until the request ends, tells what it reads.
    pub(crate) fn track(&mut self) {
        self.is_tracked = true;
        self.add(0, || Effect::Tracked);
    }

    /// A script or transaction has run this command.
    #[inline]
    pub(crate) fn read(&mut self, spec: &CommandSpec, args: &[&[u8]]) {
        if self.is_tracked
            && spec.is_readonly()
            && spec.plan != Plan::Script
            && let Ok(positions) = command::keys(spec, args)
        {
            for key in positions.iter().map(|position| args[position.index as usize]) {
                self.add(key.len(), || Effect::Read { key: key.into() });
            }
        }
    }

    /// A tracked request may change what it has read, while nobody else tracks anything.
    #[inline]
    fn tells_changes(&self) -> bool {
        self.watched.keys || self.is_tracked
    }

    /// Forgets what the present request has done.
    pub(crate) fn clear(&mut self) {
        self.is_tracked = false;
        self.list.clear();
    }

    #[inline]
    pub(crate) fn changed(&mut self, key: &[u8]) {
        if self.tells_changes() {
            self.add(key.len(), || Effect::Changed { key: key.into() });
        }
    }

    pub(crate) fn all_changed(&mut self) {
        if self.tells_changes() {
            self.add(0, || Effect::AllChanged);
        }
    }

    pub(crate) fn called(&mut self, db: u16, args: &[&[u8]]) {
        let len = || args.iter().map(|arg| arg.len() + 8).sum();
        // One string may be any number of its arguments, and it is copied twice more on its way.
        if self.watched.calls && len() <= (BYTES_MAX - self.spared) / 2 {
            self.add(len(), || {
                let mut command = Vec::new();
                encode::command(&mut command, args.iter().copied());
                Effect::Called { db, command: command.into() }
            });
        }
    }

    /// A script or transaction has run the command with this index in the table.
    pub(crate) fn count_nested(&mut self, command: u16, failed: bool) {
        let all = &mut self.nested_calls;
        let at = all.iter().position(|it| it.command == command).unwrap_or_else(|| {
            all.push(NestedCalls { command, calls: 0, failed: 0 });
            all.len() - 1
        });
        all[at].calls = all[at].calls.saturating_add(1);
        all[at].failed = all[at].failed.saturating_add(failed.into());
    }

    pub(crate) fn denied(&mut self, object: Denied, name: &[u8]) {
        if self.watched.publications {
            self.add(name.len(), || Effect::Denied { object, name: name.into() });
        }
    }

    pub(crate) fn published(&mut self, channel: &[u8], message: &[u8], sharded: bool) {
        if self.watched.publications {
            let effect =
                || Effect::Published { channel: channel.into(), message: message.into(), sharded };
            self.add(channel.len() + message.len(), effect);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_one_command_has_to_tell_is_bounded() {
        let watched = Watched { keys: true, publications: true, ..Watched::default() };
        let (mut effects, message) = (Effects { watched, ..Effects::default() }, vec![0; 64 << 20]);
        (0..8).for_each(|_| effects.published(b"c", &message, false));
        effects.changed(b"k");
        assert!(effects.list.len() == 5 && effects.list[4] == Effect::AllChanged);
        effects.list.clear();
        effects.changed(b"k");
        assert_eq!(effects.list.len(), 1);
    }

    #[test]
    fn what_fits_no_frame_is_not_told() {
        let watched = Watched { calls: true, ..Watched::default() };
        let (mut effects, key) = (Effects { watched, ..Effects::default() }, vec![0; 32 << 20]);
        effects.called(0, &[&key[..]; 17]);
        assert!(effects.list.is_empty());
    }
}
