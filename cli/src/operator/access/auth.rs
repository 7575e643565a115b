//! `holdfast auth rotate`: a new password for a user, while the old one still holds.

use crate::cluster::ClusterArgs;
use crate::deployment::files::random_hex;
use crate::operator::span::{self, Span};
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_platform::clock;
use holdfast_platform::text_file;
use holdfast_proto::sentinel_client::ClientError;
use holdfast_proto::v1::PasswordRotation;
use holdfast_proto::v1::access_change::Step;
use holdfast_sentinel::reports;
use holdfast_sentinel::time::date_and_time;
use std::path::PathBuf;

#[derive(clap::Subcommand)]
pub(crate) enum AuthCommand {
    /// Give a user a new password, and let the old one work for a while.
    ///
    /// Without a file or a command the password is generated and printed. Connected clients stay connected.
    Rotate(RotateArgs),
}

#[derive(clap::Args)]
pub(crate) struct RotateArgs {
    #[arg(long, default_value = "default")]
    user: String,
    /// How long the old password still works, and at most those before it: `12h`, `7d`.
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = span::parse)]
    keep_old: Span,
    /// Revoke the old password now, and those from earlier rotations.
    #[arg(long, conflicts_with = "keep_old")]
    at_once: bool,
    /// Take the new password from the first line of a file.
    #[arg(long, value_name = "FILE", conflicts_with = "password_command")]
    password_file: Option<PathBuf>,
    /// Take it from what a shell command prints, such as that of a password manager.
    #[arg(long, value_name = "COMMAND")]
    password_command: Option<String>,
}

impl RotateArgs {
    /// Given from elsewhere, if it is.
    fn given(&self) -> anyhow::Result<Option<String>> {
        let text = match (&self.password_file, &self.password_command) {
            (Some(path), _) => text_file::read(path)
                .with_context(|| format!("read the password from {}", path.display()))?,
            (None, Some(command)) => {
                let output = std::process::Command::new("sh")
                    .args(["-c", command])
                    .stderr(std::process::Stdio::inherit())
                    .output()
                    .context("run the command that prints the password")?;
                if !output.status.success() {
                    bail!("the command that prints the password failed: {}", output.status);
                }
                text_file::decode(&output.stdout)
                    .context("read the password that the command prints")?
            }
            (None, None) => return Ok(None),
        };
        let password = text.lines().next().unwrap_or_default().trim_end().to_owned();
        if password.is_empty() {
            bail!("the new password is empty: nothing is changed");
        }
        Ok(Some(password))
    }
}

pub(crate) async fn run(command: &AuthCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let AuthCommand::Rotate(args) = command;
    let given = args.given()?;
    let password = given.clone().unwrap_or_else(random_hex::<16>);
    if !args.at_once && args.keep_old.after(1) == 0 {
        bail!("the old password has to end some day: give --keep-old a span such as 7d");
    }
    let access = cluster.access()?;
    let now_ms = access.client().time_ms(clock::wall_ms()).await?;
    let keep_until_ms = if args.at_once { 0 } else { args.keep_old.after(now_ms) };
    // Before the change: afterwards nothing may keep the new password from the operator.
    let uris = reports::uris(&access.topology().await?, &args.user, Some(&password));
    let show = || match &uris[..] {
        [] => say!("{password}"),
        uris => uris.iter().for_each(|uri| say!("{uri}")),
    };
    let rotation =
        PasswordRotation { user: args.user.clone(), password: password.clone(), keep_until_ms };
    let changed = access.client().change_access(Step::Rotate(rotation)).await;
    if let Err(error @ ClientError::Unavailable { .. }) = changed {
        if cluster.json {
            say!(
                "{}",
                serde_json::json!({ "user": args.user, "password": password, "uris": uris })
            );
        } else if given.is_none() {
            show();
        }
        let text = "the new password may come into force all the same, when the sentinels are back: keep it, or rotate again then";
        return Err(error).context(text);
    }
    changed?;
    // No reason to keep the new password from the operator.
    if args.at_once
        && let Ok(known) = access.client().access().await
    {
        for other in known.credentials.iter().filter(|other| other.user == args.user) {
            eprintln!(
                "holdfast: the credential {} of this user still works: see `{} credentials`",
                other.name,
                cluster.command()
            );
        }
    }
    if cluster.json {
        let value = serde_json::json!({
            "user": args.user,
            "password": password,
            "uris": uris,
            "old_until_ms": keep_until_ms,
        });
        say!("{value}");
        return Ok(());
    }
    if given.is_none() {
        show();
    }
    match keep_until_ms {
        0 => say!("user {} has a new password; the old one does not hold any more", args.user),
        until => {
            let until = date_and_time(until);
            say!("user {} has a new password; the old one holds until {until} UTC", args.user);
        }
    }
    Ok(())
}
