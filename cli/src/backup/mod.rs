//! `holdfast backup`: makes backups and shows, copies and deletes those in the store.

pub(crate) mod create;
pub(crate) mod download;
mod key;
mod list;
mod log;
pub(crate) mod restore;
mod schedule;
pub(crate) mod snapshot;
pub(crate) mod source;
mod spelling;
pub(crate) mod state;
mod time;
mod verify;

use crate::cluster::ClusterArgs;
use source::{Source, StoreArgs};
use state::MomentArgs;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum BackupCommand {
    /// Store the state of all shards as it is now.
    Create(create::CreateArgs),
    /// Show the backups in the store.
    List(StoreArgs),
    /// Show what a backup consists of.
    Show {
        /// Which one [default: the newest].
        backup: Option<String>,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Write a backup into one plain RDB file, which Redis 7.2 loads.
    Download {
        /// Which one [default: the newest].
        backup: Option<String>,
        /// The file [default: the backup's name with `.rdb`].
        #[arg(long, short)]
        output: Option<PathBuf>,
        #[command(flatten)]
        moment: MomentArgs,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Show which points in time can be restored, and search the archived log for commands.
    Log(log::LogArgs),
    /// Read a backup, or all that a point-in-time restore needs, as a restore does, and change nothing.
    Verify {
        /// Which one [default: the newest].
        backup: Option<String>,
        #[command(flatten)]
        moment: MomentArgs,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Restore a backup into memory, then the one before it with the log between them, and compare the two.
    Drill {
        /// Which one [default: the newest].
        backup: Option<String>,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// See whether all objects of all backups are in the store, with their sizes.
    Check(StoreArgs),
    /// Remove expired backups and archived log now, instead of after the next backup.
    Prune {
        /// Also remove the log up to this backup: of earlier moments only backups can be restored then.
        #[arg(long, value_name = "BACKUP")]
        log_before: Option<String>,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Remove a backup from the store.
    Delete {
        backup: String,
        /// Even if it is the only one, or pinned.
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Keep a backup until somebody deletes it.
    Pin {
        backup: String,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Let a backup expire under the retention policy again.
    Unpin {
        backup: String,
        #[command(flatten)]
        store: StoreArgs,
    },
    /// Show or change the schedule and retention of automatic backups.
    Schedule(schedule::ScheduleArgs),
    /// The keys that backups are encrypted with.
    #[command(subcommand)]
    Key(KeyCommand),
}

#[derive(clap::Subcommand)]
pub(crate) enum KeyCommand {
    /// Print the keys: without them no backup can be read. Keep them where the cluster is not.
    Export(StoreArgs),
    /// Make a new key, which encrypts from now on. The former ones stay in the file and decrypt.
    Rotate(StoreArgs),
}

pub(crate) async fn run(command: &BackupCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    match command {
        BackupCommand::Create(args) => create::run(args, cluster).await,
        BackupCommand::List(store) => list::list(&Source::open(store, cluster)?, cluster).await,
        BackupCommand::Show { backup, store } => {
            let source = Source::open(store, cluster)?;
            list::show(&source.find(backup.as_deref()).await?, cluster)
        }
        BackupCommand::Download { backup, output, moment, store } => {
            let source = Source::open(store, cluster)?;
            let state = state::find(&source, backup.as_deref(), moment).await?;
            download::run(source, state, output.clone(), cluster).await
        }
        BackupCommand::Verify { backup, moment, store } => {
            let source = Source::open(store, cluster)?;
            let state = state::find(&source, backup.as_deref(), moment).await?;
            verify::verify(source, state, cluster).await
        }
        BackupCommand::Drill { backup, store } => {
            verify::drill(&Source::open(store, cluster)?, backup.as_deref(), cluster).await
        }
        BackupCommand::Check(store) => verify::check(&Source::open(store, cluster)?, cluster).await,
        BackupCommand::Log(args) => log::run(args, cluster).await,
        BackupCommand::Delete { backup, force, store } => {
            list::delete(&Source::open(store, cluster)?, backup, *force, cluster).await
        }
        BackupCommand::Pin { backup, store } => {
            list::pin(&Source::open(store, cluster)?, backup, true, cluster).await
        }
        BackupCommand::Unpin { backup, store } => {
            list::pin(&Source::open(store, cluster)?, backup, false, cluster).await
        }
        BackupCommand::Prune { log_before, store } => {
            schedule::prune(&Source::open(store, cluster)?, log_before.as_deref(), cluster).await
        }
        BackupCommand::Schedule(args) => schedule::run(args, cluster).await,
        BackupCommand::Key(KeyCommand::Export(store)) => key::export(store, cluster),
        BackupCommand::Key(KeyCommand::Rotate(store)) => key::rotate(store, cluster),
    }
}
