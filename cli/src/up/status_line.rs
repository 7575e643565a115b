//! The live status below `up`'s output.

use super::supervisor::{Death, Process};
use crate::cluster::ClusterAccess;
use crate::output::show;
use holdfast_proto::ids::InstanceId;
use holdfast_proto::v1::NodeHealth;
use holdfast_sentinel::reports::names::name;
use std::io::IsTerminal;

/// One line that is redrawn in place on a terminal, and events above it.
pub(crate) struct StatusLine {
    redraw: bool,
    last_event: u64,
    first_update: bool,
}

impl StatusLine {
    pub(crate) fn new(wanted: bool) -> Self {
        let redraw = wanted && std::io::stderr().is_terminal();
        Self { redraw, last_event: 0, first_update: true }
    }

    pub(crate) fn say(&self, text: &str) {
        if self.redraw {
            show(format_args!("\r\x1b[2K"));
        }
        show(format_args!("holdfast: {text}\n"));
    }

    pub(crate) fn death(&self, death: &Death) {
        self.say(&format!("{} ended ({}), starting it again", death.name, death.status));
        if let Some(words) = death.last_words.as_ref().filter(|words| !words.is_empty()) {
            show(format_args!("{words}\n"));
        }
    }

    /// Prints new events of the cluster and redraws the line.
    pub(crate) async fn update(&mut self, access: &ClusterAccess, processes: &[Process]) {
        // Asking a sentinel each second costs next to nothing; with none alive there is no news.
        let Ok(events) = access.events_after(self.last_event).await else { return };
        for event in events {
            self.last_event = self.last_event.max(event.id);
            if !self.first_update {
                self.say(&format!("{}: {}", event.kind, event.text));
            }
        }
        self.first_update = false;
        if !self.redraw {
            return;
        }
        let Ok(status) = access.status().await else { return };
        let Some(topology) = status.topology else { return };
        let up = status.nodes.iter().filter(|node| node.health() == NodeHealth::Up).count();
        let (own, others): (Vec<_>, Vec<_>) =
            topology.shards.iter().partition(|shard| shard.instance() == InstanceId::DEFAULT);
        let mut primaries: Vec<String> = own
            .iter()
            .map(|shard| match shard.primary_node {
                0 => format!("shard {}: no primary", shard.id),
                node => {
                    format!("shard {}: {} (term {})", shard.id, name(&topology, node), shard.term)
                }
            })
            .collect();
        if !others.is_empty() {
            let led = others.iter().filter(|shard| shard.primary_node != 0).count();
            primaries.push(format!("other instances: {led}/{} primaries", others.len()));
        }
        let restarts: u32 = processes.iter().map(|process| process.restarts).sum();
        show(format_args!(
            "\r\x1b[2Knodes {up}/{} up · {} · {restarts} restarts ",
            topology.nodes.len(),
            primaries.join(" · "),
        ));
    }
}
