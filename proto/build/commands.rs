//! Turns the table of commands (`commands/*.toml`) into Rust constants.
//!
//! What follows from other fields is worked out here, as Redis's `populateCommandLegacyRangeSpec`
//! and `setImplicitACLCategories` do, so that an entry says everything once.

use serde::Deserialize;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// One command or subcommand, as an entry says it. CONTRIBUTING.md explains the fields.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct Entry {
    /// Of a subcommand: its container's.
    number: Option<u16>,
    #[serde(default = "first_level")]
    level: u16,
    arity: i32,
    #[serde(default)]
    flags: String,
    #[serde(default)]
    categories: String,
    #[serde(default)]
    keys: Vec<Keys>,
    #[serde(default)]
    tips: String,
    plan: Option<String>,
    #[serde(default)]
    logged: bool,
    differs: Option<String>,
    refused: Option<String>,
    /// Redis's version that brought it; absent if only Valkey has it.
    since: Option<String>,
    /// Valkey's version, if it came after the two parted.
    valkey: Option<String>,
    summary: String,
    complexity: Option<String>,
    deprecated: Option<String>,
    replaced_by: Option<String>,
    #[serde(default)]
    internal: bool,
    #[serde(default)]
    history: Vec<(String, String)>,
    #[serde(default)]
    arguments: String,
    /// For a test of the engine.
    #[serde(default, rename = "examples")]
    _examples: String,
}

/// Where some of the keys are.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Keys {
    does: String,
    at: Option<u32>,
    after: Option<String>,
    from: Option<i32>,
    #[serde(default)]
    last: i32,
    #[serde(default = "one")]
    step: u32,
    #[serde(default)]
    limit: u32,
    #[serde(default)]
    counted: bool,
    notes: Option<String>,
}

/// How many commands there are at the lowest behaviour level (`LEVEL_MIN` of `src/level.rs`).
const COMMANDS_OF_FIRST_LEVEL: u16 = 266;

fn first_level() -> u16 {
    33
}

fn one() -> u32 {
    1
}

type Error = Box<dyn std::error::Error>;
type Group = BTreeMap<String, Entry>;

/// The Rust source of the table: `COMMANDS`, sorted by number.
pub(crate) fn compile(folder: &Path) -> Result<String, Error> {
    let mut numbered = BTreeMap::new();
    for file in std::fs::read_dir(folder)? {
        let path = file?.path();
        let wrong = |error: Error| format!("{}: {error}", path.display());
        let group = path.file_stem().and_then(|stem| stem.to_str()).unwrap_or_default();
        let entries: Group = toml::from_str(&std::fs::read_to_string(&path)?)
            .map_err(|error| wrong(error.into()))?;
        for (name, entry) in entries.iter().filter(|(name, _)| !name.contains('|')) {
            let source = command(group, name, entry, &entries)
                .map_err(|error| wrong(format!("[{name}]: {error}").into()))?;
            let number = entry.number.unwrap_or(u16::MAX);
            if (COMMANDS_OF_FIRST_LEVEL..u16::MAX).contains(&number) && entry.level == first_level()
            {
                return Err(wrong(format!("[{name}] is new, so it needs a level").into()).into());
            }
            if let Some((other, _)) = numbered.insert(number, (name.clone(), source)) {
                return Err(wrong(format!("{name} and {other} have the same number").into()).into());
            }
        }
        let orphan = entries.keys().find(|name| {
            name.split_once('|').is_some_and(|(parent, _)| !entries.contains_key(parent))
        });
        if let Some(name) = orphan {
            return Err(wrong(format!("[{name}] has no container").into()).into());
        }
    }
    let free = (0u16..).zip(numbered.keys()).find(|(expected, number)| expected != *number);
    if let Some((free, number)) = free {
        let name = &numbered[number].0;
        return Err(format!("{name} has no number, or one too high: {free} is free").into());
    }
    let mut out = format!("pub(super) static COMMANDS: [CommandSpec; {}] = [\n", numbered.len());
    numbered.values().for_each(|(_, source)| out.push_str(source));
    out.push_str("];\n");
    Ok(out)
}

/// A `CommandSpec` with its subcommands.
fn command(group: &str, name: &str, entry: &Entry, all: &Group) -> Result<String, Error> {
    let mut subcommands = String::new();
    let inside = format!("{name}|");
    for (sub_name, sub) in all.iter().filter(|(other, _)| other.starts_with(&inside)) {
        if sub.level != first_level() {
            return Err(format!("subcommand {sub_name}: its handler must look at the level").into());
        }
        let mut sub = sub.clone();
        sub.number = entry.number;
        sub.plan = sub.plan.or_else(|| entry.plan.clone());
        sub.refused = sub.refused.or_else(|| entry.refused.clone());
        sub.differs = sub.differs.or_else(|| entry.differs.clone());
        subcommands += &command(group, sub_name, &sub, all)
            .map_err(|error| format!("subcommand {sub_name}: {error}"))?;
    }
    let place = old_place(&entry.keys);
    let movable = if place.movable { " movablekeys" } else { "" };
    let mut out = format!(
        "CommandSpec {{ name: {name:?}, index: {}, level: {}, arity: {}, group: Group::{}, flags: {}, \
         categories: {}, first_key: {}, last_key: {}, step: {}, plan: Plan::{}, logged: {}, ",
        entry.number.unwrap_or(u16::MAX),
        entry.level,
        entry.arity,
        camel(group),
        bits("CommandFlags", "flag", &format!("{}{movable}", entry.flags)),
        bits("AclCategories", "cat", &categories(entry)),
        place.first,
        place.last,
        place.step,
        camel(entry.plan.as_deref().unwrap_or("shard")),
        entry.logged || entry.flags.split(' ').any(|flag| flag == "write"),
    );
    let key_specs = entry.keys.iter().map(key_spec).collect::<Result<String, _>>()?;
    let tips: Vec<&str> = entry.tips.split_ascii_whitespace().collect();
    write!(
        out,
        "key_specs: &[{key_specs}], tips: &{tips:?}, differs: {:?}, refused: {:?}, ",
        entry.differs, entry.refused
    )?;
    writeln!(out, "docs: {}, subcommands: &[{subcommands}] }},", docs(entry)?)?;
    Ok(out)
}

fn docs(entry: &Entry) -> Result<String, Error> {
    let since = entry.since.as_ref().or(entry.valkey.as_ref()).ok_or("since when?")?;
    let mut flags = Vec::new();
    flags.extend(entry.deprecated.is_some().then_some("deprecated"));
    flags.extend(entry.internal.then_some("syscmd"));
    let lines: Vec<&str> = entry.arguments.lines().collect();
    let mut rest = lines.as_slice();
    let arguments = arguments(&mut rest, 0)?;
    if let Some(line) = rest.first() {
        return Err(format!("argument with too many blanks in front: {line:?}").into());
    }
    Ok(format!(
        "Docs {{ summary: {:?}, since: {since:?}, valkey_since: {:?}, complexity: {:?}, deprecated_since: {:?}, \
         replaced_by: {:?}, flags: &{flags:?}, history: &{:?}, arguments: &[{arguments}] }}",
        entry.summary,
        entry.valkey,
        entry.complexity,
        entry.deprecated,
        entry.replaced_by,
        entry.history,
    ))
}

/// Takes the lines with `depth` times two blanks in front, and those inside them.
fn arguments(lines: &mut &[&str], depth: usize) -> Result<String, Error> {
    let mut out = String::new();
    while let Some((line, rest)) = lines.split_first() {
        let text = line.trim_start();
        if line.len() - text.len() != 2 * depth {
            break;
        }
        *lines = rest;
        let (name, words) = text.split_once(": ").ok_or("an argument is written `name: type`")?;
        let mut words = words.split(", ");
        let kind = camel(words.next().unwrap_or_default());
        write!(out, "Argument {{ name: {name:?}, kind: ArgumentKind::{kind}, ")?;
        let (mut since, mut valkey) = (None, None);
        for word in words {
            match word.split_once(' ').unwrap_or((word, "")) {
                ("spec", index) => write!(out, "key_spec_index: Some({index}), ")?,
                ("token", "\"\"") => write!(out, "token: Some(\"\"), ")?,
                ("token", token) => write!(out, "token: Some({token:?}), ")?,
                ("since", version) => since = Some(version),
                ("valkey", version) => valkey = Some(version),
                ("deprecated", version) => write!(out, "deprecated_since: Some({version:?}), ")?,
                ("optional", "") => out.push_str("optional: true, "),
                ("multiple", "") => out.push_str("multiple: true, "),
                ("multiple-token", "") => out.push_str("multiple_token: true, "),
                _ => return Err(format!("argument {name}: what is {word:?}?").into()),
            }
        }
        if since.is_some() || valkey.is_some() {
            write!(out, "since: {since:?}, valkey_since: {valkey:?}, ")?;
            write!(out, "editions: {}, ", editions(since, valkey)?)?;
        }
        write!(out, "arguments: &[{}], ..ARGUMENT }}, ", arguments(lines, depth + 1)?)?;
    }
    Ok(out)
}

fn key_spec(keys: &Keys) -> Result<String, Error> {
    let begin = match (keys.at, &keys.after, keys.from) {
        (Some(index), None, None) => format!("Index({index})"),
        (None, Some(word), Some(from)) => format!("Keyword({word:?}, {from})"),
        (None, None, None) => "Unknown".to_owned(),
        _ => return Err("keys are `at` an index, or `after` a word looked for `from` one".into()),
    };
    let find = match keys {
        _ if begin == "Unknown" => "Unknown".to_owned(),
        Keys { counted: true, step, .. } => {
            format!("KeyNum {{ index: 0, first: 1, step: {step} }}")
        }
        Keys { last, step, limit, .. } => {
            format!("Range {{ last: {last}, step: {step}, limit: {limit} }}")
        }
    };
    let flags = bits("KeyFlags", "key", &keys.does);
    Ok(format!(
        "KeySpec {{ flags: {flags}, begin: Begin::{begin}, find: Find::{find}, notes: {:?} }}, ",
        keys.notes
    ))
}

/// Which editions (`src/command/edition.rs`) have what came with these versions. What Redis 7.2 has, all
/// have.
fn editions(since: Option<&str>, valkey: Option<&str>) -> Result<String, Error> {
    let mut editions = Vec::new();
    if let Some(version) = since {
        let (major, rest) = version.split_once('.').ok_or("a version is written `8.0.0`")?;
        let version = (major.parse::<u32>()?, rest.split('.').next().unwrap_or("").parse::<u32>()?);
        let first = [(7, 2), (7, 4), (u32::MAX, 0)].partition_point(|&newest| newest < version);
        editions.extend(["Redis72", "Redis74", "Redis8"].iter().skip(first));
        editions.extend((first == 0).then_some(&"Valkey"));
    }
    if valkey.is_some() && !editions.contains(&&"Valkey") {
        editions.push(&"Valkey");
    }
    let bits: Vec<_> = editions.iter().map(|name| format!("1 << Edition::{name} as u8")).collect();
    Ok(format!("Editions({})", bits.join(" | ")))
}

/// The old way of saying where keys are.
#[derive(Default)]
struct OldPlace {
    first: u32,
    /// Counted from the end if negative.
    last: i32,
    step: u32,
    /// There are keys that it does not tell.
    movable: bool,
}

fn old_place(keys: &[Keys]) -> OldPlace {
    let plain = |keys: &&Keys| keys.at.is_some() && !keys.counted;
    let is_incomplete = |keys: &Keys| keys.does.split(' ').any(|flag| flag == "incomplete");
    let absolute = |keys: &Keys, at: u32| keys.last + if keys.last < 0 { 0 } else { at as i32 };
    if let [only] = keys
        && let Some(at) = only.at.filter(|_| plain(&only))
    {
        let (last, movable) = (absolute(only, at), is_incomplete(only));
        return OldPlace { first: at, last, step: only.step, movable };
    }
    let mut place = OldPlace::default();
    for spec in keys {
        let at = spec.at.filter(|_| plain(&spec)).filter(|&at| {
            let follows = place.last == 0 || place.last == at as i32 - 1;
            spec.step == 1 && follows && !is_incomplete(spec)
        });
        let Some(at) = at else {
            place.movable = true;
            continue;
        };
        place.first = if place.first == 0 { at } else { place.first.min(at) };
        place.step = 1;
        // As unsigned numbers: a range to the end is the longest.
        place.last = (place.last as u32).max(absolute(spec, at) as u32) as i32;
    }
    place
}

/// The categories that an entry names, and those that follow from its flags.
fn categories(entry: &Entry) -> String {
    let has = |flag: &str| entry.flags.split(' ').any(|other| other == flag);
    let named = |category: &str| entry.categories.split(' ').any(|other| other == category);
    let implied = [
        (has("write"), "write"),
        (has("readonly") && !named("scripting"), "read"),
        (has("admin"), "admin dangerous"),
        (has("pubsub"), "pubsub"),
        (has("blocking"), "blocking"),
        (has("fast"), "fast"),
        (!has("fast") && !named("fast"), "slow"),
    ];
    let implied = implied.iter().filter(|(holds, _)| *holds).map(|(_, category)| *category);
    std::iter::once(entry.categories.as_str()).chain(implied).collect::<Vec<_>>().join(" ")
}

/// A set of bits from the names of its constants.
fn bits(set: &str, module: &str, names: &str) -> String {
    let names = names.split_ascii_whitespace().map(|name| format!("{module}::{}", constant(name)));
    let names: Vec<String> = names.collect();
    format!("{set}({})", if names.is_empty() { "0".to_owned() } else { names.join(" | ") })
}

fn constant(name: &str) -> String {
    name.to_ascii_uppercase().replace('-', "_")
}

fn camel(name: &str) -> String {
    let capitalised = |word: &str| word[..1].to_ascii_uppercase() + &word[1..];
    name.split('-').filter(|word| !word.is_empty()).map(capitalised).collect()
}
