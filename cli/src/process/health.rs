//! `holdfast health`: is the process at a metrics address ready? For health checks of containers,
//! whose image holds nothing but this program.

use crate::output::say;
use anyhow::{Context, bail};
use holdfast_platform::http;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(3);
const ANSWER_BYTES_MAX: usize = 8192;

/// Ask a process, at its metrics or admin address, whether it is ready; exit code 0 if it is.
#[derive(clap::Args, Debug)]
pub(crate) struct HealthArgs {
    /// Its `metrics-listen` or `admin-listen`.
    #[arg(default_value = "127.0.0.1:9100")]
    address: SocketAddr,
}

pub(crate) fn run(args: &HealthArgs) -> anyhow::Result<()> {
    let address = args.address;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let answer = runtime.block_on(async {
        timeout(TIMEOUT, http::read(&address.to_string(), "/ready", ANSWER_BYTES_MAX)).await
    });
    let answer = answer.with_context(|| format!("{address} does not answer"))?;
    let answer = answer.with_context(|| format!("ask {address}"))?;
    if !answer.status().is_success() {
        bail!("{address} is {}", String::from_utf8_lossy(answer.body()).trim());
    }
    say!("ready");
    Ok(())
}
