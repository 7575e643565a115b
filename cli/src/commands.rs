//! The verbs that act on a running cluster.

use crate::backup::{self, restore};
use crate::cluster::ClusterArgs;
use crate::import;
use crate::operator::access::{
    allow_list, auth, certificates, credentials, groups, operators, users,
};
use crate::operator::inspect::{bigkeys, doctor, events, hotkeys, report, slowlog, status, top};
use crate::operator::node::{self, NodeCommand};
use crate::operator::{
    colocation, connection, failover, parameters, plan, recover, replica, shard, upgrade,
};

/// Commands against a running cluster.
#[derive(clap::Subcommand)]
pub(crate) enum OperatorCommand {
    /// Show what is wrong, then nodes, shards and primaries. Exit code 0: healthy, 3: something is
    /// missing, 4: a shard does not serve.
    Status(status::StatusArgs),
    /// Move a shard's primary to another node without losing or failing a request.
    Failover(failover::FailoverArgs),
    /// Act on one replica.
    #[command(subcommand)]
    Replica(replica::ReplicaCommand),
    /// Show or change how many replicas the shards have, how much memory, and when writes reach the disk.
    Plan(plan::PlanArgs),
    Resize(plan::ResizeArgs),
    /// Add or remove shards, or move slots, online; watch and control the resharding.
    #[command(subcommand)]
    Shard(shard::ShardCommand),
    /// Move slots until the shards hold equal amounts of data, or are equally busy.
    Rebalance(shard::RebalanceArgs),
    /// Reseed a shard, or the sentinels, after a permanent loss of quorum. First shows what would be lost.
    Recover(recover::RecoverArgs),
    /// Show what happened: elections, failovers, restarts, changes.
    Events(events::EventsArgs),
    /// Show or change the cluster's settings.
    #[command(subcommand)]
    Parameters(parameters::ParametersCommand),
    /// Manage access tokens for the dashboard and the HTTP API.
    #[command(subcommand)]
    Operators(operators::OperatorsCommand),
    /// Manage ACL users.
    #[command(subcommand)]
    Users(users::UsersCommand),
    /// Manage groups of users that share ACL rules.
    #[command(subcommand)]
    Groups(groups::GroupsCommand),
    /// Rotate users' passwords.
    #[command(subcommand)]
    Auth(auth::AuthCommand),
    /// Manage named passwords that can be revoked individually.
    #[command(subcommand)]
    Credentials(credentials::CredentialsCommand),
    /// Issue and renew the certificates for TLS between the processes.
    #[command(subcommand)]
    Certificates(certificates::CertificatesCommand),
    /// Restrict the networks that clients may connect from.
    #[command(subcommand)]
    AllowList(allow_list::AllowListCommand),
    /// Show which commands took long.
    #[command(subcommand)]
    Slowlog(slowlog::SlowlogCommand),
    Bigkeys(bigkeys::BigkeysArgs),
    Hotkeys(hotkeys::HotkeysArgs),
    Top(top::TopArgs),
    /// Look for what is likely to go wrong, and say what to do. Exit code 3: something was found.
    Doctor,
    Report(report::ReportArgs),
    Upgrade(upgrade::UpgradeArgs),
    /// Put databases or prefixes into one hash slot each.
    #[command(subcommand)]
    Colocation(colocation::ColocationCommand),
    /// Create backups; list, download and delete those in the store.
    #[command(subcommand)]
    Backup(backup::BackupCommand),
    Snapshot(backup::snapshot::SnapshotArgs),
    Restore(restore::RestoreArgs),
    Import(Box<import::ImportArgs>),
    Compare(import::CompareArgs),
    /// Show how clients connect.
    Connection(connection::ConnectionArgs),
}

pub(crate) fn run(command: &OperatorCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut runtime = match command {
        // Encrypts and decrypts while it talks to the cluster.
        OperatorCommand::Restore(_) | OperatorCommand::Import(_) => {
            tokio::runtime::Builder::new_multi_thread()
        }
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = runtime.enable_all().build()?;
    runtime.block_on(async {
        match command {
            OperatorCommand::Status(args) => status::run(args, cluster).await,
            OperatorCommand::Failover(args) => failover::run(args, cluster).await,
            OperatorCommand::Plan(args) => plan::run(args, cluster).await,
            OperatorCommand::Resize(args) => plan::resize(args, cluster).await,
            OperatorCommand::Shard(command) => shard::run(command, cluster).await,
            OperatorCommand::Rebalance(args) => shard::rebalance(args, cluster).await,
            OperatorCommand::Recover(args) => recover::run(args, cluster).await,
            OperatorCommand::Replica(command) => replica::run(command, cluster).await,
            OperatorCommand::Events(args) => events::run(args, cluster).await,
            OperatorCommand::Parameters(command) => parameters::run(command, cluster).await,
            OperatorCommand::Operators(command) => operators::run(command, cluster).await,
            OperatorCommand::Users(command) => users::run(command, cluster).await,
            OperatorCommand::Auth(command) => auth::run(command, cluster).await,
            OperatorCommand::Credentials(command) => credentials::run(command, cluster).await,
            OperatorCommand::Certificates(command) => certificates::run(command, cluster),
            OperatorCommand::AllowList(command) => allow_list::run(command, cluster).await,
            OperatorCommand::Slowlog(command) => slowlog::run(command, cluster).await,
            OperatorCommand::Bigkeys(args) => bigkeys::run(args, cluster).await,
            OperatorCommand::Hotkeys(args) => hotkeys::run(args, cluster).await,
            OperatorCommand::Top(args) => top::run(args, cluster).await,
            OperatorCommand::Groups(command) => groups::run(command, cluster).await,
            OperatorCommand::Upgrade(args) => upgrade::run(args, cluster).await,
            OperatorCommand::Doctor => doctor::run(cluster).await,
            OperatorCommand::Report(args) => report::run(args, cluster).await,
            OperatorCommand::Colocation(command) => colocation::run(command, cluster).await,
            OperatorCommand::Backup(command) => backup::run(command, cluster).await,
            OperatorCommand::Snapshot(args) => backup::snapshot::run(args, cluster).await,
            OperatorCommand::Restore(args) => restore::run(args, cluster).await,
            OperatorCommand::Import(args) => import::run(args, cluster).await,
            OperatorCommand::Compare(args) => import::compare(args, cluster).await,
            OperatorCommand::Connection(args) => connection::run(args, cluster).await,
        }
    })
}

/// `holdfast node` with a verb.
pub(crate) fn run_node(command: &NodeCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(node::run(command, cluster))
}
