//! The bridge: the last build that applies log entries of format versions 33 and 34, and converts a cluster to 35.
//!
//! A process that meets such data replaces itself with the bridge, which is installed beside it. Its next start is this
//! build again.

use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;

/// Set for the bridge, so that a wrong program in its place does not start itself for ever.
const STARTED: &str = "HOLDFAST_STARTED_AS_BRIDGE";

/// The installed bridge. The error says how to get it.
pub fn find() -> io::Result<PathBuf> {
    let path = match std::env::var_os("HOLDFAST_BRIDGE").filter(|path| !path.is_empty()) {
        Some(path) => PathBuf::from(path),
        None => std::env::current_exe()?.with_file_name("holdfast-bridge"),
    };
    let fault = match (path.is_file(), std::env::var_os(STARTED)) {
        (true, None) => return Ok(path),
        (true, Some(_)) => "is another build",
        (false, _) => "is missing",
    };
    Err(io::Error::other(format!(
        "the bridge {} {fault}: `deploy/build-bridge` builds it (docs/upgrades.md)",
        path.display()
    )))
}

/// Replaces this process with the bridge, given the same arguments. `what` has the old format. Returns only if that fails.
pub fn take_over(what: &str) -> io::Error {
    let reason = format!("{what} has the log format of the release ea595525");
    let error = match find() {
        Ok(bridge) => {
            eprintln!("holdfast: {reason}; continuing with {}", bridge.display());
            let mut args = std::env::args_os();
            // `holdfast upgrade` knows a process by its command line.
            Command::new(bridge)
                .arg0(args.next().unwrap_or_default())
                .args(args)
                .env(STARTED, "1")
                .exec()
        }
        Err(error) => error,
    };
    io::Error::other(format!("{reason}, and {error}"))
}
