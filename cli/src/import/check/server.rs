//! What a running server has and does that this cluster has not.

use super::{Findings, Needs};
use crate::import::caller::Caller;
use crate::import::primaries::{Info, Source};
use crate::import::route::is_of_foreign_type;
use crate::import::scan::{Scan, for_each};
use crate::progress;
use holdfast_engine::rdb;
use holdfast_proto::command::{self, Edition};
use holdfast_proto::resp::reply::Value;
use std::collections::BTreeMap;

/// What clients and replicas send by themselves, and what only moves keys away.
const INCIDENTAL: [&str; 6] =
    ["client", "cluster", "migrate", "psync", "replconf", "restore-asking"];

/// By the answer to `TYPE`.
pub(in crate::import) fn is_supported_type(name: &str) -> bool {
    ["none", "string", "list", "set", "zset", "hash", "stream"].contains(&name)
}

/// Looks at a primary's version, at the commands that it has been sent, and at the types of its keys. `reported`: what this
/// cluster says that it is.
pub(in crate::import) async fn needs_of(
    source: &Source,
    reported: Edition,
    skips: bool,
    findings: &mut Findings,
) -> anyhow::Result<Needs> {
    let (info, mut server) = (source.info().await?, Caller::new(source.target()));
    let edition = edition_of(&info);
    if edition as u8 > reported as u8 {
        findings.note(format!(
            "this cluster reports version {}. If your libraries check that, set the parameter compatibility={}",
            reported.name(),
            edition.name()
        ));
    }
    // It ends like any payload, and is short.
    if let Value::Bulk(dump) = &server.call_all(0, &[["FUNCTION", "DUMP"]]).await?[0]
        && let Some([low, high, ..]) = dump.last_chunk::<{ rdb::DUMP_FOOTER_LEN }>()
        && let version = u16::from_le_bytes([*low, *high])
        && !rdb::is_known(version)
    {
        findings.obstacle(format!(
            "the source writes RDB version {version}, which only a newer Holdfast can read"
        ));
    }
    check_commands(&mut server, skips, findings).await?;
    // Others have only the types that are here.
    if edition as u8 >= Edition::Redis8 as u8 || !info.field("module").is_empty() {
        let keys = info.keyspace("keys").map(|(_, keys)| keys).sum();
        check_types(&mut server, keys, skips, findings).await?;
    }
    Ok(Needs {
        databases: info.keyspace("keys").map(|(database, _)| database + 1).max().unwrap_or(0),
        bytes: info
            .field(if info.is_holdfast() { "used_memory" } else { "used_memory_dataset" })
            .parse()
            .unwrap_or(0),
    })
}

fn edition_of(info: &Info) -> Edition {
    let mut numbers = info.field("redis_version").split('.').map(|it| it.parse().unwrap_or(0u32));
    match (numbers.next(), numbers.next()) {
        _ if !info.field("valkey_version").is_empty() => Edition::Valkey,
        (Some(8..), _) => Edition::Redis8,
        (Some(7), Some(4..)) => Edition::Redis74,
        _ => Edition::Redis72,
    }
}

async fn check_commands(
    server: &mut Caller,
    skips: bool,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    let statistics = Info::new(&server.call(0, &["INFO", "commandstats"]).await?);
    if !statistics.field("cmdstat_swapdb").is_empty() {
        findings.note(
            "clients have used SWAPDB, after which a live import has to start over".to_owned(),
        );
    }
    let is_missing = |name: &&str| {
        let (main, sub) = name.split_once('|').map_or((*name, None), |(a, b)| (a, Some(b)));
        let spec = command::resolve(main.as_bytes(), sub.map(str::as_bytes));
        !INCIDENTAL.contains(&main) && !spec.is_ok_and(|spec| spec.refused.is_none())
    };
    let used = statistics.fields("cmdstat_").filter(|(_, it)| !it.starts_with("calls=0,"));
    let (mut foreign, mut writes, mut reads) = (Vec::new(), Vec::new(), Vec::new());
    for name in used.map(|(name, _)| name).filter(is_missing) {
        let described = server.call_all(0, &[["COMMAND", "INFO", name]]).await?;
        let flags = described[0].as_array().and_then(|it| it.first()?.as_array()?.get(2));
        let flags = flags.and_then(Value::as_array).unwrap_or_default();
        let has = |flag: &str| flags.iter().any(|it| it.as_bytes() == Some(flag.as_bytes()));
        let name = name.to_uppercase().replace('|', " ");
        match has("write") {
            _ if has("admin") => {}
            true if is_of_foreign_type(&name) => foreign.push(name),
            true => writes.push(name),
            false => reads.push(name),
        }
    }
    let [foreign, writes, reads] = [foreign, writes, reads].map(|mut names| {
        names.sort();
        names.join(", ")
    });
    if !foreign.is_empty() {
        findings.unsupported(&format!("what clients write with {foreign}"), skips);
    }
    if !writes.is_empty() {
        findings.obstacle(format!(
            "clients write with commands that Holdfast lacks ({writes}): change them, and run `CONFIG RESETSTAT` on the source"
        ));
    }
    if !reads.is_empty() {
        findings.note(format!("clients have used commands that Holdfast lacks: {reads}"));
    }
    Ok(())
}

async fn check_types(
    server: &mut Caller,
    total: u64,
    skips: bool,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    // By type: how many keys, and the first.
    let mut foreign: BTreeMap<String, (u64, String)> = BTreeMap::new();
    let (mut scan, bar) = (Scan::begin(server, "*").await?, progress::entries("checking", total));
    while let Some((database, keys)) = scan.next(server).await? {
        let types = server.call_all(database, &for_each(&keys, &["TYPE"])).await?;
        for (key, name) in keys.iter().zip(types) {
            let Value::Simple(name) = name else { continue };
            let name = String::from_utf8_lossy(&name);
            if !is_supported_type(&name) {
                let first = || format!("{:?} in database {database}", String::from_utf8_lossy(key));
                foreign.entry(name.into_owned()).or_insert_with(|| (0, first())).0 += 1;
            }
        }
        bar.inc(keys.len() as u64);
    }
    bar.finish_and_clear();
    for (name, (count, first)) in foreign {
        findings.unsupported(&format!("keys of type {name} ({count}, such as {first})"), skips);
    }
    Ok(())
}

/// Whether this user may follow the server as a replica, and pause it. Each is tried with a malformed number, which a server looks at
/// after the permission and before it does anything.
pub(in crate::import) async fn check_rights(
    source: &Source,
    findings: &mut Findings,
) -> anyhow::Result<()> {
    // Older ones would begin a full sync.
    let version =
        source.info().await?.field("redis_version").split('.').next().map(str::parse::<u32>);
    let psync =
        matches!(version, Some(Ok(7..))).then_some((["PSYNC", "?", "x"], "+psync +replconf"));
    for (words, rules) in
        psync.into_iter().chain([(["CLIENT", "PAUSE", "x"], "+client|pause +client|unpause")])
    {
        let answer = source.connect().await?.call(&words).await?;
        let text = String::from_utf8_lossy(answer.as_bytes().unwrap_or_default());
        if text.starts_with("NOPERM") {
            findings.obstacle(format!(
                "the source's user lacks rights: give it {rules}, or add --scan"
            ));
        } else if text.starts_with("ERR unknown") {
            findings.obstacle(format!(
                "the source does not serve {}: add --scan, and set its notify-keyspace-events to EA",
                words[0]
            ));
        }
    }
    Ok(())
}
