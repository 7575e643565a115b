//! Rules that the compiler does not know: a setting does something and is documented, and a test that is written runs.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use std::fs;
use std::path::Path;

/// All sources below a folder, one after another.
fn sources(folder: &Path) -> String {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let texts = entries.map(|path| match path.extension() {
        None if path.is_dir() => sources(&path),
        Some(kind) if kind == "rs" => fs::read_to_string(path).unwrap(),
        _ => String::new(),
    });
    texts.collect()
}

#[test]
fn every_setting_has_a_reader() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let readers: String = ["engine", "node", "proxy", "sentinel"]
        .iter()
        .map(|name| sources(&root.join(name).join("src")))
        .collect();
    let unread: Vec<String> = holdfast_proto::parameters::settings()
        .map(|parameter| parameter.name.replace('-', "_"))
        // These are read through `ClusterSettings::save_points`.
        .filter(|field| !["save", "rdb_save_points"].contains(&field.as_str()))
        .filter(|field| !readers.contains(&format!("settings.{field}")))
        .collect();
    assert!(unread.is_empty(), "nobody reads {unread:?}");
}

#[test]
fn every_setting_is_documented() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let page = fs::read_to_string(root.join("docs/configuration.md")).unwrap();
    let missing: Vec<&str> = holdfast_proto::parameters::settings()
        .map(|parameter| parameter.name)
        .filter(|name| !page.contains(&format!("`{name}`")))
        .collect();
    assert!(missing.is_empty(), "docs/configuration.md does not name {missing:?}");
}

/// Where `tests/all.rs` is the program, a file beside it that it does not name would never be compiled.
#[test]
fn every_file_of_tests_belongs_to_a_program() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut forgotten = Vec::new();
    for entry in fs::read_dir(root).unwrap() {
        let krate = entry.unwrap().path();
        let Ok(program) = fs::read_to_string(krate.join("tests/all.rs")) else { continue };
        let manifest = fs::read_to_string(krate.join("Cargo.toml")).unwrap();
        for file in fs::read_dir(krate.join("tests")).unwrap() {
            let path = file.unwrap().path();
            let has = |name| path.join(name).exists();
            if path.is_dir() && !has("mod.rs") && !has("main.rs") {
                continue; // Data.
            }
            let name = path.file_stem().unwrap().to_str().unwrap();
            let named = program.contains(&format!("mod {name};"))
                || manifest.contains(&format!("[[test]]\nname = \"{name}\""));
            if !named {
                forgotten.push(path);
            }
        }
    }
    assert!(forgotten.is_empty(), "no program has {forgotten:?}: tests/all.rs should name them");
}
