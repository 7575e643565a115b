//! In which order the source's commands go to the cluster, and how far everything is done.
//!
//! Commands of one slot go one transaction after the other, each with its place in the source's stream: the key
//! [`mark`](super::marks::StreamId::mark) of the slot holds it afterwards. So when a connection breaks and it is not known what became of a
//! transaction, the mark tells, and the shard refuses one that comes after the mark has gone on; what is begun again after a restart
//! skips what is done. Transactions of
//! different slots run at the same time.

use super::marks::Marks;
use super::stream::Command;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::collections::{BTreeMap, VecDeque};

/// Of one transaction. Larger ones hold up others of their shard for longer.
const COMMANDS_MAX: usize = 500;
const BYTES_MAX: usize = 256 * 1024;

/// Commands that are executed together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) slot: Slot,
    pub(super) database: u32,
    /// What the mark says before it, if that is known.
    pub(super) after: Option<u64>,
    /// Never empty, in order.
    pub(super) parts: Vec<Part>,
}

/// Of one unit in one slot and database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    pub(super) commands: Vec<Command>,
    /// Where in the stream the unit ends.
    pub(super) end: u64,
}

#[derive(Default)]
struct Queue {
    parts: VecDeque<(u32, Part)>,
    /// How many units the transaction under way has; 0: none is.
    busy: usize,
}

/// Everything that was taken from the stream and is not done yet.
pub(super) struct Queues {
    queues: Vec<Queue>,
    /// Queues with something to send, in the order in which that came.
    ready: VecDeque<Slot>,
    /// Units that are not done: where each ends, where it began with which database, and its parts left.
    open: BTreeMap<u64, (Place, usize)>,
    /// Where everything taken ends.
    taken: Place,
    /// What was executed, also by an earlier process: a slot may be any number of transactions ahead of the saved place.
    executed: Marks,
    bytes: usize,
}

/// A place in the stream from which one can go on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) offset: u64,
    pub(super) database: u32,
}

impl Queues {
    /// For what follows after `from`.
    pub(super) fn new(from: Place) -> Self {
        let queues = (0..SLOT_COUNT).map(|_| Queue::default()).collect();
        let (ready, open) = (VecDeque::new(), BTreeMap::new());
        Self { queues, ready, open, taken: from, executed: Marks::new(), bytes: 0 }
    }

    /// The same where an earlier process has left these marks.
    pub(super) fn resumed(from: Place, executed: Marks) -> Self {
        Self { executed, ..Self::new(from) }
    }

    /// Takes a unit that ends at `end`, as far as its commands have slots.
    pub(super) fn add(&mut self, end: Place, commands: Vec<(Slot, u32, Command)>) {
        let begin = std::mem::replace(&mut self.taken, end);
        let mut parts: BTreeMap<(Slot, u32), Vec<Command>> = BTreeMap::new();
        for (slot, database, command) in commands {
            if self.executed.get(&(slot, database)).is_some_and(|mark| end.offset <= *mark) {
                continue;
            }
            self.bytes += size(&command);
            parts.entry((slot, database)).or_default().push(command);
        }
        if !parts.is_empty() {
            self.open.insert(end.offset, (begin, parts.len()));
        }
        for ((slot, database), commands) in parts {
            let queue = &mut self.queues[slot.index()];
            if queue.parts.is_empty() && queue.busy == 0 {
                self.ready.push_back(slot);
            }
            queue.parts.push_back((database, Part { commands, end: end.offset }));
        }
    }

    /// The next transaction that may be sent.
    pub(super) fn next_transaction(&mut self) -> Option<Transaction> {
        let slot = self.ready.pop_front()?;
        let queue = &mut self.queues[slot.index()];
        let database = queue.parts.front()?.0;
        let (mut parts, mut commands, mut bytes) = (Vec::new(), 0, 0);
        for (of, part) in &queue.parts {
            if *of != database || commands >= COMMANDS_MAX || bytes >= BYTES_MAX {
                break;
            }
            bytes += part.bytes();
            commands += part.commands.len();
            parts.push(part.clone());
        }
        queue.busy = parts.len();
        let after = self.executed.get(&(slot, database)).copied();
        Some(Transaction { slot, database, after, parts })
    }

    /// The transaction under way in a slot is done.
    pub(super) fn done(&mut self, slot: Slot) {
        let queue = &mut self.queues[slot.index()];
        for (database, part) in queue.parts.drain(..std::mem::take(&mut queue.busy)) {
            self.executed.insert((slot, database), part.end);
            self.bytes -= part.bytes();
            if let Some((_, left)) = self.open.get_mut(&part.end) {
                *left -= 1;
                if *left == 0 {
                    self.open.remove(&part.end);
                }
            }
        }
        if !queue.parts.is_empty() {
            self.ready.push_back(slot);
        }
    }

    /// Everything before is done.
    pub(super) fn place(&self) -> Place {
        self.open.first_key_value().map_or(self.taken, |(_, (begin, _))| *begin)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Of all commands that are not done.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Part {
    fn bytes(&self) -> usize {
        self.commands.iter().map(size).sum()
    }
}

fn size(command: &Command) -> usize {
    // With what each word takes beside its bytes.
    command.iter().map(|word| word.len() + 32).sum()
}

#[cfg(test)]
mod tests {
    use super::super::stream::tests::command;
    use super::*;
    use proptest::prelude::*;

    fn slot(number: u16) -> Slot {
        Slot::new(number).unwrap()
    }

    fn ends(transaction: &Transaction) -> Vec<u64> {
        transaction.parts.iter().map(|part| part.end).collect()
    }

    #[test]
    fn a_slot_has_one_transaction_at_a_time_and_others_do_not_wait() {
        let place = |offset| Place { offset, database: 0 };
        let mut queues = Queues::new(place(10));
        queues.add(place(20), vec![(slot(1), 0, command("INCR a"))]);
        queues
            .add(place(30), vec![(slot(1), 0, command("INCR a")), (slot(2), 0, command("INCR b"))]);
        queues.add(place(40), vec![]);
        let first = queues.next_transaction().unwrap();
        assert_eq!((first.slot, ends(&first)), (slot(1), vec![20, 30]));
        queues.add(place(50), vec![(slot(1), 0, command("INCR a"))]);
        let second = queues.next_transaction().unwrap();
        assert_eq!((second.slot, ends(&second)), (slot(2), vec![30]));
        assert_eq!(queues.next_transaction(), None);
        queues.done(slot(2));
        assert_eq!(queues.place(), place(10));
        queues.done(slot(1));
        assert_eq!(queues.place(), place(40));
        let third = queues.next_transaction().unwrap();
        assert_eq!((first.after, third.after, ends(&third)), (None, Some(30), vec![50]));
        queues.done(slot(1));
        assert!(queues.is_idle() && queues.bytes() == 0);
        assert_eq!(queues.place(), place(50));
    }

    #[test]
    fn a_restart_skips_all_that_a_slot_has_executed() {
        let place = |offset| Place { offset, database: 0 };
        let mut queues = Queues::resumed(place(0), [((slot(1), 0), 6), ((slot(1), 3), 5)].into());
        // Databases take turns, so each unit is a transaction of its own.
        for (end, database) in (1..=8).zip([3, 0].into_iter().cycle()) {
            queues.add(place(end), vec![(slot(1), database, command("INCR a"))]);
        }
        let mut sent = Vec::new();
        while let Some(transaction) = queues.next_transaction() {
            sent.extend(ends(&transaction));
            queues.done(slot(1));
        }
        assert_eq!((sent, queues.place()), (vec![7, 8], place(8)));
    }

    proptest! {
        /// Whatever ends in whatever order: each slot gets its commands in order, once, and `place` never
        /// passes one that is not done.
        #[test]
        fn nothing_is_lost_or_doubled(
            units in prop::collection::vec(prop::collection::vec((0u16..4, 0u32..2), 0..4), 1..60),
            choices in prop::collection::vec(any::<u8>(), 600),
        ) {
            let mut queues = Queues::new(Place::default());
            let mut choices = choices.into_iter().cycle();
            let (mut left, mut under_way) = (units.iter().enumerate(), Vec::<Transaction>::new());
            let mut done: Vec<Vec<String>> = vec![Vec::new(); 4];
            let mut waiting = true;
            while waiting || !under_way.is_empty() || !queues.is_idle() {
                match choices.next().unwrap() % 3 {
                    0 => match left.next() {
                        None => waiting = false,
                        Some((at, unit)) => {
                            let place = Place { offset: at as u64 + 1, database: 0 };
                            let one = |(part, (number, db)): (usize, &(u16, u32))| {
                                (slot(*number), *db, command(&format!("{at}.{part}.{db}")))
                            };
                            queues.add(place, unit.iter().enumerate().map(one).collect());
                        }
                    },
                    1 => under_way.extend(queues.next_transaction()),
                    _ if under_way.is_empty() => {}
                    _ => {
                        let at = choices.next().unwrap() as usize % under_way.len();
                        let transaction = under_way.swap_remove(at);
                        let commands = transaction.parts.iter().flat_map(|part| &part.commands);
                        let names = commands.map(|words| String::from_utf8(words[0].to_vec()).unwrap());
                        done[transaction.slot.index()].extend(names);
                        queues.done(transaction.slot);
                    }
                }
                let place = queues.place().offset as usize;
                for (at, unit) in units.iter().enumerate().take(place) {
                    for (part, (number, db)) in unit.iter().enumerate() {
                        let name = format!("{at}.{part}.{db}");
                        prop_assert!(done[usize::from(*number)].contains(&name), "{name} at {place}");
                    }
                }
            }
            prop_assert_eq!(queues.place().offset as usize, units.len());
            for number in 0..4 {
                // Within a unit the databases of a slot may trade places: they share no key.
                let expected = units.iter().enumerate().flat_map(|(at, unit)| {
                    let mut parts: Vec<_> = unit.iter().enumerate().filter(|(_, (n, _))| *n == number).collect();
                    parts.sort_by_key(|(part, (_, db))| (*db, *part));
                    parts.into_iter().map(move |(part, (_, db))| format!("{at}.{part}.{db}"))
                });
                prop_assert_eq!(&done[usize::from(number)], &expected.collect::<Vec<_>>());
            }
        }
    }
}
