//! The `holdfast` command: a whole cluster on this machine (`up`), each process of a real deployment
//! (`node`, `sentinel`, `proxy`), the operator's commands, and a load generator (`bench`).
//!
//! In reading order; each module imports only from those above it.
//!
//! | Module | Contents |
//! | --- | --- |
//! | [`client`], [`cluster`] | A Redis client, and access to a cluster's sentinels. The chaos tests use both too |
//! | `deployment` | Certificates and configuration files, and `init` |
//! | `process` | `node`, `sentinel`, `proxy` and `health` |
//! | `load` | Writes keys into a cluster, for imports and restores |
//! | `import` | `import` and `compare` |
//! | `operator` | The verbs that inspect or change a cluster |
//! | `backup` | `backup`, `snapshot` and `restore` |
//! | `instances` | `create`, `list` and `delete` |
//! | `up`, `bench`, `help` | A cluster on this machine; the load generator; completions and manual pages |

#![forbid(unsafe_code)]

mod backup;
mod bench;
pub mod client;
pub mod cluster;
mod commands;
mod deployment;
mod help;
mod import;
mod instances;
mod load;
mod operator;
mod output;
mod process;
mod progress;
mod up;

use anyhow::{bail, ensure};
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory as _, FromArgMatches as _, Parser};
use cluster::scope::Scope;
use commands::OperatorCommand;
pub use deployment::authority::Authority;
pub use deployment::certificates::create as create_certificates;
use deployment::init;
use help::{examples, shell};
use process::{daemon, health};

/// A Redis-compatible, highly available, sharded in-memory store behind one TLS URI.
#[derive(Parser)]
#[command(name = "holdfast", version)]
struct Cli {
    #[command(flatten)]
    cluster: cluster::ClusterArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    Up(Box<up::UpArgs>),
    /// Run a storage node, or act on one.
    #[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
    Node(Box<NodeArgs>),
    /// Run a sentinel.
    Sentinel(daemon::DaemonArgs),
    /// Run a proxy.
    Proxy(daemon::DaemonArgs),
    Bench(Box<bench::BenchArgs>),
    Init(Box<init::InitArgs>),
    Health(health::HealthArgs),
    Completion(shell::CompletionArgs),
    Man(shell::ManArgs),
    #[command(flatten)]
    Operator(OperatorCommand),
}

#[derive(clap::Args)]
struct NodeArgs {
    #[command(flatten)]
    daemon: Option<daemon::DaemonArgs>,
    #[command(subcommand)]
    command: Option<operator::node::NodeCommand>,
}

fn command() -> clap::Command {
    examples::add_to(Cli::command())
}

/// Runs the command line; a failure is told on standard error, with exit code 1.
pub fn main() {
    let matches = command().get_matches();
    let mut cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    // These three write files that other users need, such as `tls/ca.crt`, and protect their secrets one by one.
    if !matches!(cli.command, Command::Up(_) | Command::Init(_) | Command::Man(_)) {
        holdfast_platform::private::restrict_new_files();
    }
    if let Err(error) = cli.settle_instance(&matches).and_then(|()| cli.run()) {
        eprintln!("holdfast: {}", output::harmless(&format!("{error:#}")));
        std::process::exit(1);
    }
}

impl Cli {
    /// Refuses `--instance` where it would mislead. The variable is ignored there: it is set for a whole shell.
    fn settle_instance(&mut self, matches: &ArgMatches) -> anyhow::Result<()> {
        let (Some(source), Some((verb, own))) =
            (matches.value_source("instance"), matches.subcommand())
        else {
            return Ok(());
        };
        let is_typed = source == ValueSource::CommandLine;
        match &self.command {
            Command::Operator(command) if command.scope() != Scope::Installation => return Ok(()),
            Command::Bench(_) => match own.value_source("uri") {
                uri if uri < Some(source) => return Ok(()),
                uri => ensure!(uri != Some(source), "give bench either a URI or an instance"),
            },
            Command::Operator(OperatorCommand::Create(_) | OperatorCommand::Delete(_))
                if is_typed =>
            {
                bail!("{verb} takes no --instance: write `holdfast {verb} NAME`")
            }
            _ => ensure!(
                !is_typed,
                "this command is about the whole installation, with all its instances: leave out --instance"
            ),
        }
        self.cluster.instance = None;
        Ok(())
    }

    fn run(&self) -> anyhow::Result<()> {
        match &self.command {
            Command::Up(args) => up::run(args),
            Command::Node(args) => match (&args.command, &args.daemon) {
                (Some(command), _) => commands::run_node(command, &self.cluster),
                (None, Some(daemon)) => daemon::node(daemon),
                (None, None) => bail!("give --config FILE to run a node"),
            },
            Command::Sentinel(args) => daemon::sentinel(args),
            Command::Proxy(args) => daemon::proxy(args),
            Command::Bench(args) => bench::run(args, &self.cluster),
            Command::Init(args) => init::run(args),
            Command::Health(args) => health::run(args),
            Command::Completion(args) => {
                shell::completion(args, command());
                Ok(())
            }
            Command::Man(args) => shell::man(args, command()),
            Command::Operator(command) => commands::run(command, &self.cluster),
        }
    }
}
