//! `holdfast snapshot`.

use super::source::{Source, StoreArgs};
use super::{create, download};
use crate::cluster::ClusterArgs;
use anyhow::ensure;
use holdfast_backup::moment::State;
use std::path::PathBuf;

/// Write everything as it is now into one RDB file: `backup create` and `backup download` in one.
#[derive(clap::Args)]
pub(crate) struct SnapshotArgs {
    /// The file [default: the backup's name with `.rdb`].
    output: Option<PathBuf>,
    #[command(flatten)]
    create: create::CreateArgs,
}

pub(crate) async fn run(args: &SnapshotArgs, cluster: &ClusterArgs) -> anyhow::Result<()> {
    if let Some(path) = &args.output {
        ensure!(!path.exists(), "{} exists already", path.display());
    }
    let source = Source::open(&StoreArgs::default(), cluster)?;
    args.create.check_limit(cluster).await?;
    let backup = create::make(cluster).await?;
    let state = State::of_backup(source.find(Some(&backup.id)).await?);
    download::run(source, state, args.output.clone(), cluster).await
}
