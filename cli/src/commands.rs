//! The verbs that act on a running cluster.

use crate::backup::{self, restore};
use crate::cluster::ClusterArgs;
use crate::cluster::scope::Scope;
use crate::import;
use crate::instances::{create, delete, list};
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
    Create(Box<create::CreateArgs>),
    /// Show all instances with their health and memory, and how much memory is free.
    List,
    Delete(delete::DeleteArgs),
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

impl OperatorCommand {
    pub(crate) fn scope(&self) -> Scope {
        match self {
            Self::Create(_)
            | Self::List
            | Self::Delete(_)
            | Self::Recover(_)
            | Self::Operators(_)
            | Self::Certificates(_)
            | Self::Doctor
            | Self::Report(_)
            | Self::Upgrade(_)
            | Self::Backup(backup::BackupCommand::Key(_)) => Scope::Installation,
            Self::Status(_) | Self::Events(_) | Self::Failover(_) | Self::Replica(_) => {
                Scope::Shards
            }
            Self::Plan(_)
            | Self::Resize(_)
            | Self::Shard(_)
            | Self::Rebalance(_)
            | Self::Parameters(_)
            | Self::Users(_)
            | Self::Groups(_)
            | Self::Auth(_)
            | Self::Credentials(_)
            | Self::AllowList(_)
            | Self::Slowlog(_)
            | Self::Bigkeys(_)
            | Self::Hotkeys(_)
            | Self::Top(_)
            | Self::Colocation(_)
            | Self::Backup(_)
            | Self::Snapshot(_)
            | Self::Restore(_)
            | Self::Import(_)
            | Self::Compare(_)
            | Self::Connection(_) => Scope::Instance,
        }
    }
}

pub(crate) fn run(command: &OperatorCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let mut runtime = match command {
        // Encrypts and decrypts while it talks to the cluster.
        OperatorCommand::Restore(_) | OperatorCommand::Import(_) | OperatorCommand::Create(_) => {
            tokio::runtime::Builder::new_multi_thread()
        }
        _ => tokio::runtime::Builder::new_current_thread(),
    };
    let runtime = runtime.enable_all().build()?;
    let cluster = &runtime.block_on(cluster.resolve(command.scope()))?;
    let outcome = runtime.block_on(async {
        match command {
            OperatorCommand::Create(args) => create::run(args, cluster).await,
            OperatorCommand::List => list::run(cluster).await,
            OperatorCommand::Delete(args) => delete::run(args, cluster).await,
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
    });
    if matches!(command, OperatorCommand::Create(_)) {
        // After an interruption, a thread may still be replaying a log.
        runtime.shutdown_background();
    }
    outcome.map_err(|error| with_reminder(error, cluster))
}

/// Errors suggest commands, which as they stand would act on `default`.
fn with_reminder(error: anyhow::Error, cluster: &ClusterArgs) -> anyhow::Error {
    let text = format!("{error:#}");
    if cluster.is_default() || !text.contains("holdfast ") || text.contains("--instance") {
        return error;
    }
    anyhow::anyhow!(
        "{text}\n(commands about this instance need --instance {})",
        cluster.instance_name()
    )
}

/// `holdfast node` with a verb.
pub(crate) fn run_node(command: &NodeCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(node::run(command, cluster))
}
