//! The links of a node, kept apart by instance: no answer, message or broadcast can reach the link of another one.

use crate::output::LinkTable;
use holdfast_platform::sync::lock;
use holdfast_proto::frame::Response;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::topology::Founding;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

#[derive(Default)]
pub struct LinkTables {
    /// A table lives for as long as its instance has a link or a replica here.
    tables: Mutex<BTreeMap<InstanceId, Weak<LinkTable>>>,
    /// Those of instances that are not published.
    shut: Mutex<BTreeMap<InstanceId, Arc<LinkTable>>>,
    count: Arc<AtomicUsize>,
    /// Version of the cluster's metadata that this node acts by.
    follows: AtomicU64,
    /// Their [`Founding`].
    founding: AtomicU64,
}

impl LinkTables {
    /// Any instance has one: a worker may hear of a new instance before this node does.
    pub fn of(&self, instance: InstanceId) -> Arc<LinkTable> {
        let mut tables = lock(&self.tables);
        tables.get(&instance).and_then(Weak::upgrade).unwrap_or_else(|| {
            let table = Arc::new(LinkTable::counted_in(Arc::clone(&self.count)));
            tables.insert(instance, Arc::downgrade(&table));
            table
        })
    }

    /// Closes the links of exactly these instances, and any that open later.
    pub fn shut_only(&self, instances: impl Iterator<Item = InstanceId>) {
        let now: BTreeMap<_, _> = instances.map(|id| (id, self.of(id))).collect();
        let mut shut = lock(&self.shut);
        shut.iter().chain(&now).for_each(|(id, table)| table.set_shut(now.contains_key(id)));
        *shut = now;
    }

    /// The executors have been given the settings of this version of the metadata.
    pub fn follow(&self, version: u64) {
        // Ahead of the broadcast: a link that opens meanwhile hears of it in one way or the other.
        if self.follows.fetch_max(version, Ordering::SeqCst) >= version {
            return;
        }
        let mut living = Vec::new();
        lock(&self.tables).retain(|_, table| table.upgrade().map(|it| living.push(it)).is_some());
        living.iter().for_each(|table| table.broadcast(&Response::Follows { version }));
    }

    pub fn followed_version(&self) -> u64 {
        self.follows.load(Ordering::SeqCst)
    }

    /// Before any replica is opened.
    pub fn set_founding(&self, founding: Founding) {
        self.founding.store(founding.0, Ordering::SeqCst);
    }

    pub(crate) fn founding(&self) -> Founding {
        Founding(self.founding.load(Ordering::SeqCst))
    }

    pub fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    /// How many workers are heard, by the first instance that hears any.
    pub fn count_heard(&self, now: Duration) -> usize {
        let tables = lock(&self.tables);
        let mut counts = tables.values().filter_map(Weak::upgrade).map(|it| it.count_heard(now));
        counts.find(|count| *count > 0).unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::ids::WorkerId;

    #[test]
    fn a_worker_has_a_link_for_each_instance_and_only_versions_go_to_all() {
        let all = LinkTables::default();
        let tables = [0, 1].map(|id| all.of(InstanceId(id)));
        let links = tables.each_ref().map(|table| table.open(WorkerId(7)));
        let told = || links.each_ref().map(|link| !link.try_take().0.is_empty());
        assert_eq!(all.count(), 2);
        all.of(InstanceId(1)).broadcast(&Response::Pong { nonce: 1 });
        assert_eq!(told(), [false, true]);
        all.follow(3);
        assert_eq!(told(), [true, true]);
        links[1].hear(Duration::ZERO);
        assert_eq!(all.count_heard(Duration::ZERO), 1);
    }

    #[test]
    fn a_shut_instance_has_only_closed_links() {
        let all = LinkTables::default();
        let (shop, blog) = (all.of(InstanceId(1)), all.of(InstanceId(2)));
        let before = [shop.open(WorkerId(1)), blog.open(WorkerId(2))];
        all.shut_only([InstanceId(1)].into_iter());
        let during = shop.open(WorkerId(3));
        all.shut_only([].into_iter());
        let links = [&before[0], &before[1], &during, &shop.open(WorkerId(4))];
        assert_eq!(links.map(|link| link.try_take().1), [true, false, true, false]);
    }

    #[test]
    fn a_table_that_nobody_uses_is_freed() {
        let all = LinkTables::default();
        let table = all.of(InstanceId(1));
        table.remove(&table.open(WorkerId(7)));
        drop(table);
        all.follow(1);
        assert_eq!((all.count(), lock(&all.tables).len()), (0, 0));
    }
}
