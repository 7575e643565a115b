//! Questions about keys: where one lives, and which are the largest.

use std::sync::Arc;

use axum::Extension;
use axum::extract::RawQuery;
use holdfast_proto::placement::{self, Placement};
use holdfast_proto::resp::reply::Value;
use serde_json::json as object;

use super::answer::{Answer, Problem, json};
use super::desk::Desk;
use super::errands;
use super::query::{number, parameter};
use crate::reports::keys;

/// Looked at in one step: few, so that clients are not kept waiting; fewer if their names are too long.
const BATCHES: [&[u8]; 3] = [b"500", b"20", b"1"];
/// Of the names of one step, which clients choose. A sentinel has little memory, and sends each name back twice.
const NAMES_BYTES_MAX: usize = 400 << 10;
/// Named in one answer.
const SHOWN: usize = 20;

/// `?key=K&database=N`: the slot that proxies send this key to, and whether a co-location rule decides that.
pub(super) async fn slot(
    Extension(desk): Extension<Arc<Desk>>,
    RawQuery(query): RawQuery,
) -> Answer {
    let key = parameter(query.as_deref(), "key").ok_or_else(|| Problem::bad("key is missing"))?;
    let (key, spec) = (keys::parse(&key), desk.spec());
    let database = u16::try_from(number(query.as_deref(), "database")?.unwrap_or(0)).ok();
    let database = database.filter(|database| u32::from(*database) < spec.all_databases());
    let database = database.ok_or_else(|| Problem::bad("there is no such database"))?;
    let rules = spec.settings.get(placement::SETTING).map_or("", String::as_str);
    let placement = Placement::parse(rules).map_err(Problem::unavailable)?;
    Ok(json(&object!({
        "slot": placement.slot_of(database, &key).get(),
        "colocated": placement.pinned_slot(database, &key).is_some(),
    })))
}

/// `?database=N&cursor=C`: one step of SCAN. The caller keeps the cursor, so nothing goes on when it leaves.
pub(super) async fn largest(
    Extension(desk): Extension<Arc<Desk>>,
    RawQuery(query): RawQuery,
) -> Answer {
    let asked = |name| number(query.as_deref(), name).map(|number| number.unwrap_or(0).to_string());
    let (database, cursor) = (asked("database")?, asked("cursor")?);
    let select = vec![b"SELECT", database.as_bytes()];
    let scan = |batch| [select.clone(), vec![b"SCAN", cursor.as_bytes(), b"COUNT", batch]];
    let mut scanned = errands::run_all(&desk, &scan(BATCHES[0]), NAMES_BYTES_MAX).await;
    for batch in &BATCHES[1..] {
        if scanned.is_err() {
            scanned = errands::run_all(&desk, &scan(batch), NAMES_BYTES_MAX).await;
        }
    }
    let scanned = scanned?;
    let Some([cursor, keys]) = scanned[1].as_array() else {
        return Err(Problem::unavailable("SCAN gave no cursor"));
    };
    let keys = keys.as_array().unwrap_or_default();
    let mut commands = vec![select];
    for key in keys.iter().map(|key| key.as_bytes().unwrap_or_default()) {
        commands.extend([vec![b"MEMORY", &b"USAGE"[..], key], vec![&b"TYPE"[..], key]]);
    }
    let replies = errands::run_all(&desk, &commands, NAMES_BYTES_MAX).await?;
    // A key may be gone by now.
    let weighed = keys.iter().zip(replies[1..].chunks(2));
    let mut found: Vec<_> =
        weighed.filter_map(|(key, of)| Some((of[0].as_integer()?, key, &of[1]))).collect();
    found.sort_by_key(|(bytes, ..)| -bytes);
    let largest = found.iter().take(SHOWN).map(
        |(bytes, key, kind)| object!({ "key": text(key), "type": text(kind), "bytes": bytes }),
    );
    let largest: Vec<_> = largest.collect();
    Ok(json(&object!({ "cursor": text(cursor), "keys": keys.len(), "largest": largest })))
}

fn text(value: &Value) -> String {
    keys::printable(value.as_bytes().unwrap_or_default()).into_owned()
}
