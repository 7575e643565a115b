//! SENTINEL, for applications that are set up to ask Redis Sentinel where to connect. The proxy that is asked is
//! the primary of every service. Each other proxy answers these questions and serves reads too, so it is both
//! one of the other sentinels and a replica.

use super::cluster::{announced_port, cluster_node_id, speaks_tls};
use super::connection::help;
use crate::core::WorkerCore;
use crate::core::base::Base;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::text;
use std::collections::BTreeMap;

/// The command is not part of a server's table.
pub(crate) fn sentinel(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    if request.len() < 2 {
        return encode::error(out, "ERR wrong number of arguments for 'sentinel' command");
    }
    let name = request.arg(1).to_ascii_lowercase();
    let Some((name, arity)) = SUBCOMMANDS.iter().find(|(known, _)| known.as_bytes() == name) else {
        let name = text::quoted(request.arg(1));
        return encode::error(out, &format!("ERR unknown subcommand '{name}'. Try SENTINEL HELP."));
    };
    if request.len() != *arity {
        let text = format!("ERR wrong number of arguments for 'sentinel|{name}' command");
        return encode::error(out, &text);
    }
    let view = View::of(&core.base, index);
    match *name {
        "get-master-addr-by-name" => {
            encode::array(out, 2);
            encode::bulk(out, view.own.host.as_bytes());
            encode::bulk(out, view.own.port.as_bytes());
        }
        "masters" => {
            encode::array(out, core.base.settings.sentinel_names.len());
            for service in &core.base.settings.sentinel_names {
                view.master(service.as_bytes(), out);
            }
        }
        "master" => view.master(request.arg(2), out),
        "replicas" | "slaves" => {
            encode::array(out, view.replicas().len());
            view.replicas().iter().for_each(|proxy| view.replica(proxy, out));
        }
        "sentinels" => {
            encode::array(out, view.others.len());
            view.others.iter().for_each(|proxy| view.sentinel(proxy, out));
        }
        "myid" => encode::bulk(out, view.own.id.as_bytes()),
        "ckquorum" => {
            let usable = 1 + view.others.len();
            let reached = "Quorum and failover authorization can be reached";
            encode::simple(out, &format!("OK {usable} usable Sentinels. {reached}"));
        }
        "is-master-down-by-addr" => {
            encode::array(out, 3);
            encode::integer(out, 0);
            encode::bulk(out, b"*");
            encode::integer(out, 0);
        }
        "flushconfig" => encode::ok(out),
        "reset" => encode::integer(out, 0),
        "failover" => encode::error(
            out,
            "ERR use `holdfast failover`: shards fail over one by one, unseen by clients",
        ),
        _ => help(out, HELP),
    }
}

/// A proxy, as a client reaches it.
struct Endpoint {
    id: String,
    host: String,
    port: String,
}

/// The proxies that one client can use.
struct View {
    own: Endpoint,
    others: Vec<Endpoint>,
    resp3: bool,
}

impl View {
    fn of(base: &Base, index: ClientIndex) -> Self {
        let cluster = cluster_node_id(base);
        let endpoint = |proxy: u64, host: &str, port: &str| Endpoint {
            id: format!("{}{:08x}", &cluster[..32], proxy as u32),
            host: host.to_owned(),
            port: port.to_owned(),
        };
        // Only one port of each is known. Behind a load balancer all have the same address.
        let others: BTreeMap<_, _> = (base.topology.proxies.iter())
            .filter(|proxy| {
                proxy.id != base.config.proxy_id && proxy.tls == speaks_tls(base, index)
            })
            .filter_map(|proxy| Some((proxy.client_addr.rsplit_once(':')?, proxy.id)))
            .collect();
        let port = announced_port(base, index).to_string();
        Self {
            own: endpoint(base.config.proxy_id, &base.config.announce_host, &port),
            others: others.into_iter().map(|((host, port), id)| endpoint(id, host, port)).collect(),
            resp3: base.clients.get(index).is_some_and(|client| client.resp3),
        }
    }

    /// Never none: some libraries that are told to read from replicas do not fall back to the primary.
    fn replicas(&self) -> &[Endpoint] {
        if self.others.is_empty() { std::slice::from_ref(&self.own) } else { &self.others }
    }

    fn master(&self, service: &[u8], out: &mut BytesMut) {
        let fields = [
            ("flags", "master"),
            ("role-reported", "master"),
            ("config-epoch", "0"),
            ("num-slaves", &self.replicas().len().to_string()),
            ("num-other-sentinels", &self.others.len().to_string()),
            ("quorum", "1"),
        ];
        self.describe(service, &self.own, &fields, out);
    }

    fn replica(&self, proxy: &Endpoint, out: &mut BytesMut) {
        let fields = [
            ("flags", "slave"),
            ("role-reported", "slave"),
            ("master-link-down-time", "0"),
            ("master-link-status", "ok"),
            ("master-host", &self.own.host),
            ("master-port", &self.own.port),
            ("slave-priority", "100"),
            ("slave-repl-offset", "0"),
            ("replica-announced", "1"),
        ];
        self.describe(format!("{}:{}", proxy.host, proxy.port).as_bytes(), proxy, &fields, out);
    }

    fn sentinel(&self, proxy: &Endpoint, out: &mut BytesMut) {
        let fields = [("flags", "sentinel"), ("voted-leader", "?"), ("voted-leader-epoch", "0")];
        self.describe(proxy.id.as_bytes(), proxy, &fields, out);
    }

    fn describe(&self, name: &[u8], proxy: &Endpoint, own: &[(&str, &str)], out: &mut BytesMut) {
        let common = [
            ("ip", proxy.host.as_str()),
            ("port", &proxy.port),
            ("runid", &proxy.id),
            ("link-pending-commands", "0"),
            ("link-refcount", "1"),
            ("last-ping-sent", "0"),
            ("last-ok-ping-reply", "0"),
        ];
        encode::map(out, 1 + common.len() + own.len(), self.resp3);
        encode::bulk(out, b"name");
        encode::bulk(out, name);
        for (key, value) in common.iter().chain(own) {
            encode::bulk(out, key.as_bytes());
            encode::bulk(out, value.as_bytes());
        }
    }
}

/// With the number of words of each.
const SUBCOMMANDS: &[(&str, usize)] = &[
    ("ckquorum", 3),
    ("failover", 3),
    ("flushconfig", 2),
    ("get-master-addr-by-name", 3),
    ("help", 2),
    ("is-master-down-by-addr", 6),
    ("master", 3),
    ("masters", 2),
    ("myid", 2),
    ("replicas", 3),
    ("reset", 3),
    ("sentinels", 3),
    ("slaves", 3),
];

const HELP: &[&str] = &[
    "SENTINEL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "CKQUORUM <master-name>",
    "    Return how many proxies answer as sentinels.",
    "GET-MASTER-ADDR-BY-NAME <master-name>",
    "    Return the address of this proxy, for any name.",
    "MASTER <master-name>",
    "    Describe this proxy as the master of that name.",
    "MASTERS",
    "    The same for each name in the setting sentinel-names.",
    "MYID",
    "    Return the ID of this proxy.",
    "REPLICAS <master-name>",
    "    List the other proxies, or this one if there is no other.",
    "SENTINELS <master-name>",
    "    List the other proxies.",
    "HELP",
    "    Print this help.",
];
