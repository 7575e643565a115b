//! `holdfast shard` and `holdfast rebalance`. The sentinels do the work: these commands may end at any time.

use super::node::print;
use crate::cluster::{ClusterAccess, ClusterArgs};
use crate::output::say;
use anyhow::bail;
use holdfast_platform::random;
use holdfast_proto::parameters::Kind;
use holdfast_proto::v1::reshard_request::Order;
use holdfast_proto::v1::{ReshardRequest, ShardList, SlotRange, SlotTransfer, StatusReply};
use holdfast_sentinel::reports::resharding::Progress;
use holdfast_sentinel::reports::traffic;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(100);
const SAY_EVERY: Duration = Duration::from_secs(2);
/// Sentinels that do not answer for so long are not just electing a leader.
const SILENCE_MAX: Duration = Duration::from_secs(30);

#[derive(clap::Subcommand)]
pub(crate) enum ShardCommand {
    /// Add shards and move their share of the slots to them.
    Add {
        /// How many.
        #[arg(long, default_value_t = 1)]
        count: u32,
        #[command(flatten)]
        how: How,
    },
    /// Move the slots of shards to the others, then remove them.
    Remove {
        /// Their numbers.
        #[arg(required = true)]
        shards: Vec<u32>,
        #[command(flatten)]
        how: How,
    },
    /// Move certain slots. A shard that is left without any is removed.
    Move {
        /// One, or FIRST-LAST.
        #[arg(value_parser = slots)]
        slots: SlotRange,
        /// The shard that is to have them.
        #[arg(long, value_name = "SHARD")]
        to: u32,
        #[command(flatten)]
        how: How,
    },
    /// Carry out exactly what a dry run has shown, unless the cluster has changed since.
    Apply {
        /// As the dry run has printed it.
        #[arg(value_parser = plan_id)]
        plan: u64,
        /// Return when the resharding has begun, not when it is done.
        #[arg(long)]
        no_wait: bool,
    },
    /// Show the progress of the resharding until it ends. Exit code 1: it was aborted.
    Watch,
    /// Move no further slots for now.
    Pause,
    /// Resume a paused resharding.
    Resume,
    /// Change how fast slots move.
    Throttle {
        /// Bytes per second at most, such as `20mb`; 0: slots move for two thirds of the time.
        #[arg(value_parser = rate)]
        rate: u64,
    },
    /// End the resharding. Slots that have moved stay where they are.
    Abort,
}

#[derive(clap::Args)]
pub(crate) struct How {
    /// Only show what would happen, and what prevents it.
    #[arg(long)]
    dry_run: bool,
    /// Bytes per second at most, such as `20mb`; 0: slots move for two thirds of the time.
    #[arg(long, value_parser = rate, default_value = "0")]
    rate: u64,
    /// Return when the resharding has begun, not when it is done.
    #[arg(long)]
    no_wait: bool,
}

#[derive(clap::Args)]
pub(crate) struct RebalanceArgs {
    /// Go by the time that each slot's commands take in the next two seconds, not by bytes.
    #[arg(long)]
    by_load: bool,
    #[command(flatten)]
    how: How,
}

/// How progress is told.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Voice {
    Text,
    /// One object a line.
    Json,
    Silent,
}

impl Voice {
    fn of(cluster: &ClusterArgs) -> Self {
        if cluster.json { Self::Json } else { Self::Text }
    }
}

fn plan_id(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| format!("'{text}' is no plan: --dry-run prints one"))
}

fn rate(text: &str) -> Result<u64, String> {
    let checked = Kind::Memory(0, i64::MAX as u64).check(text, "0").map_err(|e| e.to_string())?;
    checked.parse().map_err(|_| format!("'{text}' is no number of bytes"))
}

fn slots(text: &str) -> Result<SlotRange, String> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let number = |text: &str| text.parse().map_err(|_| format!("'{text}' is no slot"));
    Ok(SlotRange { first: number(first)?, last: number(last)? })
}

pub(crate) async fn run(command: &ShardCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    match command {
        ShardCommand::Add { count, how } => begin(Order::AddShards(*count), how, cluster).await,
        ShardCommand::Remove { shards, how } => {
            begin(Order::RemoveShards(ShardList { shards: shards.clone() }), how, cluster).await
        }
        &ShardCommand::Move { slots: SlotRange { first, last }, to, ref how } => {
            begin(
                Order::MoveSlots(SlotTransfer { first, last, to, ..Default::default() }),
                how,
                cluster,
            )
            .await
        }
        &ShardCommand::Apply { plan, no_wait } => {
            begin(Order::ApplyPlan(plan), &How { dry_run: false, rate: 0, no_wait }, cluster).await
        }
        ShardCommand::Watch => watch(&cluster.access()?, Voice::of(cluster)).await,
        ShardCommand::Pause => steer(Order::Pause(true), cluster).await,
        ShardCommand::Resume => steer(Order::Pause(false), cluster).await,
        ShardCommand::Throttle { rate } => steer(Order::Throttle(*rate), cluster).await,
        ShardCommand::Abort => {
            steer(Order::Abort(true), cluster).await?;
            wait(&cluster.access()?, Voice::of(cluster)).await.map(drop)
        }
    }
}

pub(crate) async fn rebalance(args: &RebalanceArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let order = if args.by_load { Order::RebalanceLoad(true) } else { Order::Rebalance(true) };
    begin(order, &args.how, cluster).await
}

async fn begin(order: Order, how: &How, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    let nonce = random::number();
    let request = ReshardRequest {
        order: Some(order),
        dry_run: how.dry_run,
        bytes_per_second: how.rate,
        nonce,
        ..Default::default()
    };
    let reply = access.client().reshard(request).await?;
    if how.dry_run && !reply.steps.is_empty() {
        show_plan(nonce, &reply.steps, access.status().await?, cluster);
        return Ok(());
    }
    print(cluster, &reply.steps, &reply.obstacles);
    if !reply.obstacles.is_empty() {
        bail!("everything stays as it is");
    }
    if reply.steps.is_empty() && !cluster.json {
        say!("no slot needs to move");
    }
    if reply.steps.is_empty() || how.no_wait {
        return Ok(());
    }
    watch(&access, Voice::of(cluster)).await
}

fn show_plan(id: u64, steps: &[String], status: StatusReply, cluster: &ClusterArgs) {
    let (id, mut seen) = (format!("{id:x}"), status.traffic.unwrap_or_default().meetings);
    let rules = status.topology.unwrap_or_default().settings().colocation_rules;
    seen.retain(|it| {
        let mut slots = it
            .prefixes
            .iter()
            .map(|prefix| rules.pinned_slot(it.database as u16, prefix.as_bytes()));
        slots.next().flatten().is_none_or(|first| slots.any(|slot| slot != Some(first)))
    });
    if cluster.json {
        let commands: Vec<_> = seen.iter().map(|it| traffic::meeting_json(it, it.count)).collect();
        let seen = serde_json::json!({ "commands": commands });
        let plan =
            serde_json::json!({ "plan": id, "steps": steps, "obstacles": [], "cross_slot": seen });
        return say!("{plan}");
    }
    print(cluster, steps, &[]);
    if !seen.is_empty() {
        say!("seen lately, and slower unless a rule keeps their keys together:");
    }
    for meeting in &seen {
        say!("  {} x {}", meeting.count, traffic::describe(meeting));
    }
    say!("`{} shard apply {id}` carries this plan out", cluster.command());
}

async fn steer(order: Order, cluster: &ClusterArgs) -> anyhow::Result<()> {
    cluster
        .access()?
        .client()
        .reshard(ReshardRequest { order: Some(order), ..Default::default() })
        .await?;
    Ok(())
}

pub(super) async fn watch(access: &ClusterAccess, voice: Voice) -> anyhow::Result<()> {
    let status = wait(access, voice).await?;
    let events = access.client().events(0, 0).await?.events;
    let end = events
        .iter()
        .rfind(|event| ["resharding-done", "resharding-aborted"].contains(&event.kind.as_str()));
    let frozen_ms = status.resharding.unwrap_or_default().longest_freeze_us.div_ceil(1000);
    match end {
        Some(event) if event.kind == "resharding-aborted" => bail!("aborted: {}", event.text),
        _ if voice != Voice::Text => {}
        Some(event) if frozen_ms > 0 => {
            say!("{}; the longest freeze took {frozen_ms} ms", event.text)
        }
        Some(event) => say!("{}", event.text),
        None => say!("no resharding is under way"),
    }
    Ok(())
}

/// Until no resharding is under way.
async fn wait(access: &ClusterAccess, voice: Voice) -> anyhow::Result<StatusReply> {
    let (mut heard, mut say_at) = (Instant::now(), Instant::now());
    loop {
        match access.status().await {
            // A sentinel without a leader may be behind.
            Ok(status) if status.sentinel_leader != 0 => {
                heard = Instant::now();
                let Some(progress) = Progress::of(&status) else { return Ok(status) };
                if heard >= say_at && voice != Voice::Silent {
                    say_at = heard + SAY_EVERY;
                    say!(
                        "{}",
                        if voice == Voice::Json {
                            progress.to_json().to_string()
                        } else {
                            progress.to_string()
                        }
                    );
                }
            }
            _ if heard.elapsed() > SILENCE_MAX => {
                bail!("no leading sentinel answers; a resharding goes on when one does")
            }
            _ => {}
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}
