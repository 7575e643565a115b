//! `holdfast backup download`: one plain file of all shards.

use super::source::Source;
use super::state;
use crate::cluster::ClusterArgs;
use crate::output::say;
use anyhow::{Context, ensure};
use holdfast_backup::export::RdbFile;
use holdfast_backup::moment::State;
use indicatif::{HumanBytes, HumanCount};
use std::fs::File;
use std::io::Seek;
use std::path::{Path, PathBuf};

pub(super) async fn run(
    source: Source,
    state: State,
    output: Option<PathBuf>,
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let path = output.unwrap_or_else(|| format!("{}.rdb", file_name(&state)).into());
    ensure!(!path.exists(), "{} exists already", path.display());
    state::check_keys(&state, &source).await?;
    let keys = to_file(&source, &state, &path).await?;
    let name = &state.name;
    let bytes = path.metadata()?.len();
    if cluster.json {
        say!(
            "{}",
            serde_json::json!({ "state": name, "file": path, "keys": keys, "bytes": bytes })
        );
    } else {
        say!("{}: {} keys, {}", path.display(), HumanCount(keys), HumanBytes(bytes));
    }
    Ok(())
}

/// Writes everything that is in a state, or no file. Returns how many keys it has.
async fn to_file(source: &Source, state: &State, path: &Path) -> anyhow::Result<u64> {
    let (source, state, path) = (source.clone(), state.clone(), path.to_owned());
    let written = move || {
        let partial = path.with_added_extension(format!("{}.partial", std::process::id()));
        let written = File::create(&partial)
            .map_err(Into::into)
            .and_then(|file| write(&source, &state, file))
            .and_then(|keys| std::fs::rename(&partial, &path).map(|()| keys).map_err(Into::into));
        if written.is_err() {
            let _ = std::fs::remove_file(&partial);
        }
        written.with_context(|| format!("write {}", path.display()))
    };
    tokio::task::spawn_blocking(written).await?
}

/// The same into a file without a name in the working folder: nothing stays of it, however this process ends.
pub(crate) async fn to_nameless_file(source: &Source, state: &State) -> anyhow::Result<File> {
    let (source, state) = (source.clone(), state.clone());
    let written = move || {
        let mut file = tempfile::tempfile_in(".")?;
        write(&source, &state, file.try_clone()?)?;
        file.rewind()?;
        anyhow::Ok(file)
    };
    tokio::task::spawn_blocking(written).await?.context("write it to the working directory")
}

/// A backup's own name, or that of a moment.
fn file_name(state: &State) -> String {
    match state.backup.as_ref() {
        Some(backup) if state.log.is_none() => backup.id.clone(),
        _ => format!("state-{}", state.at_ms),
    }
}

fn write(source: &Source, state: &State, file: File) -> anyhow::Result<u64> {
    let mut file = RdbFile::new(file, state.at_ms);
    let keys = state::read(state, source, "writing", |item| file.add(item))?;
    file.finish()?.sync_all()?;
    Ok(keys)
}
