//! `holdfast compare`: which keys another server has and this cluster has not, or otherwise.

use super::caller::Caller;
use super::check::is_supported_type;
use super::expiry::{self, LATER_MS};
use super::parking::{self, parked};
use super::primaries;
use super::scan::{Scan, for_each};
use super::tls::SourceTls;
use crate::cluster::ClusterArgs;
use crate::load::Target;
use crate::output::say;
use anyhow::{Context, bail};
use bytes::Bytes;
use holdfast_engine::rdb::content_digest;
use holdfast_proto::resp::reply::Value;
use indicatif::{HumanCount, ProgressBar};
use std::sync::Arc;
use std::time::Duration;

/// Shown one by one.
const SHOWN_MAX: usize = 20;
/// A key that differs is looked at again: it may have been changed between two looks.
const LOOKS: usize = 5;
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(500);
/// Between two looks at the same time to live.
const TTL_TOLERANCE_MS: i64 = 2000;

/// Compare the cluster with a running server: missing keys, types and times to live.
#[derive(clap::Args)]
pub(crate) struct CompareArgs {
    /// The server; of a Redis Cluster any one.
    uri: String,
    /// Compare the values too.
    #[arg(long)]
    full: bool,
    /// Leave out the server's keys that cannot be represented here.
    #[arg(long)]
    skip_unsupported: bool,
    #[command(flatten)]
    tls: SourceTls,
}

struct Comparison {
    there: Caller,
    here: Caller,
    /// The cluster has an import's own keys, and those of the source that have their names are parked.
    is_importing: bool,
    full: bool,
    skips_unsupported: bool,
}

pub(crate) async fn run(args: &CompareArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let target = Arc::new(Target::of(cluster).await?);
    let is_importing = parking::is_importing(&mut Caller::new(Arc::clone(&target))).await?;
    let bar = ProgressBar::new_spinner();
    let (mut keys, mut differences) = (0, Vec::new());
    for source in primaries::discover(&args.uri, &args.tls).await? {
        let mut comparison = Comparison {
            there: Caller::new(source.target()),
            here: Caller::new(Arc::clone(&target)),
            is_importing,
            full: args.full,
            skips_unsupported: args.skip_unsupported,
        };
        for there in [true, false] {
            let mut scan = Scan::begin(comparison.side(there), "*").await?;
            while let Some((database, mut found)) = scan.next(comparison.side(there)).await? {
                if is_importing && !there {
                    found = parking::unpark_all(&found);
                }
                found.retain(|key| source.owns(key));
                keys += if there { found.len() as u64 } else { 0 };
                differences.extend(comparison.differences(database, found).await?);
                bar.set_message(format!("{} keys compared", HumanCount(keys)));
                bar.tick();
            }
        }
    }
    bar.finish_and_clear();
    // Both sides name a key that differs.
    differences.sort();
    differences.dedup_by(|a, b| (a.0, &a.1) == (b.0, &b.1));
    report(keys, &differences, cluster);
    if !differences.is_empty() {
        std::process::exit(super::NOT_WELL);
    }
    Ok(())
}

/// A database, a key, and what is different.
type Difference = (u32, Vec<u8>, String);

fn report(keys: u64, differences: &[Difference], cluster: &ClusterArgs) {
    let shown = differences.iter().take(SHOWN_MAX);
    if cluster.json {
        let shown: Vec<_> = shown
            .map(|(database, key, what)| {
                serde_json::json!({
                    "database": database, "key": String::from_utf8_lossy(key), "difference": what,
                })
            })
            .collect();
        let value = serde_json::json!({
            "keys": keys, "different": differences.len(), "differences": shown,
        });
        return say!("{value}");
    }
    if differences.is_empty() {
        return say!("{} keys, no difference", HumanCount(keys));
    }
    say!("{} keys, {} are different:", HumanCount(keys), differences.len());
    for (database, key, what) in shown {
        say!("  {:?} in database {database}: {what}", String::from_utf8_lossy(key));
    }
}

impl Comparison {
    fn side(&mut self, there: bool) -> &mut Caller {
        if there { &mut self.there } else { &mut self.here }
    }

    async fn differences(
        &mut self,
        database: u32,
        mut keys: Vec<Vec<u8>>,
    ) -> anyhow::Result<Vec<Difference>> {
        let mut found = Vec::new();
        for look in 0..LOOKS {
            if look > 0 && !keys.is_empty() {
                tokio::time::sleep(LOOK_AGAIN_AFTER).await;
            }
            found.clear();
            if keys.is_empty() {
                break;
            }
            let there = self.look(true, database, &keys).await?;
            let here = self.look(false, database, &keys).await?;
            for ((key, there), here) in keys.iter().zip(there).zip(here) {
                if self.skips_unsupported && !there.is_supported && here.kind == "none" {
                    continue;
                }
                if let Some(what) = there.difference(&here) {
                    found.push((database, key.clone(), what));
                }
            }
            keys = found.iter().map(|(_, key, _)| key.clone()).collect();
        }
        Ok(found)
    }

    async fn look(
        &mut self,
        there: bool,
        database: u32,
        keys: &[Vec<u8>],
    ) -> anyhow::Result<Vec<Seen>> {
        let questions: &[&str] =
            if self.full { &["TYPE", "PTTL", "DUMP"] } else { &["TYPE", "PTTL"] };
        let is_parked = self.is_importing && !there;
        let name = |key: &Vec<u8>| if is_parked { parked(key).into_owned() } else { key.clone() };
        let keys: Vec<_> = keys.iter().map(name).collect();
        let answers = self.side(there).call_all(database, &for_each(&keys, questions)).await?;
        answers.chunks(questions.len()).map(Seen::new).collect()
    }
}

/// What one side says of a key.
struct Seen {
    kind: String,
    is_supported: bool,
    ttl_ms: i64,
    /// Empty unless values are compared.
    content: Vec<u8>,
    dump: Bytes,
}

impl Seen {
    fn new(answers: &[Value]) -> anyhow::Result<Self> {
        if let Some(Value::Error(text)) = answers.iter().find(|answer| answer.is_error()) {
            bail!("a key cannot be looked at: {}", String::from_utf8_lossy(text));
        }
        let kind = answers[0].as_bytes().map(|kind| String::from_utf8_lossy(kind).into_owned());
        let ttl_ms = answers[1].as_integer().unwrap_or(-1);
        let (digest, dump) = match answers.get(2) {
            Some(Value::Bulk(dump)) => match content_digest(dump) {
                Err(error) if error.is_foreign() => (None, Bytes::new()),
                digest => (Some(digest.context("a value cannot be read")?.to_vec()), dump.clone()),
            },
            _ => (Some(Vec::new()), Bytes::new()),
        };
        let kind = kind.unwrap_or_default();
        let is_supported = is_supported_type(&kind) && digest.is_some();
        Ok(Self { kind, is_supported, ttl_ms, content: digest.unwrap_or_default(), dump })
    }

    /// Of a hash, once an import has given its fields back when they expire.
    fn settled_content(&self) -> Option<Vec<u8>> {
        let dump = (self.kind == "hash").then(|| expiry::settled(&self.dump))?.ok()?;
        Some(content_digest(dump.as_bytes()?).ok()?.to_vec())
    }

    fn difference(&self, here: &Self) -> Option<String> {
        if !self.is_supported {
            return Some(format!(
                "this {} cannot be represented here (--skip-unsupported leaves it out)",
                self.kind
            ));
        }
        if self.kind != here.kind {
            return Some(match (self.kind.as_str(), here.kind.as_str()) {
                ("none", _) => "only here".to_owned(),
                (_, "none") => "missing here".to_owned(),
                (there, here) => format!("a {there} there, a {here} here"),
            });
        }
        if self.content != here.content && here.settled_content().as_ref() != Some(&self.content) {
            return Some("another value".to_owned());
        }
        let expire = (self.ttl_ms < 0, here.ttl_ms < 0);
        // An import that is not finished has put it off.
        let later_ms = LATER_MS as i64;
        let settled_ms =
            if here.ttl_ms > later_ms / 2 { here.ttl_ms - later_ms } else { here.ttl_ms };
        let far = [here.ttl_ms, settled_ms]
            .iter()
            .all(|ms| self.ttl_ms.saturating_sub(*ms).abs() > TTL_TOLERANCE_MS);
        // The last moments that there are cannot be put off.
        let is_end_of_time = self.ttl_ms.min(here.ttl_ms) > 1 << 62;
        if expire.0 != expire.1 || (!expire.0 && far && !is_end_of_time) {
            let ttl = |ttl_ms: i64| {
                if ttl_ms < 0 { "never".to_owned() } else { format!("in {ttl_ms} ms") }
            };
            return Some(format!("expires {} there, {} here", ttl(self.ttl_ms), ttl(settled_ms)));
        }
        None
    }
}
