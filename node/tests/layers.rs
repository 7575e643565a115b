//! The modules of the crate import each other in one direction.

#![allow(clippy::unwrap_used)] // Helpers outside of test functions.

use std::path::Path;

/// Without comments, whose links may point anywhere.
fn code_of(path: &Path) -> String {
    if path.is_dir() {
        return std::fs::read_dir(path).unwrap().map(|it| code_of(&it.unwrap().path())).collect();
    }
    let text = std::fs::read_to_string(path).unwrap();
    text.lines().filter(|line| !line.trim_start().starts_with("//")).collect()
}

#[test]
fn a_module_imports_only_those_before_it_in_the_table_of_contents() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let rows = include_str!("../src/lib.rs").lines().filter(|line| line.starts_with("//! |"));
    let modules: Vec<&str> = rows.filter_map(|row| row.split('`').nth(1)).collect();
    assert!(modules.contains(&"shard"));
    for (at, module) in modules.iter().enumerate() {
        let folder = source.join(module);
        let code = code_of(&if folder.is_dir() { folder } else { folder.with_extension("rs") });
        for path in code.split("crate::").skip(1) {
            let imported = path.split(|it: char| !it.is_ascii_lowercase()).next().unwrap();
            assert!(modules[..=at].contains(&imported), "{module} imports crate::{path:.40}");
        }
    }
}
