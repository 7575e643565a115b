//! A primary whose virtual machine is paused together with its clock, as under kvm-clock.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use crate::common::{Client, Cluster};
use bytes::Bytes;
use holdfast_proto::v1::PersistenceMode;
use rustix::process::Signal;
use std::net::TcpListener;
use std::time::Duration;

/// What a client reads from a primary that wakes, cut off, after its successor has overwritten the key.
fn read_after_a_pause(lease_reads: &str) -> Bytes {
    let mut cluster = Cluster::prepare(3, 0, 1, PersistenceMode::AofEverysec);
    cluster.change_topology(|topology| {
        let settings = &mut topology.spec.as_mut().unwrap().settings;
        settings.insert("lease-reads".to_owned(), lease_reads.to_owned());
    });
    (1..=3).for_each(|node| cluster.start_node(node));
    let topology = cluster.topology.clone();
    let mut reader = Client::new(&topology, 1, 1);
    reader.write(&[b"SET", b"k", b"old"]);
    let paused = reader.primary();
    cluster.faults(paused, "clock-rate-ppm -1000000");
    assert_eq!(reader.read(&[b"GET", b"k"]), "$3\r\nold\r\n");

    cluster.signal(paused, Signal::STOP);
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    cluster.change_topology(|topology| {
        topology.nodes[paused as usize - 1].peer_addr = silent.local_addr().unwrap().to_string();
    });
    let mut others = topology.clone();
    others.nodes.retain(|node| node.id != paused);
    assert_eq!(Client::new(&others, 2, 1).write(&[b"SET", b"k", b"new"]), "+OK\r\n");
    cluster.signal(paused, Signal::CONT);
    // Then it asks the other nodes.
    reader.patience = Duration::from_secs(3);
    reader.read(&[b"GET", b"k"])
}

/// The assumption that leases rest on, and the proof that the next test's pause is one that breaks it.
#[test]
fn a_lease_outlasts_a_pause_that_stops_the_clock() {
    assert_eq!(read_after_a_pause("yes"), "$3\r\nold\r\n");
}

#[test]
fn reads_by_read_index_are_current_after_a_pause_that_stops_the_clock() {
    assert_eq!(read_after_a_pause("no"), "$3\r\nnew\r\n");
}
