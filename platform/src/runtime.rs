//! The runtime of a server's thread.

use std::io;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

const FOR_GOOD: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Runs tasks on the thread that calls it. Work that blocks, such as looking up a name, has a thread from the start and keeps it:
/// Tokio panics if it has none and the system gives it none, and waits for the one that it has otherwise.
pub fn of_one_thread() -> io::Result<Runtime> {
    let runtime = Builder::new_current_thread().enable_all().thread_keep_alive(FOR_GOOD).build()?;
    runtime.spawn_blocking(|| ());
    Ok(runtime)
}
