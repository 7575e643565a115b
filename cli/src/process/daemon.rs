//! `holdfast node|sentinel|proxy`: one process of a deployment.

use super::log_output::LogOutput;
use anyhow::Context;
use holdfast_memory::Heap;
use holdfast_platform::config_file::ConfigFile as _;
use holdfast_platform::{bridge, log_filter};
use std::path::PathBuf;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, reload};

#[global_allocator]
static ALLOCATOR: holdfast_memory::Allocator = holdfast_memory::Allocator::new();

/// What each process is started with.
#[derive(clap::Args)]
pub(crate) struct DaemonArgs {
    /// The configuration file (TOML).
    #[arg(long)]
    config: PathBuf,
    /// Log lines as JSON.
    #[arg(long)]
    log_json: bool,
    /// What to log, in place of the configuration's log-level: error, warn, info, debug, trace, or
    /// per module as in `info,raft=warn`.
    #[arg(long, env = "HOLDFAST_LOG")]
    log: Option<String>,
    /// Failure domain of a node, overriding the configuration: for orchestrators that decide where it runs.
    #[arg(long, env = "HOLDFAST_ZONE")]
    zone: Option<String>,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    end_with_parent: bool,
}

impl DaemonArgs {
    /// Prepares the process and runs its role.
    fn run(
        &self,
        log_level: &str,
        heap: Heap,
        role: impl FnOnce() -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if self.end_with_parent {
            let signal = Some(rustix::process::Signal::TERM);
            rustix::process::set_parent_process_death_signal(signal)
                .context("follow the parent process")?;
        }
        raise_file_limit();
        holdfast_memory::tune_allocator(&ALLOCATOR, heap)
            .context("start the allocator's thread")?;
        let directives = self.log.as_deref().unwrap_or(log_level);
        let filter = EnvFilter::try_new(directives).with_context(|| format!("log {directives}"))?;
        let output = LogOutput::start(std::io::stderr()).context("start the thread that logs")?;
        let (filter, handle) = reload::Layer::new(filter);
        let lines = tracing_subscriber::fmt::layer().with_writer(output.clone());
        let subscriber = tracing_subscriber::registry().with(filter);
        if self.log_json {
            subscriber.with(lines.json()).init();
        } else {
            subscriber.with(lines.with_ansi(false)).init();
        }
        let configured = directives.to_owned();
        log_filter::install(move |directives| {
            // It fails only when the subscriber is gone.
            let _ = handle.reload(EnvFilter::new(directives.unwrap_or(&configured)));
        });
        let ended = outlive_file_size_limit().and_then(|()| role());
        output.drain();
        ended
    }
}

/// Every connection needs a descriptor, and many systems allow a process 1,024 until it asks for more.
fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // What the system refuses stays as it is: connections beyond it wait to be accepted.
    let _ = setrlimit(Resource::Nofile, limit);
}

/// A write beyond `ulimit -f` is to fail with an error that says so: the signal would end the process without a word.
fn outlive_file_size_limit() -> anyhow::Result<()> {
    use rustix::process::{Resource, Signal, getrlimit};
    use tokio::signal::unix::{SignalKind, signal};
    if let Some(bytes) = getrlimit(Resource::Fsize).current {
        tracing::warn!(
            bytes,
            "the size of files is limited (`ulimit -f`): no log or checkpoint can be longer"
        );
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    let _inside = runtime.enter();
    // The handler outlasts both.
    signal(SignalKind::from_raw(Signal::XFSZ.as_raw())).map(drop).context("handle SIGXFSZ")
}

pub(crate) fn node(args: &DaemonArgs) -> anyhow::Result<()> {
    let mut config = holdfast_node::Config::from_file(&args.config)?;
    crate::deployment::format_1::refuse_node(&config.data_dir)?;
    if holdfast_node::needs_bridge(&config.data_dir) {
        return Err(bridge::take_over(&config.data_dir.display().to_string()).into());
    }
    if let Some(zone) = args.zone.as_ref().filter(|zone| !zone.is_empty()) {
        config.zone.clone_from(zone);
    }
    args.run(&config.log_level.clone(), Heap::WithData, || holdfast_node::run(config))
}

pub(crate) fn sentinel(args: &DaemonArgs) -> anyhow::Result<()> {
    let config = holdfast_sentinel::Config::from_file(&args.config)?;
    crate::deployment::format_1::refuse_sentinel(&config.data_dir)?;
    args.run(&config.log_level.clone(), Heap::Bare, || holdfast_sentinel::run(config))
}

pub(crate) fn proxy(args: &DaemonArgs) -> anyhow::Result<()> {
    let config = holdfast_proxy::Config::from_file(&args.config)?;
    args.run(&config.log_level.clone(), Heap::Bare, || holdfast_proxy::run(config))
}
