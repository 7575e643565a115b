//! CLUSTER SLOT-STATS: what each slot holds and costs, asked of every shard.

use super::{is_word, number};
use bytes::{Bytes, BytesMut};
use holdfast_proto::resp::reply::{self, Value};
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::cmp::Reverse;

const METRICS: [&str; 4] = ["key-count", "cpu-usec", "network-bytes-in", "network-bytes-out"];

/// Only keys are counted unless `cluster-slot-stats-enabled` is set.
fn metrics(enabled: bool) -> &'static [&'static str] {
    if enabled { &METRICS } else { &METRICS[..1] }
}

/// What a client wants to see.
#[derive(Debug, PartialEq, Eq)]
enum Wanted {
    Range(u16, u16),
    /// By one of [`METRICS`].
    Ordered {
        metric: usize,
        descending: bool,
        limit: usize,
    },
}

impl Wanted {
    fn parse(request: &RawRequest, enabled: bool) -> Result<Self, String> {
        let word = |at: usize, word: &str| is_word(request.arg(at), word);
        match request.len() {
            5 if word(2, "slotsrange") => Self::range(request),
            4.. if word(2, "orderby") => Self::order(request, enabled),
            _ => Err("ERR unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try \
                      CLUSTER HELP."
                .to_owned()),
        }
    }

    fn range(request: &RawRequest) -> Result<Self, String> {
        let slot = |at| {
            let slot = number::<u16>(request.arg(at)).filter(|&slot| slot < SLOT_COUNT);
            slot.ok_or_else(|| "ERR Invalid or out of range slot".to_owned())
        };
        let (start, end) = (slot(3)?, slot(4)?);
        if start > end {
            let error = "ERR Start slot number {start} is greater than end slot number {end}";
            let error = error.replace("{start}", &start.to_string());
            return Err(error.replace("{end}", &end.to_string()));
        }
        Ok(Self::Range(start, end))
    }

    fn order(request: &RawRequest, enabled: bool) -> Result<Self, String> {
        let metric = metrics(enabled).iter().position(|name| is_word(request.arg(3), name));
        let metric = metric.ok_or("ERR Unrecognized sort metric for ORDERBY.")?;
        let (mut limit, mut descending) = (None, None);
        let mut at = 4;
        while at < request.len() {
            let option = request.arg(at);
            let repeated = if is_word(option, "limit") && at + 1 < request.len() {
                at += 1;
                let slots = 1..=usize::from(SLOT_COUNT);
                let given = number::<usize>(request.arg(at)).filter(|given| slots.contains(given));
                let error =
                    "ERR Limit has to lie in between 1 and 16384 (maximum number of slots).";
                limit.replace(given.ok_or(error)?).is_some()
            } else if is_word(option, "asc") || is_word(option, "desc") {
                descending.replace(is_word(option, "desc")).is_some()
            } else {
                return Err("ERR syntax error".to_owned());
            };
            if repeated {
                return Err("ERR Multiple filters of the same type are disallowed.".to_owned());
            }
            at += 1;
        }
        let limit = limit.unwrap_or_else(|| usize::from(SLOT_COUNT));
        Ok(Self::Ordered { metric, descending: descending.unwrap_or(true), limit })
    }
}

/// The error for a command that no shard needs to be asked for.
pub(super) fn wrong(request: &RawRequest, enabled: bool) -> Option<BytesMut> {
    let error = Wanted::parse(request, enabled).err()?;
    let mut out = BytesMut::new();
    encode::error(&mut out, &error);
    Some(out)
}

/// `parts`: of every shard its slots that have keys, each followed by their number; then an array for each slot
/// that was used, of its number and the other metrics. Slots that are not `is_served` are left out, as Redis leaves out
/// those of other nodes: zeros would say that they are empty.
pub(super) fn merge(
    request: &RawRequest,
    parts: &[Bytes],
    is_served: impl Fn(Slot) -> bool,
    enabled: bool,
    resp3: bool,
    out: &mut BytesMut,
) {
    let mut figures = vec![[0i64; METRICS.len()]; usize::from(SLOT_COUNT)];
    for part in parts {
        let Ok(Value::Array(numbers)) = reply::parse(part) else { continue };
        for row in numbers.iter().filter_map(Value::as_array) {
            let mut row = row.iter().filter_map(Value::as_integer);
            let Some(sums) = row.next().and_then(|slot| figures.get_mut(slot as usize)) else {
                continue;
            };
            sums[1..].iter_mut().zip(row).for_each(|(sum, more)| *sum += more);
        }
        let numbers: Vec<i64> = numbers.iter().filter_map(Value::as_integer).collect();
        for [slot, count] in numbers.as_chunks::<2>().0 {
            if let Some([keys, ..]) = figures.get_mut(*slot as usize) {
                *keys += count;
            }
        }
    }
    let served = (0..SLOT_COUNT).filter(|slot| Slot::new(*slot).is_some_and(&is_served));
    let mut slots: Vec<usize> = served.map(usize::from).collect();
    match Wanted::parse(request, enabled) {
        Ok(Wanted::Range(start, end)) => {
            slots.retain(|slot| (usize::from(start)..=end.into()).contains(slot))
        }
        Ok(Wanted::Ordered { metric, descending, limit }) => {
            match descending {
                true => slots.sort_by_key(|slot| Reverse(figures[*slot][metric])),
                false => slots.sort_by_key(|slot| figures[*slot][metric]),
            }
            slots.truncate(limit);
        }
        Err(error) => return encode::error(out, &error),
    }
    encode::array(out, slots.len());
    for slot in slots {
        encode::array(out, 2);
        encode::integer(out, slot as i64);
        encode::map(out, metrics(enabled).len(), resp3);
        for (name, figure) in metrics(enabled).iter().zip(figures[slot]) {
            encode::bulk(out, name.as_bytes());
            encode::integer(out, figure);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_proto::resp::Args;

    fn request(words: &str) -> RawRequest {
        let args: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
        let mut raw = BytesMut::new();
        encode::command(&mut raw, args.into_iter());
        let args = Args::parse(&raw).expect("a whole request");
        RawRequest { raw: raw.freeze(), args }
    }

    #[test]
    fn slots_of_all_shards_are_in_one_order() {
        let parts = [&b"*4\r\n:5\r\n:2\r\n:7\r\n:1\r\n"[..], b"*2\r\n:6\r\n:2\r\n"];
        let parts = parts.map(Bytes::from_static);
        let shown = |words: &str| {
            let mut out = BytesMut::new();
            merge(&request(words), &parts, |_| true, false, false, &mut out);
            let value = reply::parse(&out.freeze()).unwrap();
            let pairs = value.as_array().unwrap().iter().map(|entry| {
                let entry = entry.as_array().unwrap();
                let count = entry[1].as_array().unwrap()[1].as_integer().unwrap();
                (entry[0].as_integer().unwrap(), count)
            });
            pairs.collect::<Vec<_>>()
        };
        assert_eq!(shown("CLUSTER SLOT-STATS SLOTSRANGE 4 6"), [(4, 0), (5, 2), (6, 2)]);
        let first = shown("CLUSTER SLOT-STATS ORDERBY key-count LIMIT 4");
        assert_eq!(first, [(5, 2), (6, 2), (7, 1), (0, 0)]);
        assert_eq!(shown("CLUSTER SLOT-STATS ORDERBY key-count ASC LIMIT 1"), [(0, 0)]);
    }

    #[test]
    fn wrong_arguments_have_their_errors() {
        for (words, error) in [
            ("SLOTSRANGE 5 4", "ERR Start slot number 5 is greater than end slot number 4"),
            ("SLOTSRANGE 5 16384", "ERR Invalid or out of range slot"),
            ("ORDERBY cpu-usec", "ERR Unrecognized sort metric for ORDERBY."),
            ("ORDERBY key-count ASC DESC", "ERR Multiple filters of the same type are disallowed."),
            ("ORDERBY key-count LIMIT", "ERR syntax error"),
        ] {
            let request = request(&format!("CLUSTER SLOT-STATS {words}"));
            assert_eq!(Wanted::parse(&request, false), Err(error.to_owned()), "{words}");
        }
    }
}
