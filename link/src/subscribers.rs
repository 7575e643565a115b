//! Who listens to which channels of an instance: registered by the proxy workers on their links, and forgotten
//! with the link. Nothing of this is replicated; every node knows every worker's subscriptions,
//! so that a new primary delivers from its first moment on.

use crate::names::encode_names;
use holdfast_platform::names::prefixes_of;
use holdfast_platform::sync::{lock, read, write};
use holdfast_proto::frame::FrameError;
use holdfast_proto::frame::push::{Registration, Topic};
use holdfast_proto::glob;
use holdfast_proto::ids::WorkerId;
use holdfast_proto::resp::encode;
use smallvec::SmallVec;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, RwLock, RwLockWriteGuard};

/// The workers with clients of one name, and how many clients each has.
type Receivers = SmallVec<(WorkerId, u32), 2>;

/// Links that register wait for the matching of so many, and serve nobody meanwhile.
const PATTERNS_AT_A_TIME: usize = 512;

#[derive(Default)]
pub struct Subscribers {
    table: RwLock<Table>,
    /// Held by who waits to change the table. A reader that lets go and comes again at once would always be first.
    turnstile: Mutex<()>,
    /// Whether there is any registration: publishing to nobody takes no lock.
    any: AtomicBool,
    /// Whether some client is told of every change under a prefix.
    any_prefix: AtomicBool,
    /// Whether some worker wants to know what scripts run.
    any_monitor: AtomicBool,
    /// Whether clients are paused.
    paused: AtomicBool,
}

#[derive(Default)]
struct Table {
    names: [BTreeMap<Arc<[u8]>, Receivers>; Topic::ALL.len()],
    workers: BTreeMap<WorkerId, Worker>,
}

struct Worker {
    /// The worker's present link; registrations on an older one come too late.
    link: u64,
    names: BTreeSet<(Topic, Arc<[u8]>)>,
}

impl Subscribers {
    /// A worker's new link: it has no registrations yet.
    pub(crate) fn open(&self, worker: WorkerId, link: u64) {
        let mut table = self.change();
        table.forget(worker);
        table.workers.insert(worker, Worker { link, names: BTreeSet::new() });
        self.publish_any(&table);
    }

    /// A link is gone.
    pub(crate) fn close(&self, worker: WorkerId, link: u64) {
        let mut table = self.change();
        if table.workers.get(&worker).is_some_and(|known| known.link == link) {
            table.forget(worker);
        }
        self.publish_any(&table);
    }

    /// Takes over what a link registers.
    pub fn register(
        &self,
        worker: WorkerId,
        link: u64,
        mut entries: &[u8],
    ) -> Result<(), FrameError> {
        let mut table = self.change();
        if table.workers.get(&worker).is_none_or(|known| known.link != link) {
            return Ok(());
        }
        while !entries.is_empty() {
            table.set(worker, Registration::decode(&mut entries)?);
        }
        self.publish_any(&table);
        Ok(())
    }

    fn change(&self) -> RwLockWriteGuard<'_, Table> {
        let _waiting = lock(&self.turnstile);
        write(&self.table)
    }

    fn publish_any(&self, table: &Table) {
        let any = table.names.iter().any(|names| !names.is_empty());
        self.any.store(any, Ordering::Release);
        for (topic, known) in [
            (Topic::Prefix, &self.any_prefix),
            (Topic::Monitor, &self.any_monitor),
            (Topic::Pause, &self.paused),
        ] {
            known.store(!table.names[topic as usize].is_empty(), Ordering::Release);
        }
    }

    /// Appends the workers with a client that receives a message on `channel`, each once, with the
    /// number of deliveries. Without an `allowance` patterns are left out.
    pub fn receivers(
        &self,
        channel: &[u8],
        sharded: bool,
        allowance: Option<&mut glob::Allowance>,
        out: &mut SmallVec<(WorkerId, u32), 8>,
    ) {
        if !self.any.load(Ordering::Acquire) {
            return;
        }
        let mut add = |receivers: &Receivers| {
            for &(worker, clients) in receivers {
                match out.iter_mut().find(|(known, _)| *known == worker) {
                    Some((_, count)) => *count += clients,
                    None => out.push((worker, clients)),
                }
            }
        };
        let mut table = read(&self.table);
        let topic = if sharded { Topic::ShardChannel } else { Topic::Channel };
        table.names[topic as usize].get(channel).into_iter().for_each(&mut add);
        let Some(allowance) = allowance.filter(|_| !sharded) else { return };
        let (mut matches, mut from) = (allowance.matcher(channel), Bound::<Arc<[u8]>>::Unbounded);
        loop {
            let mut rest = table.names[Topic::Pattern as usize].range((from, Bound::Unbounded));
            let part = rest.by_ref().take(PATTERNS_AT_A_TIME);
            part.filter(|(pattern, _)| matches(pattern)).for_each(|(_, receivers)| add(receivers));
            let Some((next, _)) = rest.next() else { return };
            from = Bound::Included(Arc::clone(next));
            drop(table);
            drop(lock(&self.turnstile));
            table = read(&self.table);
        }
    }

    pub fn any_prefix(&self) -> bool {
        self.any_prefix.load(Ordering::Acquire)
    }

    pub fn any_monitor(&self) -> bool {
        self.any_monitor.load(Ordering::Acquire)
    }

    /// Does the worker want to know what its clients' scripts run?
    pub fn monitors(&self, worker: WorkerId) -> bool {
        let table = read(&self.table);
        let monitors = &table.names[Topic::Monitor as usize];
        monitors.values().flatten().any(|(known, _)| *known == worker)
    }

    /// Are clients paused (CLIENT PAUSE)? The data are to stay as they are meanwhile.
    pub fn is_paused(&self) -> bool {
        self.paused.load(Ordering::Acquire)
    }

    /// Appends the workers that are told of every change of this key, each once; `steps` as for [`prefixes_of`].
    pub fn prefix_receivers(&self, key: &[u8], steps: &mut usize, out: &mut SmallVec<WorkerId, 2>) {
        if !self.any_prefix() {
            return;
        }
        let table = read(&self.table);
        for (_, receivers) in prefixes_of(&table.names[Topic::Prefix as usize], key, steps) {
            for (worker, _) in receivers {
                if !out.contains(worker) {
                    out.push(*worker);
                }
            }
        }
    }

    /// The PUBSUB commands; `args` begins with the subcommand.
    pub fn pubsub(&self, args: &[&[u8]], reply: &mut Vec<u8>) {
        let subcommand = args[0].to_ascii_lowercase();
        let sharded = subcommand.starts_with(b"shard");
        match subcommand.as_slice() {
            b"channels" | b"shardchannels" if args.len() <= 2 => {
                match self.channels(sharded, args.get(1).copied()) {
                    Some(names) => encode_names(reply, &names),
                    None => encode::error(reply, glob::TOO_SLOW),
                }
            }
            b"numsub" | b"shardnumsub" => {
                encode::array(reply, 2 * (args.len() - 1));
                for channel in &args[1..] {
                    encode::bulk(reply, channel);
                    encode::integer(reply, self.count(sharded, channel) as i64);
                }
            }
            b"numpat" if args.len() == 1 => {
                encode::integer(reply, self.names(Topic::Pattern) as i64);
            }
            _ => {
                let name = String::from_utf8_lossy(args[0]);
                let text = format!(
                    "ERR unknown subcommand or wrong number of arguments for '{name}'. Try PUBSUB HELP."
                );
                encode::error(reply, &text);
            }
        }
    }

    /// PUBSUB CHANNELS and SHARDCHANNELS; `None` if the pattern takes too long.
    fn channels(&self, sharded: bool, pattern: Option<&[u8]>) -> Option<Vec<Box<[u8]>>> {
        let topic = if sharded { Topic::ShardChannel } else { Topic::Channel };
        let (table, search) = (read(&self.table), glob::Search::of_names());
        let names = table.names[topic as usize]
            .keys()
            .filter(|name| pattern.is_none_or(|pattern| search.matches(pattern, name)))
            .map(|name| Box::from(&**name))
            .collect();
        (!search.is_given_up()).then_some(names)
    }

    /// Clients subscribed to a channel, patterns apart (PUBSUB NUMSUB).
    fn count(&self, sharded: bool, channel: &[u8]) -> u64 {
        let topic = if sharded { Topic::ShardChannel } else { Topic::Channel };
        let table = read(&self.table);
        let receivers = table.names[topic as usize].get(channel);
        receivers.map_or(0, |all| all.iter().map(|(_, clients)| u64::from(*clients)).sum())
    }

    /// Different names of a kind.
    pub fn names(&self, topic: Topic) -> usize {
        read(&self.table).names[topic as usize].len()
    }
}

impl Table {
    fn set(&mut self, worker: WorkerId, registration: Registration<'_>) {
        let Registration { topic, name, clients } = registration;
        if clients == 0 {
            self.unset(worker, topic, name);
            if let Some(entry) = self.workers.get_mut(&worker) {
                entry.names.remove(&(topic, Arc::from(name)));
            }
            return;
        }
        let place = self.names[topic as usize].entry(name.into());
        // Each is kept once, however many workers have it.
        let name = Arc::clone(place.key());
        let receivers = place.or_default();
        match receivers.iter_mut().find(|(known, _)| *known == worker) {
            Some((_, count)) => *count = clients,
            None => receivers.push((worker, clients)),
        }
        if let Some(entry) = self.workers.get_mut(&worker) {
            entry.names.insert((topic, name));
        }
    }

    fn unset(&mut self, worker: WorkerId, topic: Topic, name: &[u8]) {
        let names = &mut self.names[topic as usize];
        let Some(receivers) = names.get_mut(name) else { return };
        receivers.retain(|(known, _)| *known != worker);
        if receivers.is_empty() {
            names.remove(name);
        }
    }

    fn forget(&mut self, worker: WorkerId) {
        let Some(entry) = self.workers.remove(&worker) else { return };
        for (topic, name) in entry.names {
            self.unset(worker, topic, &name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::BytesMut;

    fn entries(all: &[(Topic, &str, u32)]) -> BytesMut {
        let mut out = BytesMut::new();
        for &(topic, name, clients) in all {
            Registration { topic, name: name.as_bytes(), clients }.encode(&mut out);
        }
        out
    }

    fn receivers(of: &Subscribers, channel: &str, sharded: bool) -> Vec<(u64, u32)> {
        let mut out = SmallVec::new();
        of.receivers(channel.as_bytes(), sharded, Some(&mut glob::Allowance::default()), &mut out);
        out.iter().map(|(worker, clients)| (worker.0, *clients)).collect()
    }

    #[test]
    fn a_worker_gets_a_message_once_however_many_of_its_names_match() {
        let all = Subscribers::default();
        let (a, b) = (WorkerId(1), WorkerId(2));
        all.open(a, 10);
        all.open(b, 11);
        let names = entries(&[(Topic::Channel, "news", 2), (Topic::Pattern, "n*", 1)]);
        all.register(a, 10, &names).unwrap();
        all.register(b, 11, &entries(&[(Topic::Pattern, "*", 4)])).unwrap();
        all.register(b, 11, &entries(&[(Topic::ShardChannel, "news", 1)])).unwrap();
        assert_eq!(receivers(&all, "news", false), [(1, 3), (2, 4)]);
        assert_eq!(receivers(&all, "news", true), [(2, 1)]);
        assert_eq!(receivers(&all, "other", false), [(2, 4)]);
        assert_eq!((all.count(false, b"news"), all.names(Topic::Pattern)), (2, 2));
        assert_eq!(all.channels(false, Some(b"n?ws")).unwrap(), [Box::from(&b"news"[..])]);
        all.register(a, 10, &entries(&[(Topic::Channel, "news", 0)])).unwrap();
        assert_eq!(receivers(&all, "news", false), [(2, 4), (1, 1)]);
    }

    #[test]
    fn each_of_many_patterns_is_matched_once() {
        let all = Subscribers::default();
        all.open(WorkerId(1), 1);
        for number in 0..=2 * PATTERNS_AT_A_TIME {
            let pattern = format!("[n{number}]*");
            all.register(WorkerId(1), 1, &entries(&[(Topic::Pattern, &pattern, 1)])).unwrap();
        }
        assert_eq!(receivers(&all, "news", false), [(1, 2 * PATTERNS_AT_A_TIME as u32 + 1)]);
    }

    #[test]
    fn a_list_of_channels_is_whole_or_refused() {
        let all = Subscribers::default();
        all.open(WorkerId(1), 1);
        let name = "a".repeat(100_000);
        all.register(WorkerId(1), 1, &entries(&[(Topic::Channel, &name, 1)])).unwrap();
        let pattern = format!("*{}b", "a".repeat(1000));
        assert_eq!(all.channels(false, Some(pattern.as_bytes())), None);
    }

    #[test]
    fn registrations_end_with_their_link_and_not_with_an_older_one() {
        let all = Subscribers::default();
        let worker = WorkerId(1);
        all.open(worker, 1);
        all.register(worker, 1, &entries(&[(Topic::Channel, "c", 1)])).unwrap();
        all.open(worker, 2);
        assert_eq!(receivers(&all, "c", false), []);
        all.register(worker, 2, &entries(&[(Topic::Channel, "d", 1)])).unwrap();
        // What the old link still says or that it ends no longer matters.
        all.register(worker, 1, &entries(&[(Topic::Channel, "c", 1)])).unwrap();
        all.close(worker, 1);
        assert_eq!(
            (receivers(&all, "c", false), receivers(&all, "d", false)),
            (vec![], vec![(1, 1)])
        );
        all.close(worker, 2);
        assert_eq!(receivers(&all, "d", false), []);
        assert!(!all.any.load(Ordering::Relaxed));
    }
}
