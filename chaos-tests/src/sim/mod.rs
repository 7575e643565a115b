//! Deterministic simulation: a whole cluster in one thread, on virtual time, driven by one seed.
//!
//! The parts are the real ones: `holdfast_node::sim` runs a node's consensus loop, executors, link
//! reader and answers; the replicas with their raft logs and leases, the engine and its checkpoints
//! are in it; `holdfast_proxy::core` is a proxy worker; `holdfast_sentinel::control` is what sentinels
//! decide. Simulated are what surrounds them: network, disks, clocks, threads, processes. See
//! docs/testing.md.
//!
//! In reading order: [`plan`] says what a seed stands for, `world` is the event loop, `faults` and
//! `scenes` are what goes wrong, `nodes`, `links`, `sentinels`, `orders` and `clients` put the processes
//! into it, `messages` has subscribers, `moves` nodes and copies that come and go, `machine` has disks and clocks, [`oracle`] checks after every step, `search` runs many seeds
//! and shortens failures, [`cli`] is the subcommand.

mod archive;
pub mod cli;
mod clients;
mod clones;
mod deposed;
mod faults;
mod instances;
mod links;
mod machine;
mod medley;
mod messages;
mod moves;
mod nodes;
mod operator;
pub mod oracle;
mod orders;
pub mod plan;
mod read_order;
mod regroup;
mod resharding;
mod rules;
mod scenes;
pub mod search;
mod sentinels;
#[cfg(test)]
mod tests;
mod transactions;
mod uptime;
mod world;

pub use plan::Plan;
pub use world::{Report, Totals};

/// Id and secret of the simulated cluster.
const CLUSTER: [u8; 16] = *b"simulated-cluste";
const SECRET: [u8; 32] = *b"simulated-secret-simulated-secre";

/// Runs a plan to its end. `verbose` prints the trace. Panics of the code under test go through.
pub fn run(plan: &Plan, verbose: bool) -> Report {
    let mut world = world::World::new(plan.clone(), verbose);
    world.run()
}
