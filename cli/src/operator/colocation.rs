//! `holdfast colocation`: rules that put a database, or all keys with a prefix, into one hash slot.

use super::shard::{self, Voice};
use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::output::say;
use anyhow::bail;
use holdfast_platform::random;
use holdfast_proto::placement::{self, Placement, Rule, Subject};
use holdfast_proto::v1::ReshardRequest;
use holdfast_proto::v1::reshard_request::Order;

#[derive(clap::Subcommand)]
pub(crate) enum ColocationCommand {
    /// Show the rules.
    Show,
    /// Replace all rules: `"database 3; prefix bull:"`; an empty text removes them. Their keys move while clients work.
    Set { rules: String },
}

pub(crate) async fn run(command: &ColocationCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    if let ColocationCommand::Set { rules } = command {
        return set(&access, rules, if cluster.json { Voice::Silent } else { Voice::Text }).await;
    }
    let rules = access.topology().await?.settings().colocation_rules;
    if cluster.json {
        say!("{}", serde_json::Value::from_iter(rules.rules().iter().map(to_json)));
        return Ok(());
    }
    for rule in rules.rules() {
        let automatic = if rule.is_automatic { ", automatic" } else { "" };
        let partial = if rule.is_partial() { ", for a part of its keys" } else { "" };
        say!("{}: slot {}{automatic}{partial}", rule.subject, rule.slot.get());
    }
    Ok(())
}

fn to_json(rule: &Rule) -> serde_json::Value {
    let (slot, automatic, partial) = (rule.slot.get(), rule.is_automatic, rule.is_partial());
    let mut json = serde_json::json!({ "slot": slot, "automatic": automatic, "partial": partial });
    match &rule.subject {
        Subject::Database(db) => json["database"] = (*db).into(),
        Subject::Prefix(prefix) => json["prefix"] = prefix.as_str().into(),
    }
    json
}

/// Returns when the rules hold.
pub(crate) async fn set(access: &ClusterAccess, rules: &str, voice: Voice) -> anyhow::Result<()> {
    let rules = Placement::parse(rules).map_err(anyhow::Error::msg)?.completed().describe();
    // Every slot leads to the only shard, which stores keys by their names: none has to move.
    if access.topology().await?.shards.len() <= 1 {
        access.client().set_settings([(placement::SETTING.to_owned(), rules)]).await?;
        return Ok(());
    }
    let (order, nonce) = (Some(Order::SetRules(rules)), random::number());
    let reply =
        access.client().reshard(ReshardRequest { order, nonce, ..Default::default() }).await?;
    if !reply.obstacles.is_empty() {
        bail!("{}", reply.obstacles.join("; "));
    }
    if reply.steps.is_empty() {
        return Ok(());
    }
    shard::watch(access, voice).await
}
