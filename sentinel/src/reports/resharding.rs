//! How a resharding goes.

use super::instances;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::instance::DEFAULT_NAME;
use holdfast_proto::v1::{SlotTransfer, StatusReply};
use serde_json::{Value, json};
use std::fmt;

/// Of the one under way.
pub struct Progress {
    /// The name of the instance whose it is.
    instance: String,
    purpose: String,
    /// Moved, and in all.
    slots: (u32, u32),
    bytes: (u64, u64),
    bytes_per_second: u64,
    /// `None`: not known.
    seconds_left: Option<u64>,
    pub(super) paused: bool,
    /// That are left, in order.
    transfers: Vec<SlotTransfer>,
    trouble: String,
    /// The co-location rules that it leads to. Then no slots move, but their keys are looked through.
    rules: Option<String>,
}

impl Progress {
    /// `None`: there is none.
    pub fn of(status: &StatusReply) -> Option<Self> {
        let topology = status.topology.as_ref()?;
        let job = topology.resharding.as_ref()?;
        let instance = topology.instance(InstanceId(job.instance));
        let seen = status.resharding.clone().unwrap_or_default();
        let slots_left: u32 = job.transfers.iter().map(SlotTransfer::slot_count).sum();
        let bytes_left: u64 = job.transfers.iter().map(|transfer| transfer.bytes).sum();
        Some(Self {
            instance: instance.map_or(DEFAULT_NAME, |it| &it.name).to_owned(),
            purpose: job.purpose.clone(),
            slots: (job.slots.saturating_sub(slots_left), job.slots),
            bytes: (job.bytes.saturating_sub(bytes_left), job.bytes),
            bytes_per_second: seen.bytes_per_second,
            seconds_left: bytes_left
                .checked_div(seen.bytes_per_second)
                .filter(|_| !job.paused && job.rules.is_none()),
            paused: job.paused,
            transfers: job.transfers.clone(),
            trouble: seen.trouble,
            rules: job.rules.clone(),
        })
    }

    /// For programs.
    pub fn to_json(&self) -> Value {
        let transfer = |t: &SlotTransfer| json!({ "first": t.first, "last": t.last, "from": t.from, "to": t.to });
        json!({
            "purpose": self.purpose,
            "slots_moved": self.slots.0,
            "slots": self.slots.1,
            "bytes_moved": self.bytes.0,
            "bytes": self.bytes.1,
            "bytes_per_second": self.bytes_per_second,
            "seconds_left": self.seconds_left,
            "transfers": self.transfers.iter().map(transfer).collect::<Vec<_>>(),
            "rules": self.rules,
            "paused": self.paused,
            "trouble": self.trouble,
        })
    }
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { instance, purpose, slots, bytes, .. } = self;
        if instance != DEFAULT_NAME {
            write!(f, "instance {instance}, ")?;
        }
        let (moved, all) = (bytes.0 >> 20, bytes.1 >> 20);
        match self.rules {
            Some(_) => write!(f, "{purpose}: {} %", slots.0 * 100 / slots.1.max(1))?,
            None => write!(f, "{purpose}: {} of {} slots, {moved} of {all} MiB", slots.0, slots.1)?,
        }
        if let Some(seconds) = self.seconds_left {
            write!(
                f,
                ", {:.1} MiB/s, {seconds} s left",
                self.bytes_per_second as f64 / 1_048_576.0
            )?;
        }
        match self.trouble.as_str() {
            _ if self.paused => {
                write!(f, "; paused: `{} shard resume` goes on", instances::command(instance))
            }
            "" => Ok(()),
            trouble => write!(f, "; held up: {trouble}"),
        }
    }
}
