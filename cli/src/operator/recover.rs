//! `holdfast recover`: goes on from what is left when a majority's disks are gone for good.

use super::confirmation::confirmed;
use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_proto::ids::ShardId;
use holdfast_proto::v1::{
    RecoverShardReply, RefoundSentinelsRequest, ReplicaRole, SentinelIntroduction, ShardCopy,
    Topology,
};
use holdfast_sentinel::raft::bootstrap::{WAY_OUT, are_two_foundings, has_metadata};
use holdfast_sentinel::reports::names;
use holdfast_sentinel::time::date_and_time;

/// What the sentinels' own group is called.
const SENTINELS: &str = "sentinels";

#[derive(clap::Args)]
pub(crate) struct RecoverArgs {
    /// A shard's number, or `sentinels` for the sentinels' own group.
    what: String,
    /// Do not ask for confirmation; NAME is what the prompt would have you type: `shard-1`, `sentinels`.
    #[arg(long, value_name = "NAME")]
    yes: Option<String>,
    /// For a shard with only damaged or incomplete replicas left: restore it from its backups instead.
    #[arg(long)]
    from_backups: bool,
    /// For a shard whose best replica is a checkpoint without a log, or was still syncing: reseed
    /// from that, although the log is archived.
    #[arg(long, visible_alias = "from-copy", conflicts_with = "from_backups")]
    from_checkpoint: bool,
    /// For `sentinels`: a sentinel or node (HOST:PORT) that does not answer and never will, as its disk is gone for good.
    #[arg(long, value_name = "HOST:PORT")]
    lost: Vec<String>,
}

pub(crate) async fn run(args: &RecoverArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if args.what == SENTINELS {
        anyhow::ensure!(!args.from_backups, "--from-backups is for a shard");
        anyhow::ensure!(!args.from_checkpoint, "--from-checkpoint is for a shard");
        return recover_sentinels(args, cluster).await;
    }
    let number = args.what.strip_prefix("shard-").unwrap_or(&args.what);
    let shard = number.parse().with_context(|| format!("'{}' is not a shard", args.what))?;
    if !args.lost.is_empty() {
        bail!(
            "--lost is for sentinels; a node whose disk is gone for good: `holdfast node remove`"
        );
    }
    recover_shard(shard, args, cluster).await
}

// ----- a shard --------------------------------------------------------------------------------

async fn recover_shard(
    shard: u32,
    args: &RecoverArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let access = cluster.installation()?;
    let whole = access.topology().await?;
    // The settings and moves that count are those of the shard's instance.
    let view = whole.shard(ShardId(shard)).and_then(|info| whole.view(info.instance()));
    let topology = view.unwrap_or(whole);
    let owner = cluster.about_view(&topology);
    if !owner.is_default() && !cluster.json {
        let (name, command) = (owner.instance_name(), owner.command());
        say!(
            "shard {shard} belongs to the instance {name}: see its backups with `{command} backup`\n"
        );
    }
    let mut found = access.client().recover_shard(shard, 0).await?;
    if found.undecided_index > 0 {
        return set_aside(shard, found.undecided_index, args, cluster).await;
    }
    if args.from_backups && found.refusal.is_empty() {
        if found.restore_epoch == 0 {
            bail!(
                "shard {shard} cannot be recovered from backups: it has an undamaged replica, or no node has a store ([backup])"
            );
        }
        let intact = found.copies.iter().filter(|copy| !found.damaged.contains(&copy.node));
        for copy in intact.filter(|_| !cluster.json) {
            let (node, at) = (names::name(&topology, copy.node), time(copy.last_entry_ms));
            say!("The incomplete replica on {node}, last written at {at}, would be discarded.");
        }
        found.copies.clear();
    }
    if let Some((what, option)) = doubt_beside_archive(shard, &found, &topology)
        && !args.from_checkpoint
    {
        found.refusal = format!(
            "the best replica {what}. If `holdfast backup log` reaches further: holdfast recover {shard} \
             --from-backups. Otherwise: holdfast recover {shard} {option}"
        );
    }
    if !cluster.json {
        print_shard(shard, &found, &topology);
    }
    let name = format!("shard-{shard}");
    if found.refusal.is_empty() && confirmed(args.yes.as_deref(), cluster, &name)? {
        found = match found.copies.first() {
            Some(best) => access.client().recover_shard(shard, best.raft_id).await?,
            None => access.client().restore_shard(shard, found.restore_epoch).await?,
        };
    }
    if cluster.json {
        say!("{}", shard_json(shard, &found, &topology));
    }
    if !found.refusal.is_empty() {
        bail!("{}", found.refusal);
    }
    if !cluster.json {
        match found.done {
            true => say!("{name} is reseeded; `holdfast status` shows when it serves"),
            false => {
                let how = match (args.from_backups, args.from_checkpoint) {
                    (true, _) => " --from-backups",
                    (_, true) => " --from-checkpoint",
                    _ => "",
                };
                say!("\nNothing was done yet. To go on: holdfast recover {shard}{how} --yes {name}")
            }
        }
    }
    Ok(())
}

/// Why the best copy may have less than the archive, and the option that takes it all the same. The archive is seconds old as a
/// rule, and a checkpoint hours; but the store may have been away for longer.
fn doubt_beside_archive(
    shard: u32,
    found: &RecoverShardReply,
    topology: &Topology,
) -> Option<(&'static str, &'static str)> {
    let is_archived = found.restore_epoch > 0 && topology.settings().backup_log_interval > 0;
    let best = found.copies.first().filter(|_| is_archived && found.refusal.is_empty())?;
    if best.is_checkpoint_alone() {
        return Some(("is a checkpoint without a log", "--from-checkpoint"));
    }
    let shard = topology.shards.iter().find(|info| info.id == shard)?;
    let role = shard.replicas.iter().find(|replica| replica.raft_id == best.raft_id)?.role();
    // Until a source has served, its learners offer what they had before.
    let is_unmade = matches!(role, ReplicaRole::Learner | ReplicaRole::Reserve)
        && shard.unread_source().is_none();
    is_unmade.then_some(("was still being made", "--from-copy"))
}

/// The shard has all it needs but a decision about one record.
async fn set_aside(
    shard: u32,
    index: u64,
    args: &RecoverArgs,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let name = format!("shard-{shard}");
    if !cluster.json {
        say!(
            "{name} is stalled at log entry {index}, a poison entry: a command in it crashes every process \
             that executes it. A replica may already have executed it and replied to its client. If a \
             replica is down and can come back, start it instead; if the nodes had too little memory, give \
             them more, stop them cleanly and start them: they try again. Otherwise the shard can continue \
             as if the command had never been sent, even if it was acknowledged."
        );
    }
    let done = confirmed(args.yes.as_deref(), cluster, &name)?;
    if done {
        cluster.access()?.client().set_aside(shard, index).await?;
    }
    if cluster.json {
        say!("{}", serde_json::json!({ "shard": shard, "undecided_index": index, "done": done }));
    } else if done {
        say!(
            "{name} continues without it; `record-set-aside` in `holdfast events` says what was quarantined"
        );
    } else {
        say!("\nNothing was done yet. To go on: holdfast recover {shard} --yes {name}");
    }
    Ok(())
}

fn print_shard(shard: u32, found: &RecoverShardReply, topology: &Topology) {
    let mut table = crate::output::table(["replica on", "last entry", "last write (UTC)"]);
    for copy in &found.copies {
        let mut name = names::name(topology, copy.node);
        if found.put_back.contains(&copy.node) {
            name += " (outdated data directory)";
        } else if copy.is_checkpoint_alone() {
            name += " (checkpoint without a log)";
        } else if found.damaged.contains(&copy.node) {
            name += " (damaged)";
        }
        table.add_row([name, copy.last_index.to_string(), time(copy.last_entry_ms)]);
    }
    say!("{table}");
    let gone = found.gone.iter().filter(|node| !found.damaged.contains(node));
    let gone: Vec<String> = gone.map(|id| names::name(topology, *id)).collect();
    if !gone.is_empty() {
        say!("\npermanently lost: the replicas on {}", gone.join(", "));
    }
    if let Some(best) = found.copies.first().filter(|_| found.refusal.is_empty()) {
        if found.put_back.contains(&best.node) {
            say!("{PUT_BACK}");
        } else if found.damaged.contains(&best.node) {
            let lost = if best.is_checkpoint_alone() { "all" } else { "the end" };
            say!(
                "The shard would be reseeded from the first replica above, which has lost {lost} of its log. \
                 Everything written after {} would be lost.",
                time(best.last_entry_ms)
            );
        } else {
            say!("{}", loss(shard, best, found.newest_index));
        }
        if may_have_missed_moves(shard, best, topology) {
            say!("{MISSED_MOVES}");
        }
    }
    if !found.refusal.is_empty() {
        return;
    }
    if found.restore_epoch > 0 && !found.copies.is_empty() {
        say!("If `holdfast backup log` reaches further: holdfast recover {shard} --from-backups");
    } else if found.restore_epoch > 0 {
        let left = if found.damaged.is_empty() {
            "no complete replica is"
        } else {
            "only damaged replicas are"
        };
        say!(
            "{left} left: shard {shard} would be restored from its last backup and the archived log. \
             Whatever was not archived would be lost: everything, if `holdfast backup list` and `backup log` \
             show nothing. If a node was only started on the wrong data directory, start it on the right one \
             instead."
        );
    }
}

/// What would be lost.
fn loss(shard: u32, best: &ShardCopy, newest_index: u64) -> String {
    let known = match newest_index.saturating_sub(best.last_index) {
        0 => "none is known of".to_owned(),
        missing => format!("at least {missing} log entries are known of"),
    };
    format!(
        "what only those had would be lost, written after {}: {known}. The rest of shard {shard} is reseeded \
         from the first replica above.",
        time(best.last_entry_ms)
    )
}

const PUT_BACK: &str = "The shard would be reseeded from the first replica above. Its data directory is in an earlier state than it \
 once was: everything written since would be lost. If the right directory exists, start the node on that one \
 instead. `holdfast backup log` says whether the backups reach further; with empty data directories the \
 shard can be restored from those.";

const MISSED_MOVES: &str = "Slots have moved since about then. If this replica has missed that, keys of any age are lost: it lacks \
 those of the slots that the shard has gained, and drops those of the slots that it has given away. \
 `holdfast restore` has them; to keep what the replica has, stop its node and copy its data directory first.";

/// A move carries old keys in new log entries.
fn may_have_missed_moves(shard: u32, best: &ShardCopy, topology: &Topology) -> bool {
    topology.shards.iter().any(|info| info.id == shard && info.slots_epoch > 0)
        && (topology.resharding.is_some() || topology.resharded_ms >= best.last_entry_ms)
}

fn time(ms: u64) -> String {
    if ms == 0 { "unknown".to_owned() } else { date_and_time(ms) }
}

fn shard_json(shard: u32, found: &RecoverShardReply, topology: &Topology) -> serde_json::Value {
    let copies = found.copies.iter().map(|copy| {
        serde_json::json!({
            "node": copy.node,
            "name": names::name(topology, copy.node),
            "last_term": copy.last_term,
            "last_index": copy.last_index,
            "last_write_ms": copy.last_entry_ms,
            "put_back": found.put_back.contains(&copy.node),
            "damaged": found.damaged.contains(&copy.node),
        })
    });
    serde_json::json!({
        "shard": shard,
        "copies": copies.collect::<Vec<_>>(),
        "gone": found.gone,
        "newest_index": found.newest_index,
        "may_have_missed_moves": found.copies.first().is_some_and(|best| may_have_missed_moves(shard, best, topology)),
        "from_backups": found.restore_epoch > 0 && found.copies.is_empty(),
        "refusal": found.refusal,
        "done": found.done,
    })
}

// ----- the sentinels --------------------------------------------------------------------------

const ALL_LOST: &str = "The nodes know more than that: the data directories of all sentinels were lost, or restored from old snapshots.\n\
 Shards, nodes and settings can be taken from the nodes. Users, operators, credentials and events stay as the sentinels\n\
 have them now: with empty data directories, none but the password of their configuration.";

const LOST_NODES: &str = "A node that is named with --lost must never start on its data directory again. With two replicas it may have continued\n\
 alone: what it has acknowledged since is lost.";

/// What the sentinels say, by address.
type Asked = Vec<(String, Option<SentinelIntroduction>)>;

async fn recover_sentinels(args: &RecoverArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let (access, mut asked) = (cluster.access()?, Asked::new());
    for addr in cluster.file()?.sentinels {
        // Silence leads to the advice to give a sentinel up. On a busy machine the first attempt may be too short, and the
        // second one then gets the first one's error.
        let mut said = None;
        for _ in 0..3 {
            if said.is_none() {
                said = access.client().introduction(&addr).await.ok();
            }
        }
        asked.push((addr, said));
    }
    let order = order_for_sentinels(&asked, &args.lost);
    if !cluster.json {
        print_sentinels(&asked);
        if order.as_ref().is_ok_and(|(_, order)| order.from_nodes) {
            say!("\n{ALL_LOST}");
        }
        if order.is_ok() && !args.lost.is_empty() {
            say!("\n{LOST_NODES}");
        }
    }
    let done = match &order {
        Ok((addr, order)) if confirmed(args.yes.as_deref(), cluster, SENTINELS)? => {
            access.client().refound_sentinels(addr, order.clone()).await?;
            true
        }
        _ => false,
    };
    if cluster.json {
        say!("{}", sentinels_json(&asked, order.as_ref().err(), done));
    }
    let (addr, order) = order.map_err(anyhow::Error::msg)?;
    match done {
        _ if cluster.json => {}
        true if order.from_nodes => say!("the sentinels are reseeded from what the nodes know"),
        true => say!("the group is reseeded from {addr}; the others join it when they start"),
        false => {
            say!("\nNothing was done yet. To go on: holdfast recover sentinels --yes sentinels")
        }
    }
    Ok(())
}

/// Whom to tell what, or why nothing is to be done.
fn order_for_sentinels(
    asked: &Asked,
    lost: &[String],
) -> Result<(String, RefoundSentinelsRequest), String> {
    let is_reminded =
        |said: &SentinelIntroduction| said.forgotten_shards > 0 && said.leader == said.sentinel;
    let answers = || asked.iter().filter_map(|(addr, said)| Some((addr, said.as_ref()?)));
    if let Some((addr, reminded)) = answers().find(|(_, said)| is_reminded(said)) {
        // Otherwise two groups would steer the nodes, and outbid each other's versions.
        let is_apart = |said: &SentinelIntroduction| {
            has_metadata(said) && are_two_foundings(said.founded_ms, reminded.founded_ms)
        };
        if answers().filter(|(_, said)| is_apart(said)).count() > asked.len() / 2 {
            return Err(format!(
                "{addr} has bootstrapped a group of its own, and most sentinels have another: nothing can be \
                 recovered from it. Give it the [[members]] of the others, and start it on an empty data \
                 directory"
            ));
        }
        let lost = lost.to_vec();
        return Ok((
            addr.clone(),
            RefoundSentinelsRequest { from_nodes: true, lost, ..Default::default() },
        ));
    }
    let (addr, raft_id) = best_sentinel(asked, lost)?;
    Ok((addr, RefoundSentinelsRequest { raft_id, lost: lost.to_vec(), ..Default::default() }))
}

/// Address and raft id of the one with the best log, or why nothing is to be done.
fn best_sentinel(asked: &Asked, lost: &[String]) -> Result<(String, u64), String> {
    let said = |(_, said): &&(String, Option<SentinelIntroduction>)| said.is_some();
    if let Some((addr, _)) = asked.iter().find(|(_, s)| s.as_ref().is_some_and(|s| s.leader != 0)) {
        return Err(format!(
            "the sentinels have a leader, says {addr}: there is nothing to recover. If they have all lost their data, \
             restart one node: it tells them so"
        ));
    }
    let members = asked.iter().filter_map(|(addr, said)| Some((addr, said.as_ref()?)));
    let members: Vec<_> = members.filter(|(_, said)| has_metadata(said)).collect();
    for (addr, said) in &members {
        let is_other =
            |other: &SentinelIntroduction| are_two_foundings(said.founded_ms, other.founded_ms);
        if let Some((other, _)) = members.iter().find(|(_, other)| is_other(other)) {
            return Err(format!(
                "the data directories of {addr} and {other} are from different bootstraps: start the one to \
                 be discarded on an empty data directory"
            ));
        }
    }
    let silent = asked.iter().filter(|one| !said(one) && !lost.contains(&one.0));
    let silent: Vec<&str> = silent.map(|(addr, _)| addr.as_str()).collect();
    if members.len() + silent.len() > asked.len() / 2 {
        return Err(match silent.is_empty() {
            true => {
                "a majority of the sentinels is there: they will go on by themselves, unless their group has members that \
                 their files and this command's no longer list (`holdfast status` names them). Put those back into this command's file, and name them with --lost".to_owned()
            }
            false => format!(
                "a majority may come back: start {}. If its disk is gone for good: --lost {}",
                silent.join(" and "),
                silent[0]
            ),
        });
    }
    let best = members.into_iter().max_by_key(|(_, said)| (said.last_term, said.last_index));
    best.map(|(addr, said)| (addr.clone(), said.raft_id)).ok_or_else(|| {
        // One that is silent may have the only copy of users and passwords.
        let advice = match silent.first() {
            Some(addr) => format!("Start {addr}. If its disk is gone for good: --lost {addr}"),
            None => WAY_OUT.to_owned(),
        };
        format!("no sentinel that answers has the cluster's metadata. {advice}")
    })
}

fn print_sentinels(asked: &Asked) {
    let mut table = crate::output::table(["sentinel", "data", "last entry", "last change (UTC)"]);
    for (addr, said) in asked {
        let row = match said {
            None => ["does not answer".to_owned(), String::new(), String::new()],
            Some(said) if said.last_index == 0 => ["none".to_owned(), String::new(), String::new()],
            Some(said) => {
                ["there".to_owned(), said.last_index.to_string(), time(said.last_entry_ms)]
            }
        };
        table.add_row(std::iter::once(addr.clone()).chain(row));
    }
    say!("{table}");
}

fn sentinels_json(asked: &Asked, refusal: Option<&String>, done: bool) -> serde_json::Value {
    let sentinels = asked.iter().map(|(addr, said)| {
        serde_json::json!({
            "address": addr,
            "answers": said.is_some(),
            "last_index": said.as_ref().map(|said| said.last_index),
            "last_change_ms": said.as_ref().map(|said| said.last_entry_ms),
        })
    });
    let sentinels: Vec<_> = sentinels.collect();
    serde_json::json!({ "sentinels": sentinels, "refusal": refusal.map_or("", |r| r), "done": done })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_from_before_a_resharding_may_lack_old_keys() {
        let shard = |id, slots_epoch| holdfast_proto::v1::ShardInfo {
            id,
            slots_epoch,
            ..Default::default()
        };
        let shards = vec![shard(1, 7), shard(2, 0)];
        let topology = Topology { shards, resharded_ms: 2000, ..Default::default() };
        let warns = |shard, last_entry_ms| {
            may_have_missed_moves(
                shard,
                &ShardCopy { last_entry_ms, ..Default::default() },
                &topology,
            )
        };
        assert_eq!([warns(1, 1000), warns(1, 3000), warns(2, 1000)], [true, false, false]);
    }

    fn member(raft_id: u64, last_index: u64) -> Option<SentinelIntroduction> {
        let standing = holdfast_proto::v1::SentinelStanding::Member.into();
        Some(SentinelIntroduction { standing, raft_id, last_index, ..Default::default() })
    }

    fn asked(said: [Option<SentinelIntroduction>; 3]) -> Asked {
        ["a:1", "b:1", "c:1"].map(str::to_owned).into_iter().zip(said).collect()
    }

    #[test]
    fn a_sentinel_that_has_founded_a_group_beside_the_others_is_not_recovered() {
        let of = |founded_ms, sentinel, leader, forgotten_shards| {
            let said = member(sentinel, 20)?;
            Some(SentinelIntroduction { founded_ms, sentinel, leader, forgotten_shards, ..said })
        };
        let apart = asked([of(9, 1, 1, 2), of(5, 2, 3, 0), of(5, 3, 3, 0)]);
        assert!(order_for_sentinels(&apart, &[]).unwrap_err().starts_with("a:1 has bootstrapped"));
        let together = asked([of(9, 1, 1, 2), of(9, 2, 1, 0), of(5, 3, 0, 0)]);
        assert!(order_for_sentinels(&together, &[]).is_ok_and(|(_, order)| order.from_nodes));
    }

    #[test]
    fn sentinels_are_recovered_only_if_their_majority_cannot_return() {
        let empty = || Some(SentinelIntroduction::default());
        let gone = asked([empty(), member(2, 40), empty()]);
        assert_eq!(best_sentinel(&gone, &[]), Ok(("b:1".to_owned(), 2)));
        let silent = asked([None, member(2, 40), empty()]);
        assert!(best_sentinel(&silent, &[]).unwrap_err().contains("--lost a:1"));
        assert_eq!(best_sentinel(&silent, &["a:1".to_owned()]), Ok(("b:1".to_owned(), 2)));
        assert!(best_sentinel(&silent, &["d:1".to_owned()]).is_err());
        let two = asked([member(1, 50), member(2, 40), empty()]);
        assert!(best_sentinel(&two, &[]).unwrap_err().contains("by themselves"));
        assert!(best_sentinel(&asked([empty(), empty(), empty()]), &[]).is_err());
        let founding = asked([empty(), empty(), member(3, 1)]);
        assert!(
            best_sentinel(&founding, &[]).unwrap_err().contains("no sentinel that answers has")
        );
    }
}
