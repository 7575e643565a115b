//! The COMMAND family, which proxies and scripts answer from the table.

use super::{
    self as table, AclCategories, CommandSpec, Edition, KeyError, KeyPositions, describe, flag,
};
use crate::glob;
use crate::resp::encode;

const SYNTAX: &str = "ERR syntax error";

/// Appends the reply to `request`, whose arity has been checked. `search` matches the pattern of `COMMAND LIST`.
pub fn reply(
    request: &[&[u8]],
    edition: Edition,
    resp3: bool,
    search: &glob::Search,
    out: &mut Vec<u8>,
) {
    if request.len() == 1 {
        return info_of_all(resp3, out);
    }
    match request[1].to_ascii_lowercase().as_slice() {
        b"count" => encode::integer(out, table::all().len() as i64),
        b"info" | b"docs" if request.len() - 2 > NAMES_MAX => {
            encode::error(out, "ERR more names than there are commands")
        }
        b"info" if request.len() == 2 => info_of_all(resp3, out),
        b"info" => {
            encode::array(out, request.len() - 2);
            for name in request.iter().skip(2) {
                describe::info(out, find(name), resp3);
            }
        }
        b"docs" => docs(request, edition, resp3, out),
        b"list" => list(request, search, out),
        b"getkeys" => get_keys(request, false, resp3, out),
        b"getkeysandflags" => get_keys(request, true, resp3, out),
        b"help" => {
            encode::array(out, HELP.len());
            HELP.iter().for_each(|line| encode::simple(out, line));
        }
        _ => {
            let parent = table::lookup(b"command").expect("it is in the table");
            encode::error(out, &table::unknown_subcommand_error(parent, request[1]));
        }
    }
}

/// A name may stand for ten kilobytes of the reply.
const NAMES_MAX: usize = 1024;

/// A command or, as `container|subcommand`, a subcommand.
fn find(name: &[u8]) -> Option<&'static CommandSpec> {
    match name.iter().position(|&c| c == b'|') {
        None => table::lookup(name),
        Some(bar) => table::lookup_sub(table::lookup(&name[..bar])?, &name[bar + 1..]),
    }
}

fn info_of_all(resp3: bool, out: &mut Vec<u8>) {
    encode::array(out, table::all().len());
    for spec in table::all() {
        describe::info(out, Some(spec), resp3);
    }
}

fn docs(request: &[&[u8]], edition: Edition, resp3: bool, out: &mut Vec<u8>) {
    let specs: Vec<&'static CommandSpec> = if request.len() == 2 {
        table::all().collect()
    } else {
        request.iter().skip(2).filter_map(|name| find(name)).collect()
    };
    encode::map(out, specs.len(), resp3);
    for spec in specs {
        describe::docs(out, spec, edition, resp3);
    }
}

/// COMMAND LIST [FILTERBY (MODULE name | ACLCAT category | PATTERN pattern)]
fn list(request: &[&[u8]], search: &glob::Search, out: &mut Vec<u8>) {
    let names: Vec<&str> = if request.len() == 2 {
        every_command().map(|spec| spec.name).collect()
    } else if request.len() == 5 && request[2].eq_ignore_ascii_case(b"filterby") {
        let value = request[4];
        match request[3].to_ascii_lowercase().as_slice() {
            b"module" => Vec::new(),
            b"aclcat" => {
                let mut category = b"@".to_vec();
                category.extend_from_slice(value);
                let bit = AclCategories::bit(&category);
                every_command()
                    .filter(|spec| bit.is_some_and(|bit| spec.categories.has(bit)))
                    .map(|spec| spec.name)
                    .collect()
            }
            b"pattern" => {
                let pattern = value.to_ascii_lowercase();
                every_command()
                    .map(|spec| spec.name)
                    .filter(|name| search.matches(&pattern, name.as_bytes()))
                    .collect()
            }
            _ => return encode::error(out, SYNTAX),
        }
    } else {
        return encode::error(out, SYNTAX);
    };
    if search.is_given_up() {
        return encode::error(out, glob::TOO_SLOW);
    }
    encode::array(out, names.len());
    for name in names {
        encode::bulk(out, name.as_bytes());
    }
}

fn every_command() -> impl Iterator<Item = &'static CommandSpec> {
    table::all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands))
}

fn get_keys(request: &[&[u8]], with_flags: bool, resp3: bool, out: &mut Vec<u8>) {
    let args = &request[2..];
    let Some(spec) = args.first().and_then(|name| table::resolve(name, args.get(1).copied()).ok())
    else {
        return encode::error(out, "ERR Invalid command specified");
    };
    if !spec.takes_keys() {
        return encode::error(out, "ERR The command has no key arguments");
    }
    let keys = match table::keys(spec, args) {
        Ok(keys) => keys,
        // `EVAL script x`: it may do without keys, so there are none.
        Err(KeyError::Invalid) if spec.flags.has(flag::NO_MANDATORY_KEYS) => KeyPositions::new(),
        Err(error) => return encode::error(out, &error.to_string()),
    };
    encode::array(out, keys.len());
    for key in keys {
        if with_flags {
            encode::array(out, 2);
        }
        encode::bulk(out, args[key.index as usize]);
        if with_flags {
            encode::set(out, key.flags.names().count(), resp3);
            for name in key.flags.names() {
                encode::simple(out, name);
            }
        }
    }
}

/// The reply to `MEMORY DOCTOR`.
pub const MEMORY_DOCTOR: &[u8] =
    b"Holdfast makes no memory report here. See INFO memory, and `holdfast doctor` for all nodes.\n";
/// The reply to `MEMORY MALLOC-STATS`.
pub const MALLOC_STATS: &[u8] = b"Stats not supported for the current allocator";

const HELP: &[&str] = &[
    "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "(no subcommand)",
    "    Return details about all Redis commands.",
    "COUNT",
    "    Return the total number of commands in this Redis server.",
    "LIST",
    "    Return a list of all commands in this Redis server.",
    "INFO [<command-name> ...]",
    "    Return details about multiple Redis commands.",
    "    If no command names are given, documentation details for all commands are returned.",
    "DOCS [<command-name> ...]",
    "    Return documentation details about multiple Redis commands.",
    "    If no command names are given, documentation details for all commands are returned.",
    "GETKEYS <full-command>",
    "    Return the keys from a full Redis command.",
    "GETKEYSANDFLAGS <full-command>",
    "    Return the keys and the access flags from a full Redis command.",
    "HELP",
    "    Prints this help.",
];
