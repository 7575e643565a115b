//! CLUSTER: whoever asks where the data is, is told the proxy's own address, for every slot. So
//! cluster-aware clients work against the one address, unmodified.

use super::connection::{help, unknown_subcommand};
use crate::core::WorkerCore;
use crate::core::base::Base;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::command;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::slot::SLOT_COUNT;
use std::fmt::Write;

pub(super) fn cluster(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    let resp3 = core.base.clients.get(index).is_some_and(|client| client.resp3);
    match request.arg(1).to_ascii_lowercase().as_slice() {
        b"slots" => slots(&core.base, index, out),
        b"shards" => shards(&core.base, resp3, out),
        b"nodes" => encode::verbatim(out, b"txt", nodes(&core.base, index).as_bytes(), resp3),
        b"info" => encode::verbatim(out, b"txt", info(&core.base).as_bytes(), resp3),
        b"keyslot" => {
            let slot =
                core.base.settings.colocation_rules.slot_of(core.base.db_of(index), request.arg(2));
            encode::integer(out, i64::from(slot.get()));
        }
        b"myid" | b"myshardid" => encode::bulk(out, cluster_node_id(&core.base).as_bytes()),
        b"links" => encode::array(out, 0),
        b"help" => help(out, CLUSTER_HELP),
        _ if command::lookup(b"cluster")
            .is_some_and(|spec| command::lookup_sub(spec, request.arg(1)).is_some()) =>
        {
            encode::error(out, "ERR slots and nodes are managed by the cluster itself");
        }
        _ => unknown_subcommand("cluster", request, out),
    }
}

fn slots(base: &Base, index: ClientIndex, out: &mut BytesMut) {
    encode::array(out, 1);
    encode::array(out, 3);
    encode::integer(out, 0);
    encode::integer(out, i64::from(SLOT_COUNT) - 1);
    encode::array(out, 4);
    encode::bulk(out, base.config.announce_host.as_bytes());
    encode::integer(out, i64::from(announced_port(base, index)));
    encode::bulk(out, cluster_node_id(base).as_bytes());
    encode::array(out, 0);
}

fn shards(base: &Base, resp3: bool, out: &mut BytesMut) {
    let text = |out: &mut BytesMut, key: &str, value: &str| {
        encode::bulk(out, key.as_bytes());
        encode::bulk(out, value.as_bytes());
    };
    encode::array(out, 1);
    encode::map(out, 2, resp3);
    encode::bulk(out, b"slots");
    encode::array(out, 2);
    encode::integer(out, 0);
    encode::integer(out, i64::from(SLOT_COUNT) - 1);
    encode::bulk(out, b"nodes");
    encode::array(out, 1);
    let (tls, plain) = (base.config.tls_port, base.config.plain_port);
    let ports = usize::from(tls != 0) + usize::from(plain != 0);
    encode::map(out, 6 + ports, resp3);
    text(out, "id", &cluster_node_id(base));
    if plain != 0 {
        encode::bulk(out, b"port");
        encode::integer(out, i64::from(base.config.announce_plain_port));
    }
    if tls != 0 {
        encode::bulk(out, b"tls-port");
        encode::integer(out, i64::from(base.config.announce_port));
    }
    text(out, "ip", &base.config.announce_host);
    text(out, "endpoint", &base.config.announce_host);
    text(out, "role", "master");
    encode::bulk(out, b"replication-offset");
    encode::integer(out, 0);
    text(out, "health", "online");
}

fn nodes(base: &Base, index: ClientIndex) -> String {
    let (host, port) = (&base.config.announce_host, announced_port(base, index));
    format!(
        "{} {host}:{port}@{port} myself,master - 0 0 1 connected 0-{}\n",
        cluster_node_id(base),
        SLOT_COUNT - 1
    )
}

fn info(base: &Base) -> String {
    let shards = base.upstream.map().serving_shards().len();
    let version = base.upstream.map().version;
    let mut text = String::new();
    let state = if shards == 0 { "fail" } else { "ok" };
    // Writing to a String cannot fail.
    let _ = write!(
        text,
        "cluster_enabled:0\r\ncluster_state:{state}\r\ncluster_slots_assigned:{SLOT_COUNT}\r\n\
         cluster_slots_ok:{SLOT_COUNT}\r\ncluster_slots_pfail:0\r\ncluster_slots_fail:0\r\n\
         cluster_known_nodes:1\r\ncluster_size:{shards}\r\ncluster_current_epoch:{version}\r\n\
         cluster_my_epoch:{version}\r\ncluster_stats_messages_sent:0\r\n\
         cluster_stats_messages_received:0\r\n"
    );
    text
}

/// The port where a client finds what it speaks: TLS, or not.
pub(super) fn announced_port(base: &Base, index: ClientIndex) -> u16 {
    let config = &base.config;
    if config.tls_port != 0 && !speaks_tls(base, index) {
        config.announce_plain_port
    } else {
        config.announce_port
    }
}

pub(super) fn speaks_tls(base: &Base, index: ClientIndex) -> bool {
    let port = base.clients.get(index).map_or(0, |client| client.local_addr.port());
    base.config.tls_port != 0 && port != base.config.plain_port
}

/// 40 hexadecimal digits, as a cluster client expects; the same from every proxy, because
/// all of them are one endpoint.
pub(super) fn cluster_node_id(base: &Base) -> String {
    let mut id = String::with_capacity(40);
    let instance = base.topology.instance(base.topology.own_instance());
    for byte in instance.map_or(&base.config.cluster_id[..], |instance| &instance.uuid) {
        let _ = write!(id, "{byte:02x}");
    }
    id.push_str("00000000");
    id
}

const CLUSTER_HELP: &[&str] = &[
    "CLUSTER <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "INFO",
    "    Return information about the cluster.",
    "KEYSLOT <key>",
    "    Return the hash slot for <key>.",
    "MYID",
    "    Return the node id.",
    "NODES",
    "    Return cluster configuration seen by node.",
    "SHARDS",
    "    Return information about slot range mappings and the nodes associated with them.",
    "SLOTS",
    "    Return information about slots range mappings.",
    "HELP",
    "    Prints this help.",
];
