//! `holdfast hotkeys`: which keys are used most, right now.

use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::output::say;
use holdfast_proto::command;
use holdfast_proto::command::key;
use holdfast_sentinel::reports::keys::printable;
use indicatif::HumanCount;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Further keys are not counted: what is used most has come before.
const KEYS_MAX: usize = 500_000;

/// Watch the commands of all clients for some seconds and count the keys they use. Costs the proxies some of their
/// speed meanwhile.
#[derive(clap::Args)]
pub(crate) struct HotkeysArgs {
    /// How many to show.
    #[arg(long, short = 'n', default_value_t = 10)]
    count: usize,
    /// How long to watch.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
}

/// How often a key was used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Uses {
    reads: u64,
    writes: u64,
}

#[derive(Default)]
struct Seen {
    commands: u64,
    /// By database and name.
    keys: HashMap<(String, Vec<u8>), Uses>,
}

impl Seen {
    /// A line of MONITOR: `1339518083.107412 [0 127.0.0.1:60866] "get" "key"`.
    fn add(&mut self, line: &str) {
        let Some((head, rest)) = line.split_once("] ") else { return };
        let db = head.split_once('[').and_then(|(_, who)| who.split(' ').next()).unwrap_or("0");
        let words = unquote(rest);
        let sub = words.get(1).map(Vec::as_slice);
        let Some(spec) = words.first().and_then(|name| command::resolve(name, sub).ok()) else {
            return;
        };
        self.commands += 1;
        for position in command::keys(spec, &words).unwrap_or_default() {
            let key = (db.to_owned(), words[position.index as usize].clone());
            if self.keys.len() >= KEYS_MAX && !self.keys.contains_key(&key) {
                continue;
            }
            let uses = self.keys.entry(key).or_default();
            match position.flags.has(key::RO) {
                true => uses.reads += 1,
                false => uses.writes += 1,
            }
        }
    }

    fn most(&self, count: usize) -> Vec<(&str, String, Uses)> {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_by_key(|(key, uses)| (std::cmp::Reverse(uses.reads + uses.writes), *key));
        let shown = keys
            .into_iter()
            .take(count)
            .map(|((db, key), uses)| (db.as_str(), printable(key).into_owned(), *uses));
        shown.collect()
    }
}

/// Words in quotes, as MONITOR writes them.
fn unquote(text: &str) -> Vec<Vec<u8>> {
    let (mut words, mut word) = (Vec::new(), None::<Vec<u8>>);
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        let Some(open) = &mut word else {
            word = (byte == b'"').then(Vec::new);
            continue;
        };
        match byte {
            b'"' => words.extend(word.take()),
            b'\\' => open.push(match bytes.next().unwrap_or_default() {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'a' => 7,
                b'x' => {
                    let digits = [bytes.next().unwrap_or(b'0'), bytes.next().unwrap_or(b'0')];
                    let digits = std::str::from_utf8(&digits).unwrap_or_default();
                    u8::from_str_radix(digits, 16).unwrap_or_default()
                }
                other => other,
            }),
            byte => open.push(byte),
        }
    }
    words
}

pub(crate) async fn run(args: &HotkeysArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut seen = Seen::default();
    let until = Instant::now() + Duration::from_secs(args.seconds);
    // A proxy shows the commands of its own clients.
    let mut watched = tokio::task::JoinSet::new();
    for connection in cluster.connect_all().await? {
        watched.spawn(watch(connection, until));
    }
    while let Some(lines) = watched.join_next().await {
        lines??.iter().for_each(|line| seen.add(line));
    }
    let most = seen.most(args.count);
    if cluster.json {
        let keys = most.iter().map(|(db, key, Uses { reads, writes })| {
            serde_json::json!({ "key": key, "database": db, "reads": reads, "writes": writes })
        });
        let keys: Vec<_> = keys.collect();
        say!("{}", serde_json::json!({ "commands": seen.commands, "keys": keys }));
        return Ok(());
    }
    say!("{} commands in {} s", HumanCount(seen.commands), args.seconds);
    if !most.is_empty() {
        let mut table = crate::output::table(["reads", "writes", "database", "key"]);
        for (db, key, Uses { reads, writes }) in most {
            let (reads, writes) = (HumanCount(reads).to_string(), HumanCount(writes).to_string());
            table.add_row([reads, writes, db.to_owned(), key]);
        }
        say!("\n{table}");
    }
    Ok(())
}

async fn watch(mut connection: Connection, until: Instant) -> anyhow::Result<Vec<String>> {
    connection.call(&["MONITOR"]).await?;
    let mut lines = Vec::new();
    while let Ok(line) = timeout_at(until, connection.reply()).await {
        lines.push(String::from_utf8_lossy(line?.as_bytes().unwrap_or_default()).into_owned());
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_counted_as_commands_use_them() {
        let mut seen = Seen::default();
        for line in [
            r#"1.2 [0 10.0.0.1:5] "get" "a b""#,
            r#"1.2 [0 10.0.0.1:5] "mset" "a b" "1" "c\x00\"" "2""#,
            r#"1.2 [3 lua] "GET" "a b""#,
            r#"1.2 [0 10.0.0.1:5] "ping""#,
            "nonsense",
        ] {
            seen.add(line);
        }
        assert_eq!(seen.commands, 4);
        let most = seen.most(9);
        assert_eq!(most[0], ("0", "a b".to_owned(), Uses { reads: 1, writes: 1 }));
        assert_eq!(most.len(), 3);
        assert!(most.iter().any(|(_, key, _)| key == r#""c\x00\"""#), "{most:?}");
    }
}
