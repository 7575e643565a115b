//! Makes `docs/commands.md` of the table of commands, and fails while the page is stale.
//! `HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-proto --test commands_page` writes it.

use holdfast_proto::command::{self, CommandSpec, Edition};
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
         what becomes of them. The setting `compatibility` says which of them exist for clients\n\
         ([configuration.md](configuration.md)). Generated from the table of commands (`proto/commands`):\n\
         `HOLDFAST_WRITE_DOCS=1 cargo test -p holdfast-proto --test commands_page`. Reasons for the\n\
         differences are in [differences.md](differences.md).\n\n",
    );
    write_counts(&mut text, &groups);
    for (group, commands) in &groups {
        let head = "| command | exists for | supported | |\n| --- | --- | --- | --- |";
        let _ = writeln!(text, "\n## {group}\n\n{head}");
        for spec in commands {
            let name = spec.name.to_ascii_uppercase().replace('|', " ");
            let (_, status, note) = status(spec);
            let _ = writeln!(text, "| {name} | {} | {status} | {note} |", editions(spec));
        }
    }
    text
}

/// How many commands work, by group: for each edition, and those of all that differ or are refused.
fn write_counts(text: &mut String, groups: &BTreeMap<&str, Vec<&CommandSpec>>) {
    let editions = Edition::NAMES.join(" | ");
    let _ = writeln!(text, "| group | {editions} | with a difference | refused |");
    text.push_str("| --- | ---: | ---: | ---: | ---: | ---: | ---: |\n");
    let mut sum = [0; 6];
    for (group, commands) in groups {
        let mut row = [0; 6];
        for spec in commands {
            let (column, ..) = status(spec);
            for edition in Edition::ALL.into_iter().filter(|edition| spec.editions.has(*edition)) {
                row[edition as usize] += usize::from(column != 3);
            }
            row[2 + column] += usize::from(column > 1);
        }
        sum.iter_mut().zip(row).for_each(|(sum, count)| *sum += count);
        let _ = writeln!(text, "| {group} | {} |", row.map(|n| n.to_string()).join(" | "));
    }
    let _ = writeln!(text, "| **all** | {} |", sum.map(|n| n.to_string()).join(" | "));
}

fn editions(spec: &CommandSpec) -> String {
    let has: Vec<_> = Edition::ALL.into_iter().filter(|e| spec.editions.has(*e)).collect();
    if has.len() == Edition::ALL.len() {
        return "all".to_owned();
    }
    has.into_iter().map(Edition::name).collect::<Vec<_>>().join(", ")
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
