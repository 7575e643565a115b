//! The answers of nodes to `INFO`: lines of `name:value` about one shard.

use bytes::{Bytes, BytesMut};
use holdfast_proto::resp::encode;
use holdfast_proto::resp::reply::{self, Value};
use std::collections::BTreeMap;

/// `INFO` with these arguments.
pub(super) fn info_request(words: &[&str]) -> Bytes {
    let mut body = BytesMut::new();
    encode::array(&mut body, 1 + words.len());
    ["INFO"].iter().chain(words).for_each(|word| encode::bulk(&mut body, word.as_bytes()));
    body.freeze()
}

/// The answer of one shard.
pub(super) struct ShardInfo {
    pub(super) fields: BTreeMap<String, String>,
}

impl ShardInfo {
    /// `None`: it is an error.
    pub(super) fn read(answer: &Bytes) -> Option<Self> {
        let (Value::Bulk(text) | Value::Verbatim(_, text)) = reply::parse(answer).ok()? else {
            return None;
        };
        let fields = String::from_utf8_lossy(&text)
            .lines()
            .filter_map(|line| line.split_once(':'))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        Some(Self { fields })
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.fields.get(name)?.parse().ok()
    }

    pub(super) fn is_set(&self, name: &str) -> bool {
        self.number(name).is_some_and(|number| number > 0)
    }

    /// The `replicaN` lines.
    pub(super) fn replicas(&self) -> impl Iterator<Item = (&String, &String)> {
        self.fields.iter().filter(|(name, _)| {
            name.strip_prefix("replica").is_some_and(|number| number.parse::<u32>().is_ok())
        })
    }

    /// The last log index that each replica has acknowledged, of those that the primary hears.
    pub(super) fn online_replica_offsets(&self) -> impl Iterator<Item = u64> {
        self.replicas().filter(|(_, line)| line.contains("state=online")).filter_map(|(_, line)| {
            line.split(',').find_map(|pair| pair.strip_prefix("offset="))?.parse().ok()
        })
    }
}

/// The answers of all shards that have given one.
pub(super) struct ShardNumbers {
    pub(super) shards: Vec<ShardInfo>,
}

impl ShardNumbers {
    pub(super) fn read<'a>(answers: impl IntoIterator<Item = &'a Bytes>) -> Self {
        Self { shards: answers.into_iter().filter_map(ShardInfo::read).collect() }
    }

    pub(super) fn numbers<'a>(&'a self, name: &'a str) -> impl Iterator<Item = u64> + 'a {
        self.shards.iter().filter_map(move |shard| shard.number(name))
    }

    pub(super) fn sum(&self, name: &str) -> u64 {
        self.numbers(name).sum()
    }

    pub(super) fn most(&self, name: &str) -> u64 {
        self.numbers(name).max().unwrap_or(0)
    }

    pub(super) fn least(&self, name: &str) -> u64 {
        self.numbers(name).min().unwrap_or(0)
    }
}
