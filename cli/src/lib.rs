//! The `holdfast` command: a whole cluster on this machine (`up`), each process of a real deployment
//! (`node`, `sentinel`, `proxy`), the operator's commands, and a load generator (`bench`).
//!
//! [`client`] and [`cluster`] are used by the chaos tests too.

#![forbid(unsafe_code)]

mod bench;
mod claim;
pub mod client;
pub mod cluster;
mod daemon;
mod deployment;
mod evictions;
mod examples;
mod fill;
mod format_1;
mod health;
mod import;
mod init;
mod load;
mod log_output;
mod operator;
mod output;
mod progress;
mod shell;
mod up;

use clap::{FromArgMatches as _, Parser};
pub use deployment::authority::Authority;
pub use deployment::certificates::create as create_certificates;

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
    Operator(operator::OperatorCommand),
}

#[derive(clap::Args)]
struct NodeArgs {
    #[command(flatten)]
    daemon: Option<daemon::DaemonArgs>,
    #[command(subcommand)]
    command: Option<operator::NodeCommand>,
}

/// Runs the command line; a failure is one line on standard error and exit code 1.
pub fn main() {
    let cli = Cli::from_arg_matches(&examples::command().get_matches())
        .unwrap_or_else(|error| error.exit());
    // These three write files that other users need, such as `tls/ca.crt`, and protect their secrets one by one.
    if !matches!(cli.command, Command::Up(_) | Command::Init(_) | Command::Man(_)) {
        holdfast_platform::private::restrict_new_files();
    }
    let result = match &cli.command {
        Command::Up(args) => up::run(args),
        Command::Node(args) => match (&args.command, &args.daemon) {
            (Some(command), _) => operator::run_node(command, &cli.cluster),
            (None, Some(daemon)) => daemon::node(daemon),
            (None, None) => Err(anyhow::anyhow!("give --config FILE to run a node")),
        },
        Command::Sentinel(args) => daemon::sentinel(args),
        Command::Proxy(args) => daemon::proxy(args),
        Command::Bench(args) => bench::run(args, &cli.cluster.certificate),
        Command::Init(args) => init::run(args),
        Command::Health(args) => health::run(args),
        Command::Completion(args) => {
            shell::completion(args);
            Ok(())
        }
        Command::Man(args) => shell::man(args),
        Command::Operator(command) => operator::run(command, &cli.cluster),
    };
    if let Err(error) = result {
        eprintln!("holdfast: {}", output::harmless(&format!("{error:#}")));
        std::process::exit(1);
    }
}
