//! Node processes on the loopback. All of it is one program, because each further one would have to be linked.

mod checkpoints;
mod cluster;
mod common;
mod faults;
mod full_disks;
mod instances;
mod layers;
mod leases;
mod links;
mod memory;
mod replicas;
mod tracking;

/// Not a test: the life of a node that a test has started.
#[test]
fn node_process() {
    common::maybe_run_node();
}
