//! CONFIG. Parameters of the cluster live in the sentinels' metadata: a change holds for every
//! proxy and node. The others are shown as what they are here.

use super::connection::{help, unknown_subcommand};
use crate::core::WorkerCore;
use crate::core::base::Base;
use crate::core::commands::Users;
use crate::core::commands::proposals::Change;
use crate::core::index::ClientIndex;
use bytes::BytesMut;
use holdfast_proto::parameters::{self, Parameter, Scope};
use holdfast_proto::resp::{RawRequest, encode};
use holdfast_proto::v1::PersistenceMode;
use holdfast_proto::{acl, glob, text};
use std::collections::BTreeMap;

pub(super) fn config(
    core: &mut WorkerCore,
    index: ClientIndex,
    request: &RawRequest,
    out: &mut BytesMut,
) {
    match request.arg(1).to_ascii_lowercase().as_slice() {
        b"get" => get(&mut core.base, index, request, out),
        b"set" => match changes(core, request) {
            Ok(changes) if changes.is_empty() => encode::ok(out),
            Ok(changes) => {
                core.proposals.propose(
                    &mut core.base,
                    index,
                    request,
                    Change::Settings(changes),
                    encode::OK.to_vec(),
                    out,
                );
            }
            Err(text) => encode::error(out, &text),
        },
        b"resetstat" => {
            core.base.stats.reset();
            core.base.upstream.counters = Default::default();
            encode::ok(out);
        }
        // What CONFIG SET changes is in the metadata, on the sentinels' disks, already.
        b"rewrite" => encode::ok(out),
        b"help" => help(out, HELP),
        _ => unknown_subcommand("config", request, out),
    }
}

fn get(base: &mut Base, index: ClientIndex, request: &RawRequest, out: &mut BytesMut) {
    /// Each is tried on every name.
    const PATTERNS_MAX: usize = 1024;
    if request.len() - 2 > PATTERNS_MAX {
        return encode::error(out, &format!("ERR at most {PATTERNS_MAX} patterns"));
    }
    let search = glob::Search::of_names();
    let resp3 = base.clients.get(index).is_some_and(|client| client.resp3);
    let patterns: Vec<Vec<u8>> = request.iter().skip(2).map(<[u8]>::to_ascii_lowercase).collect();
    let mut found: Vec<(&str, String)> = Vec::new();
    for parameter in parameters::all() {
        for name in [parameter.name, parameter.alias] {
            if !name.is_empty() && patterns.iter().any(|p| search.matches(p, name.as_bytes())) {
                found.push((name, value_of(base, parameter)));
            }
        }
    }
    base.allowance.add_local_work(2000 * patterns.len() + search.extra_steps());
    if search.is_given_up() {
        return encode::error(out, glob::TOO_SLOW);
    }
    encode::map(out, found.len(), resp3);
    for (name, value) in found {
        encode::bulk(out, name.as_bytes());
        encode::bulk(out, &text::bytes(&value));
    }
}

/// CONFIG SET name value [name value …]: what differs from the present values, or the error.
fn changes(core: &WorkerCore, request: &RawRequest) -> Result<BTreeMap<String, String>, String> {
    if !request.len().is_multiple_of(2) {
        return Err("ERR wrong number of arguments for 'config|set' command".to_owned());
    }
    let mut given: Vec<(&'static Parameter, String, String)> = Vec::new();
    for at in (2..request.len()).step_by(2) {
        let name = text::of(request.arg(at)).into_owned();
        let value = text::of(request.arg(at + 1)).into_owned();
        let Some(parameter) = parameters::lookup(&name) else {
            return Err(format!(
                "ERR Unknown option or number of arguments for CONFIG SET - '{name}'"
            ));
        };
        if given.iter().any(|(known, ..)| known.name == parameter.name) {
            return Err(failed(&name, "duplicate parameter"));
        }
        given.push((parameter, name, value));
    }
    let mut changes = BTreeMap::new();
    for (parameter, name, value) in given {
        let current = value_of(&core.base, parameter);
        let value = parameter.kind.check(&value, &current);
        let value = value.map_err(|error| failed(&name, &error.to_string()))?;
        if value == current
            || !needs_storing(&core.base, &core.users, parameter, &value)
                .map_err(|reason| failed(&name, &reason))?
        {
            continue;
        }
        if parameter.name == parameters::REQUIREPASS {
            acl::check_login("password", &value).map_err(|reason| failed(&name, &reason))?;
        }
        changes.insert(parameter.name.to_owned(), value);
    }
    Ok(changes)
}

fn failed(name: &str, reason: &str) -> String {
    format!("ERR CONFIG SET failed (possibly related to argument '{name}') - {reason}")
}

/// Whether a client's new value is to be stored, or asks for no more than the cluster does already. The error says
/// why it is refused. The persistence mode is the operator's: a client neither weakens it, nor is led to believe
/// that it has strengthened it.
fn needs_storing(
    base: &Base,
    users: &Users,
    parameter: &Parameter,
    value: &str,
) -> Result<bool, String> {
    let mode = base.persistence();
    let holdfast = holdfast_proto::instance::command(base.topology.own_name());
    let needs_mode = |wanted: &str| {
        Err(format!(
            "only the operator may change the persistence mode: `{holdfast} plan set --persistence {wanted}`"
        ))
    };
    match (parameter.name, value) {
        ("appendonly", "yes") => needs_mode("aof-always"),
        ("appendonly", _) => needs_mode("rdb"),
        ("appendfsync", "always") if base.has_aof() => needs_mode("aof-always"),
        ("appendfsync", _) => Ok(false),
        ("save", _) if mode == PersistenceMode::None => needs_mode("rdb"),
        ("save", "")
            if mode == PersistenceMode::Rdb && !base.settings.rdb_save_points.is_empty() =>
        {
            needs_mode("none")
        }
        // It only keeps clients out while there is no password.
        ("protected-mode", _) if !users.is_open() => Ok(false),
        _ => match parameter.scope {
            Scope::Cluster | Scope::Hint => Ok(true),
            Scope::Operator => {
                Err(format!("only the operator may change it: `{holdfast} parameters set`"))
            }
            Scope::Fixed => Err("can't set immutable config".to_owned()),
        },
    }
}

/// The present value of a parameter.
fn value_of(base: &Base, parameter: &Parameter) -> String {
    let mode = base.persistence();
    match parameter.name {
        "appendonly" => if base.has_aof() { "yes" } else { "no" }.to_owned(),
        "appendfsync" if mode == PersistenceMode::AofAlways => "always".to_owned(),
        "save" => base.settings.save_points(mode).to_string(),
        "databases" => match base.settings.max_databases {
            0 => base.databases().to_string(),
            limit => limit.min(base.databases()).to_string(),
        },
        "maxclients" => base.clients_max().to_string(),
        "port" => base.config.plain_port.to_string(),
        "tls-port" => base.config.tls_port.to_string(),
        parameters::REQUIREPASS => base.password().to_owned(),
        name => {
            let settings = base.topology.spec.as_ref().map(|spec| &spec.settings);
            let stored = settings.and_then(|settings| settings.get(name)).cloned();
            stored.unwrap_or_else(|| parameter.default.to_owned())
        }
    }
}

const HELP: &[&str] = &[
    "CONFIG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET <pattern>",
    "    Return parameters matching the glob-like <pattern> and their values.",
    "SET <directive> <value>",
    "    Set the configuration <directive> to <value>.",
    "RESETSTAT",
    "    Reset statistics reported by the INFO command.",
    "REWRITE",
    "    Rewrite the configuration file.",
    "HELP",
    "    Prints this help.",
];
