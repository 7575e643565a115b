//! `holdfast completion` and `holdfast man`: the command line described for shells and for `man`.

use crate::output::say;
use anyhow::Context;
use std::path::PathBuf;

/// Print a shell completion script: `holdfast completion bash >/etc/bash_completion.d/holdfast`.
#[derive(clap::Args)]
pub(crate) struct CompletionArgs {
    shell: clap_complete::Shell,
}

/// Print the manual page, or write one for each command into a directory.
#[derive(clap::Args)]
pub(crate) struct ManArgs {
    /// Such as /usr/local/share/man/man1.
    #[arg(long)]
    dir: Option<PathBuf>,
}

pub(crate) fn completion(args: &CompletionArgs, mut command: clap::Command) {
    let mut text = Vec::new();
    clap_complete::generate(args.shell, &mut command, "holdfast", &mut text);
    say!("{}", String::from_utf8_lossy(&text).trim_end());
}

pub(crate) fn man(args: &ManArgs, command: clap::Command) -> anyhow::Result<()> {
    if let Some(dir) = &args.dir {
        std::fs::create_dir_all(dir).with_context(|| format!("create {}", dir.display()))?;
        return clap_mangen::generate_to(command, dir)
            .with_context(|| format!("write into {}", dir.display()));
    }
    let mut text = Vec::new();
    clap_mangen::Man::new(command).render(&mut text)?;
    say!("{}", String::from_utf8_lossy(&text).trim_end());
    Ok(())
}
