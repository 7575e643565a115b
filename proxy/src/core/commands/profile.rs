//! Commands and databases that an operator withholds from clients.

use super::local::number;
use holdfast_proto::command::{self, CommandSpec};
use holdfast_proto::resp::RawRequest;

/// What a managed instance refuses (`command-profile managed`).
const MANAGED: &[&str] = &[
    "acl",
    "bgrewriteaof",
    "bgsave",
    "cluster",
    "command",
    "config",
    "debug",
    "failover",
    "lastsave",
    "migrate",
    "monitor",
    "replicaof",
    "role",
    "save",
    "shutdown",
    "slaveof",
];
/// `scripting no`.
const SCRIPTING: &[&str] =
    &["eval", "eval_ro", "evalsha", "evalsha_ro", "fcall", "fcall_ro", "function", "script"];

/// By index in the command table; empty when nothing is refused.
pub(crate) fn refused(managed: bool, scripting: bool) -> Vec<bool> {
    if !managed && scripting {
        return Vec::new();
    }
    command::all()
        .map(|spec| {
            (managed && MANAGED.contains(&spec.name))
                || (!scripting && SCRIPTING.contains(&spec.name))
        })
        .collect()
}

/// Whether a request, which has its command's arity, names the database `first` or a later one.
pub(super) fn names_database_from(first: u32, spec: &CommandSpec, request: &RawRequest) -> bool {
    let is_withheld = |at: usize| number::<u32>(request.arg(at)).is_some_and(|db| db >= first);
    match spec.name {
        "select" => is_withheld(1),
        "move" => is_withheld(2),
        "swapdb" => is_withheld(1) || is_withheld(2),
        "copy" => (4..request.len())
            .any(|at| request.arg(at - 1).eq_ignore_ascii_case(b"db") && is_withheld(at)),
        _ => false,
    }
}

/// The error for a command that is refused.
pub(crate) fn text(name: &str) -> String {
    format!(
        "NOPERM the command '{name}' is not available on this cluster: its operator withholds it"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lists_name_commands_that_exist() {
        for name in MANAGED.iter().chain(SCRIPTING) {
            assert!(command::lookup(name.as_bytes()).is_some(), "{name}");
        }
        assert!(refused(false, true).is_empty());
        let count = |refused: Vec<bool>| refused.into_iter().filter(|refused| *refused).count();
        assert_eq!(count(refused(true, true)), MANAGED.len());
        assert_eq!(count(refused(true, false)), MANAGED.len() + SCRIPTING.len());
    }
}
