//! What clients have sent lately that a resharding may slow down, and the co-location rules that would prevent it.

use crate::cluster::ClusterArgs;
use anyhow::Context;
use holdfast_proto::internal::CROSS_SLOT_COMMANDS;
use std::collections::{BTreeMap, BTreeSet};

/// By database, prefix of all keys (or nothing) and command: how often it came.
pub(super) struct CrossSlot(BTreeMap<(u16, String, String), u64>);

impl CrossSlot {
    /// One proxy asks the others.
    pub(super) async fn ask(cluster: &ClusterArgs) -> anyhow::Result<Self> {
        let reply = cluster.connect().await?.call(&CROSS_SLOT_COMMANDS).await?;
        let text = reply.as_bytes().filter(|_| !reply.is_error());
        text.and_then(|text| Self::parse(&String::from_utf8_lossy(text)))
            .context("a proxy runs a build that does not count them")
    }

    fn parse(text: &str) -> Option<Self> {
        let mut counts = BTreeMap::new();
        for line in text.lines() {
            let [name, count, db, prefix] = line.split(' ').collect::<Vec<_>>()[..] else {
                return None;
            };
            let kind = (db.parse().ok()?, prefix.to_owned(), name.to_uppercase());
            *counts.entry(kind).or_default() += count.parse::<u64>().ok()?;
        }
        Some(Self(counts))
    }

    /// A prefix where that is enough, else the whole database.
    fn rules(&self) -> String {
        let whole: BTreeSet<u16> =
            self.0.keys().filter(|(_, prefix, _)| prefix.is_empty()).map(|(db, ..)| *db).collect();
        let rules = self.0.keys().map(|(db, prefix, _)| match whole.contains(db) {
            true => format!("database {db}"),
            false => format!("prefix {prefix}"),
        });
        Vec::from_iter(rules.collect::<BTreeSet<_>>()).join("; ")
    }

    pub(super) fn to_json(&self) -> serde_json::Value {
        let commands = self.0.iter().map(|((db, prefix, name), count)| {
            serde_json::json!({ "command": name, "count": count, "database": db, "prefix": prefix })
        });
        serde_json::json!({ "commands": commands.collect::<Vec<_>>(), "rules": self.rules() })
    }
}

impl std::fmt::Display for CrossSlot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0.is_empty() {
            return write!(f, "the proxies have seen no command lately that would become slower");
        }
        writeln!(f, "seen lately, and slower once their keys are on two shards:")?;
        for ((db, prefix, name), count) in &self.0 {
            writeln!(f, "  {name} on {prefix}* in database {db}, {count} time(s)")?;
        }
        writeln!(f, "these co-location rules would keep them together: {}", self.rules())?;
        write!(f, "(`holdfast colocation set`; a rule's keys all live on one shard)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_add_up_and_a_database_covers_its_prefixes() {
        let seen = CrossSlot::parse("eval 2 0 q:\nexec 1 3 \nlmove 1 3 a:\neval 5 0 q:\n").unwrap();
        assert_eq!(seen.rules(), "database 3; prefix q:");
        assert!(seen.to_string().contains("EVAL on q:* in database 0, 7 time(s)"));
    }
}
