//! The `--persistence` option of `up` and `init`.

use clap::builder::{PossibleValue, PossibleValuesParser};
use holdfast_proto::v1::PersistenceMode;
use holdfast_sentinel::metadata::replicas::mode_name;
use holdfast_sentinel::schedule::persistence::risk;

const MODES: [PersistenceMode; 4] = [
    PersistenceMode::AofAlways,
    PersistenceMode::AofEverysec,
    PersistenceMode::Rdb,
    PersistenceMode::None,
];

/// The modes, each with its risk for `--help`. The empty string is a variable that was not set.
pub(crate) fn parser() -> PossibleValuesParser {
    let value = |mode| {
        PossibleValue::new(mode_name(mode))
            .help(risk(mode).unwrap_or("no acknowledged write is lost"))
    };
    MODES
        .into_iter()
        .map(value)
        .chain([PossibleValue::new("").hide(true)])
        .collect::<Vec<_>>()
        .into()
}

/// The mode of a new cluster.
pub(crate) fn or_default(chosen: Option<&str>) -> String {
    chosen
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| mode_name(PersistenceMode::AofAlways))
        .to_owned()
}

/// The mode's name, and what it risks.
pub(crate) fn describe(mode: PersistenceMode) -> String {
    let name = mode_name(mode);
    risk(mode).map_or_else(|| name.to_owned(), |risk| format!("{name}: {risk}"))
}

/// For a mode that can lose acknowledged writes.
pub(crate) fn warning(name: &str) -> Option<String> {
    let mode = MODES.into_iter().find(|mode| mode_name(*mode) == name)?;
    risk(mode).map(|risk| format!("with persistence {name}, {risk}"))
}
