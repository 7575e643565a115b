//! Copies of the backup key file, for places that outlive a cluster.

use super::files;
use anyhow::Context;
use holdfast_platform::text_file;
use std::path::Path;

/// Makes `to` hold the keys of `from`, in their order, followed by those that only `to` has: earlier backups need them.
pub(crate) fn merge(from: &Path, to: &Path) -> anyhow::Result<()> {
    let read =
        |path: &Path| text_file::read(path).with_context(|| format!("read {}", path.display()));
    let new = read(from)?;
    let old = if to.try_exists()? { read(to)? } else { String::new() };
    let only_old = old.lines().filter(|line| !new.contains(line.trim()));
    let merged: String = new.lines().chain(only_old).flat_map(|line| [line, "\n"]).collect();
    files::write_secret(to, merged.as_bytes())
}
