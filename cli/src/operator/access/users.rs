//! `holdfast users`: what clients may do.

use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use crate::output::say;
use holdfast_proto::acl::User;
use holdfast_sentinel::metadata::users::{delete_user, permit};
use holdfast_sentinel::{input, reports};

#[derive(clap::Subcommand)]
pub(crate) enum UsersCommand {
    /// Show all users and what they may do.
    List,
    /// Create a user or set its ACL rules: `users set app '~app:* &app:* +@all -@dangerous'`.
    ///
    /// The rules are those of ACL SETUSER and replace the ones before. Passwords stay; `holdfast auth rotate` gives a
    /// new user its first one.
    Set {
        name: String,
        /// Keys, channels, commands and categories, as one argument.
        #[arg(allow_hyphen_values = true)]
        rules: String,
        /// Disable the user.
        #[arg(long)]
        off: bool,
    },
    /// Delete a user and close its connections.
    Delete { name: String },
}

pub(crate) async fn run(command: &UsersCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let spec = present_spec(cluster).await?;
    let change = match command {
        UsersCommand::List if cluster.json => {
            say!("{}", serde_json::Value::from(reports::users(&spec)));
            return Ok(());
        }
        UsersCommand::List => {
            let mut table = crate::output::table(["user", "state", "passwords", "may do"]);
            for (name, user) in reports::accounts(&spec) {
                let state = if user.enabled { "on" } else { "off" };
                table.add_row([name, state, &passwords(&user), &user.permissions()]);
            }
            say!("{table}");
            return Ok(());
        }
        UsersCommand::Set { name, rules, off } => {
            if !input::is_user(&spec, name) {
                input::check_new_user(&spec, name).map_err(anyhow::Error::msg)?;
            }
            permit(&spec, name, rules, Some(!off))
        }
        UsersCommand::Delete { name } => delete_user(&spec, name),
    };
    let change = change.map_err(anyhow::Error::msg)?;
    let (name, deleted) = (change.name.clone(), change.rules.is_empty());
    let needs_password = User::parse(&change.rules)
        .is_ok_and(|user| user.enabled && !user.nopass && user.passwords().is_empty());
    cluster.access()?.client().change_users(vec![change]).await?;
    if cluster.json {
        say!("{}", serde_json::json!({ "name": name, "deleted": deleted }));
    } else if deleted {
        say!("user {name} is deleted");
    } else if needs_password {
        say!("user {name} has no password yet: {} auth rotate --user {name}", cluster.command());
    } else {
        say!("user {name} has new rules");
    }
    Ok(())
}

fn passwords(user: &User) -> String {
    match user.nopass {
        true => "none needed".to_owned(),
        false => user.passwords().len().to_string(),
    }
}
