//! Whether keys were evicted while a cluster was filled. One that may evict takes any amount without an error.
//!
//! Each primary counts its evictions since it has loaded its data, so the figure says nothing across a failover, a restart or a
//! resharding. Then the keys are counted instead.

use super::Target;
use anyhow::Context as _;
use holdfast_platform::clock;
use holdfast_proto::parameters::EvictPolicy;
use holdfast_proto::v1;
use std::collections::BTreeMap;

const MINUTE_MS: u64 = 60_000;
/// No load takes so long.
const WEEK_MS: u64 = 7 * 24 * 60 * MINUTE_MS;

/// What has happened since a [`Reading`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Evicted {
    Keys(u64),
    Unknown,
}

/// The cluster's count of evictions, and who has made it.
pub(crate) struct Reading {
    count: u64,
    /// Each shard with the term of its primary.
    terms: Vec<(u32, u64)>,
    pub(crate) may_evict: bool,
}

impl Reading {
    pub(crate) fn new(count: u64, topology: &v1::Topology) -> Self {
        let settings = topology.settings();
        Self {
            count,
            terms: topology.shards.iter().map(|shard| (shard.id, shard.term)).collect(),
            may_evict: settings.maxmemory > 0
                && settings.maxmemory_policy != EvictPolicy::NoEviction,
        }
    }

    /// `present` is `None` if the sentinels are away.
    pub(crate) fn until(&self, present: Option<&Self>) -> Evicted {
        let comparable = present.filter(|present| present.terms == self.terms);
        match comparable.and_then(|present| present.count.checked_sub(self.count)) {
            Some(keys) => Evicted::Keys(keys),
            None if self.may_evict || present.is_some_and(|it| it.may_evict) => Evicted::Unknown,
            None => Evicted::Keys(0),
        }
    }
}

/// How many keys were stored, by the minute in which they expire.
#[derive(Default)]
pub(crate) struct Tally(BTreeMap<u64, u64>);

impl Tally {
    /// 0 is never.
    pub(crate) fn add(&mut self, expiries_ms: impl Iterator<Item = u64>) {
        let now_ms = clock::wall_ms();
        for at_ms in expiries_ms {
            let is_far = at_ms == 0 || at_ms > now_ms + WEEK_MS;
            let minute = if is_far { u64::MAX } else { at_ms.max(now_ms) / MINUTE_MS };
            *self.0.entry(minute).or_default() += 1;
        }
    }

    /// Those that surely have not expired, also on a shard whose clock is a little ahead.
    fn alive(&self, now_ms: u64) -> u64 {
        self.0.range(now_ms / MINUTE_MS + 2..).map(|(_, keys)| keys).sum()
    }
}

/// At least so many of the keys that were stored into an empty cluster are gone.
pub(crate) async fn missing(target: &Target) -> anyhow::Result<u64> {
    // One is the mark.
    let keys = target.key_count().await?.saturating_sub(1);
    let time = target.call(&["TIME"]).await?;
    let seconds = time.as_array().and_then(|time| time.first()?.as_integer()).context("TIME")?;
    Ok(target.tally().alive(seconds.unsigned_abs() * 1000).saturating_sub(keys))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_counts_of_the_same_primaries_are_compared() {
        let of = |count, term, may_evict| Reading { count, terms: vec![(1, term)], may_evict };
        for (may_evict, present, evicted) in [
            (true, Some(of(12, 2, true)), Evicted::Keys(2)),
            (true, Some(of(12, 3, true)), Evicted::Unknown),
            (true, Some(of(9, 2, true)), Evicted::Unknown),
            (true, None, Evicted::Unknown),
            (false, Some(of(12, 3, true)), Evicted::Unknown),
            (false, Some(of(12, 3, false)), Evicted::Keys(0)),
        ] {
            assert_eq!(of(10, 2, may_evict).until(present.as_ref()), evicted);
        }
    }

    #[test]
    fn keys_that_may_have_expired_are_not_missed() {
        let (mut tally, now_ms) = (Tally::default(), clock::wall_ms());
        tally.add([0, 1, now_ms, now_ms + 60 * MINUTE_MS, u64::MAX].into_iter());
        assert_eq!(tally.alive(now_ms), 3);
    }
}
