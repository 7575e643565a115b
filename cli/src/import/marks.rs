//! The keys in which the cluster keeps how far each slot has come in the source's stream.

use super::caller::Caller;
use anyhow::Context;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::collections::HashMap;
use std::sync::LazyLock;

/// By slot and database, where the last unit ends that was executed there.
pub(super) type Marks = HashMap<(Slot, u32), u64>;

/// Words that put a key into each slot, as its tag.
static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![None; usize::from(SLOT_COUNT)];
    let mut missing = tags.len();
    for word in 0.. {
        let tag = &mut tags[Slot::of_key(word.to_string().as_bytes()).index()];
        if tag.is_none() {
            *tag = Some(word);
            missing -= 1;
            if missing == 0 {
                break;
            }
        }
    }
    tags.into_iter().flatten().collect()
});

/// How keys of the import itself begin.
pub(super) const OWN: &str = holdfast_proto::migration::IMPORT_MARK;

/// What a mark says from the first command of a transaction to the last. It stays if one in between fails, also if nobody hears of that.
pub(super) const FAILED: &str = "failed";

/// Whether an import may use this name: for a state, a journal or a mark. While one runs, the source's keys of such
/// names are [parked](super::parking).
pub(super) fn is_own(key: &[u8]) -> bool {
    let Some(Ok(rest)) = key.strip_prefix(OWN.as_bytes()).map(str::from_utf8) else { return false };
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|it| it.is_ascii_digit());
    let is_mark = |text: &str| {
        text.strip_prefix('{').and_then(|it| it.strip_suffix('}')).is_some_and(is_number)
    };
    let is_of_stream = |text: &str| text == "journal" || is_mark(text);
    match rest.split(':').collect::<Vec<_>>()[..] {
        [""] => true,
        ["", word] => is_number(word) || is_of_stream(word),
        ["", stream, word] => is_number(stream) && is_of_stream(word),
        _ => false,
    }
}

/// Which primary's stream; each has keys of its own. The state of the first says where the whole import is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId(pub(super) usize);

impl StreamId {
    /// The key of its state.
    pub(super) fn state(self) -> String {
        match self.0 {
            0 => OWN.to_owned(),
            number => format!("{OWN}:{number}"),
        }
    }

    /// The key that holds what a command over several slots becomes, until all of it is done.
    pub(super) fn journal(self) -> String {
        format!("{}:journal", self.state())
    }

    /// The key that says how far a slot is.
    pub(super) fn mark(self, slot: Slot) -> String {
        format!("{}:{{{}}}", self.state(), TAGS[slot.index()])
    }

    /// A command with all marks, by slot, and the journal as its arguments.
    pub(super) fn with_keys(self, command: &str) -> Vec<String> {
        let marks = slots().map(|slot| self.mark(slot));
        [command.to_owned()].into_iter().chain(marks).chain([self.journal()]).collect()
    }
}

fn slots() -> impl Iterator<Item = Slot> {
    (0..SLOT_COUNT).filter_map(Slot::new)
}

/// All marks that the cluster has. `None`: one says [`FAILED`].
pub(super) async fn read(caller: &mut Caller, stream: StreamId) -> anyhow::Result<Option<Marks>> {
    let words = stream.with_keys("MGET");
    let mut marks = Marks::new();
    for (database, _) in caller.keyspace().await? {
        let offsets = caller.call(database, &words).await?;
        for (slot, offset) in slots().zip(offsets.as_array().context("MGET")?) {
            if let Some(offset) = offset.as_bytes() {
                if offset == FAILED.as_bytes() {
                    return Ok(None);
                }
                marks.insert((slot, database), std::str::from_utf8(offset)?.parse()?);
            }
        }
    }
    Ok(Some(marks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_names_are_an_imports() {
        for stream in [StreamId(0), StreamId(12)] {
            for key in [stream.state(), stream.journal(), stream.mark(Slot::default())] {
                assert!(is_own(key.as_bytes()), "{key}");
            }
        }
        for rest in ["ant", ":", ":users", ":{a}", ":1:2", ":journal:1", ":{1}x"] {
            assert!(!is_own(format!("{OWN}{rest}").as_bytes()), "{rest}");
        }
    }

    #[test]
    fn every_slot_has_a_mark() {
        for slot in (0..SLOT_COUNT).filter_map(Slot::new) {
            assert_eq!(Slot::of_key(StreamId(2).mark(slot).as_bytes()), slot);
        }
    }
}
