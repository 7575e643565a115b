//! `holdfast bigkeys`: which keys take most memory.

use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use crate::output::say;
use anyhow::bail;
use holdfast_proto::resp::reply::Value;
use holdfast_sentinel::reports::keys::printable;
use indicatif::{HumanBytes, HumanCount, ProgressBar};
use std::collections::BTreeMap;

/// Keys that are asked about at a time: small, so that others are not kept waiting.
const BATCH: &str = "500";

/// Scan all keys and show the largest ones. Clients are not blocked.
#[derive(clap::Args)]
pub(crate) struct BigkeysArgs {
    /// How many to show.
    #[arg(long, short = 'n', default_value_t = 10)]
    count: usize,
    /// Only keys that match this glob pattern.
    #[arg(long = "match", value_name = "PATTERN", default_value = "*")]
    pattern: String,
}

/// One key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    bytes: u64,
    db: u32,
    name: String,
    kind: String,
}

/// What was found so far.
#[derive(Default)]
struct Found {
    largest: Vec<Key>,
    /// Keys and bytes by type.
    kinds: BTreeMap<String, (u64, u64)>,
}

impl Found {
    fn add(&mut self, key: Key, count: usize) {
        let kind = self.kinds.entry(key.kind.clone()).or_default();
        *kind = (kind.0 + 1, kind.1 + key.bytes);
        let at = self.largest.partition_point(|known| *known > key);
        if at < count {
            self.largest.insert(at, key);
            self.largest.truncate(count);
        }
    }

    fn keys(&self) -> u64 {
        self.kinds.values().map(|(keys, _)| keys).sum()
    }
}

pub(crate) async fn run(args: &BigkeysArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let databases = present_spec(cluster).await?.all_databases().max(1);
    let mut connection = cluster.connect().await?;
    let mut found = Found::default();
    let bar = ProgressBar::new_spinner();
    for db in 0..databases {
        let reply = connection.call(&["SELECT", &db.to_string()]).await?;
        if !reply.is_ok() {
            bail!("SELECT {db}: {reply:?}");
        }
        let mut cursor = "0".to_owned();
        loop {
            let scan = ["SCAN", &cursor, "MATCH", &args.pattern, "COUNT", BATCH];
            let reply = connection.call(&scan).await?;
            let Some([next, keys]) = reply.as_array() else { bail!("SCAN: {reply:?}") };
            weigh(&mut connection, db, keys.as_array().unwrap_or_default(), args.count, &mut found)
                .await?;
            bar.set_message(format!("{} keys", HumanCount(found.keys())));
            bar.tick();
            cursor = text(next);
            if cursor == "0" {
                break;
            }
        }
    }
    bar.finish_and_clear();
    print(&found, cluster);
    Ok(())
}

async fn weigh(
    connection: &mut Connection,
    db: u32,
    keys: &[Value],
    count: usize,
    found: &mut Found,
) -> anyhow::Result<()> {
    for key in keys.iter().filter_map(Value::as_bytes) {
        connection.push(&[&b"MEMORY"[..], b"USAGE", key]);
        connection.push(&[&b"TYPE"[..], key]);
    }
    connection.flush().await?;
    for key in keys {
        let (bytes, kind) = (connection.reply().await?, connection.reply().await?);
        // It may be gone by now.
        if let Some(bytes) = bytes.as_integer() {
            let key = Key { bytes: bytes as u64, db, name: text(key), kind: text(&kind) };
            found.add(key, count);
        }
    }
    Ok(())
}

fn text(value: &Value) -> String {
    printable(value.as_bytes().unwrap_or_default()).into_owned()
}

fn print(found: &Found, cluster: &ClusterArgs) {
    if cluster.json {
        let keys = found.largest.iter().map(|key| {
            let Key { bytes, db, name, kind } = key;
            serde_json::json!({ "key": name, "database": db, "type": kind, "bytes": bytes })
        });
        let kinds = found.kinds.iter().map(|(kind, (keys, bytes))| {
            (kind.clone(), serde_json::json!({ "keys": keys, "bytes": bytes }))
        });
        let (largest, kinds) = (keys.collect::<Vec<_>>(), kinds.collect::<serde_json::Map<_, _>>());
        return say!("{}", serde_json::json!({ "largest": largest, "types": kinds }));
    }
    if found.keys() == 0 {
        return say!("no key");
    }
    let mut largest = crate::output::table(["size", "type", "database", "key"]);
    for Key { bytes, db, name, kind } in &found.largest {
        largest.add_row([
            HumanBytes(*bytes).to_string(),
            kind.clone(),
            db.to_string(),
            name.clone(),
        ]);
    }
    say!("{largest}\n");
    let mut kinds = crate::output::table(["type", "keys", "size"]);
    for (kind, (keys, bytes)) in &found.kinds {
        kinds.add_row([
            kind.clone(),
            HumanCount(*keys).to_string(),
            HumanBytes(*bytes).to_string(),
        ]);
    }
    say!("{kinds}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_are_not_utf8_stay_apart() {
        let name = |bytes: &'static [u8]| text(&Value::Bulk(bytes.into()));
        assert_eq!([name(b"k\xfe"), name(b"k\xff")], [r#""k\xfe""#, r#""k\xff""#]);
    }

    #[test]
    fn the_largest_stay_in_order() {
        let mut found = Found::default();
        for bytes in [5, 1, 9, 7, 3, 9] {
            let (name, kind) = (format!("k{bytes}"), "string".to_owned());
            found.add(Key { bytes, db: 0, name, kind }, 3);
        }
        let sizes: Vec<u64> = found.largest.iter().map(|key| key.bytes).collect();
        assert_eq!((sizes, found.keys()), (vec![9, 9, 7], 6));
        assert_eq!(found.kinds["string"], (6, 34));
    }
}
