//! `holdfast colocation`: rules that put a database, or all keys with a prefix, into one hash slot.
//!
//! A rule says where proxies look for keys; nothing moves keys. So a rule is only set or taken away
//! while no key that it concerns exists, which is looked for through the first proxy. Clients of
//! those keys must be away meanwhile. With one shard none of that matters: every slot leads to it, and it
//! stores keys by their names.

use crate::client::Connection;
use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::bail;
use holdfast_proto::placement::{self, Placement, Subject};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::v1::RulesBasis;
use std::time::{Duration, Instant};

#[derive(clap::Subcommand)]
pub(crate) enum ColocationCommand {
    /// Show the rules.
    Show,
    /// Replace all rules: `"database 3; prefix bull:"`; an empty text removes them.
    Set {
        rules: String,
        /// Also if keys exist, which may not be found any more: to take back rules that were set while their clients wrote.
        #[arg(long)]
        force: bool,
    },
}

pub(super) async fn run(command: &ColocationCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let topology = cluster.access()?.topology().await?;
    let basis = RulesBasis::of(&topology);
    let old = Placement::parse(&basis.rules).map_err(anyhow::Error::msg)?;
    match command {
        ColocationCommand::Show if cluster.json => {
            let rules: Vec<_> = old
                .rules()
                .iter()
                .map(|rule| match &rule.subject {
                    Subject::Database(db) => {
                        serde_json::json!({ "database": db, "slot": rule.slot.get() })
                    }
                    Subject::Prefix(prefix) => {
                        serde_json::json!({ "prefix": prefix, "slot": rule.slot.get() })
                    }
                })
                .collect();
            say!("{}", serde_json::Value::from(rules));
        }
        ColocationCommand::Show => {
            for rule in old.rules() {
                match &rule.subject {
                    Subject::Database(db) => say!("database {db}: slot {}", rule.slot.get()),
                    Subject::Prefix(prefix) => {
                        say!("prefix {prefix}: slot {}", rule.slot.get())
                    }
                }
            }
        }
        ColocationCommand::Set { rules, force } => {
            let new = Placement::parse(rules).map_err(anyhow::Error::msg)?;
            let databases = topology.spec.unwrap_or_default().databases.max(1);
            let has_one_shard = basis.has_one_shard;
            for subject in old.differences(&new).into_iter().filter(|_| !has_one_shard && !force) {
                let mut connection = cluster.connect().await?;
                if let Some(key) = find_key(&mut connection, subject, databases).await? {
                    bail!("the rule concerns keys that exist, such as {key}: nothing is changed");
                }
            }
            let setting = (placement::SETTING.to_owned(), new.describe());
            cluster.access()?.client().set_settings_on(Some(basis), [setting]).await?;
            if !has_one_shard {
                wait_for_proxies(cluster).await?;
            }
        }
    }
    Ok(())
}

/// Until each has confirmed the rules or is retired, which takes a minute.
async fn wait_for_proxies(cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (access, begun) = (cluster.access()?, Instant::now());
    let mut hint_after = Some(Duration::from_secs(3));
    while begun.elapsed() < Duration::from_secs(90) {
        // Proxies confirm with their heartbeats, and only the status tells of those.
        tokio::time::sleep(Duration::from_millis(200)).await;
        if access.status().await.is_ok_and(|status| status.proxies_behind_rules.is_empty()) {
            return Ok(());
        }
        if hint_after.take_if(|after| begun.elapsed() > *after).is_some() && !cluster.json {
            say!("a proxy is silent, or has just been restarted: this takes up to a minute");
        }
    }
    bail!(
        "the rules are set, but not all proxies have confirmed them: keep the clients of these keys away"
    )
}

/// A key that the subject concerns, if there is one.
async fn find_key(
    connection: &mut Connection,
    subject: &Subject,
    databases: u32,
) -> anyhow::Result<Option<String>> {
    let (range, pattern) = match subject {
        Subject::Database(db) => (u32::from(*db)..u32::from(*db) + 1, "*".to_owned()),
        Subject::Prefix(prefix) => (0..databases, format!("{}*", quoted(prefix))),
    };
    for db in range {
        let reply = connection.call(&["SELECT", &db.to_string()]).await?;
        if !reply.is_ok() {
            bail!("SELECT {db}: {reply:?}");
        }
        let mut cursor = "0".to_owned();
        loop {
            let scan = ["SCAN", &cursor, "MATCH", &pattern, "COUNT", "1000"];
            let reply = connection.call(&scan).await?;
            let Value::Array(parts) = &reply else { bail!("SCAN: {reply:?}") };
            let [next, Value::Array(keys)] = &parts[..] else { bail!("SCAN: {reply:?}") };
            if let Some(key) = keys.first().and_then(Value::as_bytes) {
                let key = String::from_utf8_lossy(key);
                return Ok(Some(format!("'{key}' in database {db}")));
            }
            cursor = String::from_utf8_lossy(next.as_bytes().unwrap_or(b"0")).into_owned();
            if cursor == "0" {
                break;
            }
        }
    }
    Ok(None)
}

/// The prefix with the characters that mean something in a glob pattern quoted.
fn quoted(prefix: &str) -> String {
    prefix.chars().fold(String::new(), |mut text, c| {
        if "*?[]\\".contains(c) {
            text.push('\\');
        }
        text.push(c);
        text
    })
}
