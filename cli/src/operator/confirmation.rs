//! How a command that may lose data is confirmed.

use crate::cluster::ClusterArgs;
use anyhow::bail;
use std::io::{BufRead, IsTerminal, Write};

/// True once whoever asked for it has said the name: with `--yes`, or at a prompt.
pub(crate) fn confirmed(
    yes: Option<&str>,
    cluster: &ClusterArgs,
    name: &str,
) -> anyhow::Result<bool> {
    if let Some(said) = yes {
        if said != name {
            bail!("--yes {said}, but this is {name}: nothing was done");
        }
        return Ok(true);
    }
    if cluster.json || !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    print!("\nType {name} to go on: ");
    std::io::stdout().flush()?;
    let mut said = String::new();
    std::io::stdin().lock().read_line(&mut said)?;
    if said.trim() != name {
        bail!("nothing was done");
    }
    Ok(true)
}
