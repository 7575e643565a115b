//! `holdfast groups`: users that share their rules.

use crate::cluster::ClusterArgs;
use crate::cluster::present_spec;
use crate::output::say;
use holdfast_proto::v1::access_change::Step;
use holdfast_proto::v1::{ClusterSpec, GroupChange};
use holdfast_sentinel::input::user_names;
use holdfast_sentinel::reports;

#[derive(clap::Subcommand, Clone)]
pub(crate) enum GroupsCommand {
    /// Show all groups with their members and rules.
    List,
    /// Create a group or set its ACL rules: `groups set readers '~* +@read'`.
    Set {
        name: String,
        /// Keys, channels, commands and categories as in ACL SETUSER, as one argument.
        #[arg(allow_hyphen_values = true)]
        rules: String,
    },
    /// Give users, who may be new, the group's rules in place of theirs: `groups add readers ann bob`.
    Add {
        name: String,
        #[arg(required = true)]
        users: Vec<String>,
    },
    /// Take users out of a group. They may do nothing until they get new rules.
    Remove {
        name: String,
        #[arg(required = true)]
        users: Vec<String>,
    },
    /// Delete a group without members.
    Delete { name: String },
}

impl GroupsCommand {
    fn step(self, spec: &ClusterSpec) -> Option<Step> {
        let none = GroupChange::default();
        Some(Step::ChangeGroup(match self {
            Self::List => return None,
            Self::Delete { name } => return Some(Step::DeleteGroup(name)),
            Self::Set { name, rules } => GroupChange { name, rules: Some(rules), ..none },
            Self::Add { name, users } => {
                GroupChange { name, add: user_names(spec, &users), ..none }
            }
            Self::Remove { name, users } => {
                GroupChange { name, remove: user_names(spec, &users), ..none }
            }
        }))
    }
}

pub(crate) async fn run(command: &GroupsCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    let access = cluster.access()?;
    if let Some(step) = command.clone().step(&present_spec(cluster).await?) {
        access.client().change_access(step).await?;
    }
    let known = access.client().access().await?;
    if cluster.json {
        say!("{}", reports::groups(&known));
        return Ok(());
    }
    let mut table = crate::output::table(["group", "members", "may do"]);
    for group in known.groups {
        table.add_row([group.name, group.users.join(" "), group.rules]);
    }
    say!("{table}");
    Ok(())
}
