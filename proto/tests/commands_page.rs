//! Makes `docs/commands.md` of the table of commands, and fails while the page is stale.
//! `HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-proto --test commands_page` writes it.

use holdfast_proto::command::{self, CommandSpec};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

/// What the page says about a command: in which column it counts, and its cells.
fn status(spec: &CommandSpec) -> (usize, &'static str, &'static str) {
    match (spec.refused, spec.differs) {
        (Some(why), _) => (3, "refused", why),
        (None, Some(how)) => (2, "with a difference", how),
        (None, None) => (1, "yes", ""),
    }
}

/// Commands and subcommands; a container stands for itself only if it can be called alone.
fn commands() -> Vec<&'static CommandSpec> {
    let mut all = Vec::new();
    for spec in command::all() {
        let callable_alone = spec.subcommands.is_empty() || spec.arity == -1;
        all.extend(callable_alone.then_some(spec));
        all.extend(spec.subcommands);
    }
    all
}

fn page() -> String {
    let mut groups: BTreeMap<&str, Vec<&CommandSpec>> = BTreeMap::new();
    for spec in commands() {
        groups.entry(spec.group.name()).or_default().push(spec);
    }
    groups.values_mut().for_each(|commands| commands.sort_by_key(|spec| spec.name));
    let mut text = String::from(
        "# Commands\n\n\
         Every command and subcommand of Redis OSS 7.2, those of later servers that there are here, and\n\
         what becomes of them. They are the same whatever version the setting `compatibility` reports.\n\
         Generated from the table of commands (`proto/commands`):\n\
         `HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-proto --test commands_page`. Reasons for the\n\
         differences are in [differences.md](differences.md).\n\n",
    );
    write_counts(&mut text, &groups);
    for (group, commands) in &groups {
        let head = "| command | since | supported | |\n| --- | --- | --- | --- |";
        let _ = writeln!(text, "\n## {group}\n\n{head}");
        for spec in commands {
            let name = spec.name.to_ascii_uppercase().replace('|', " ");
            let (_, status, note) = status(spec);
            let _ = writeln!(text, "| {name} | {} | {status} | {note} |", since(spec));
        }
    }
    text
}

/// How many commands work, by group, how many of those differ, and how many are refused.
fn write_counts(text: &mut String, groups: &BTreeMap<&str, Vec<&CommandSpec>>) {
    text.push_str("| group | supported | with a difference | refused |\n");
    text.push_str("| --- | ---: | ---: | ---: |\n");
    let mut sum = [0; 3];
    for (group, commands) in groups {
        let mut row = [0; 3];
        for spec in commands {
            let (column, ..) = status(spec);
            row[column - 1] += 1;
            row[0] += usize::from(column == 2);
        }
        sum.iter_mut().zip(row).for_each(|(sum, count)| *sum += count);
        let _ = writeln!(text, "| {group} | {} |", row.map(|n| n.to_string()).join(" | "));
    }
    let _ = writeln!(text, "| **all** | {} |", sum.map(|n| n.to_string()).join(" | "));
}

/// The version of Redis that brought it, or of Valkey if only that has it.
fn since(spec: &CommandSpec) -> String {
    match spec.docs.valkey_since {
        Some(valkey) if valkey == spec.docs.since => format!("Valkey {valkey}"),
        _ => spec.docs.since.to_owned(),
    }
}

#[test]
fn the_page_is_what_the_table_says() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/commands.md");
    let page = page();
    if std::env::var_os("HOLDFAST_WRITE_DOCS").is_some() {
        std::fs::write(&path, &page).expect("docs can be written");
    }
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(
        written == page,
        "docs/commands.md is stale: HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-proto --test \
         commands_page"
    );
}
