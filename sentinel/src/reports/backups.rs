//! Backups: those that the sentinels remember, how the one under way goes, and which are in the store.

use holdfast_proto::parameters::ClusterSettings;
use holdfast_proto::v1::{Backup, BackupStatus, BackupsReply, ListBackupsReply};
use serde_json::{Value, json};

/// Newest first. `stored`: what the store has, or why that is not known.
pub fn backups(reply: &BackupsReply, stored: Result<&ListBackupsReply, &str>) -> Vec<Value> {
    let state = |backup: &Backup| match stored {
        _ if backup.ended_ms == 0 => "running",
        _ if !backup.error.is_empty() => "failed",
        Ok(stored) if stored.ids.contains(&backup.id) => "complete",
        Ok(_) => "deleted",
        Err(_) => "unverified",
    };
    let others = stored.map_or(&[][..], |stored| &stored.others).iter();
    let others = others.map(|it| (it, if it.error.is_empty() { "complete" } else { "damaged" }));
    let mut all: Vec<_> = others.chain(reply.backups.iter().map(|it| (it, state(it)))).collect();
    // An id begins with its time; within a second the order is that of the records.
    all.sort_by_key(|(backup, _)| backup.id.split('-').next());
    let backup = |(backup, state): (&Backup, &str)| {
        let (done, total) = match state {
            "running" => reply.progress.iter().fold((0, 0), |(done, total), shard| {
                (done + shard.done_bytes, total + shard.total_bytes)
            }),
            _ => (0, 0),
        };
        json!({
            "id": backup.id,
            "state": state,
            "begun_ms": backup.begun_ms,
            "ended_ms": backup.ended_ms,
            "error": backup.error,
            "store_error": stored.err(),
            "shards": backup.shards,
            "stored": backup.parts.len(),
            "keys": backup.parts.iter().map(|part| part.keys).sum::<u64>(),
            "bytes": backup.parts.iter().map(|part| part.len_bytes).sum::<u64>(),
            "stored_bytes": backup.parts.iter().map(|part| part.stored_bytes).sum::<u64>(),
            "done_bytes": done,
            "total_bytes": total,
        })
    };
    all.into_iter().rev().map(backup).collect()
}

/// When backups are made, and how long they are kept. No `status`: no node has a store.
pub fn schedule(settings: &ClusterSettings, status: Option<&BackupStatus>) -> Value {
    json!({
        "schedule": settings.backup_schedule.to_string(),
        "keep_days": settings.backup_keep_days,
        "keep_weeks": settings.backup_keep_weeks,
        "keep_months": settings.backup_keep_months,
        "log_interval_seconds": settings.backup_log_interval,
        "has_store": status.is_some(),
        "last_ms": status.map(|status| status.last_ms),
        "next_ms": status.map(|status| status.next_ms),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_complete_only_while_the_store_has_it() {
        let backup = |id: &str, ended_ms| Backup { id: id.into(), ended_ms, ..Default::default() };
        let recorded = vec![backup("2-2", 2), backup("3-3", 3), backup("4-4", 0)];
        let recorded = BackupsReply { backups: recorded, ..Default::default() };
        let ids = ["1-1", "3-3", "4-4"].map(String::from).into();
        let stored = ListBackupsReply { ids, others: vec![backup("1-1", 1)] };
        let states = |stored| -> Vec<Value> {
            backups(&recorded, stored).iter().map(|backup| backup["state"].clone()).collect()
        };
        assert_eq!(states(Ok(&stored)), ["running", "complete", "deleted", "complete"]);
        assert_eq!(states(Err("no answer")), ["running", "unverified", "unverified"]);
    }
}
