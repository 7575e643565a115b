//! `holdfast parameters`: the cluster's settings, by the names of redis.conf.

use crate::cluster::{ClusterArgs, present_spec};
use crate::output::say;
use anyhow::{Context, bail};
use holdfast_proto::parameters::{self, Scope};
use holdfast_proto::{glob, placement};
use holdfast_sentinel::input;
use std::collections::BTreeMap;

#[derive(clap::Subcommand)]
pub(crate) enum ParametersCommand {
    /// Show parameters and their values.
    Get {
        /// Glob pattern of the names.
        #[arg(default_value = "*")]
        pattern: String,
    },
    /// Change parameters of the running cluster: all of them or none.
    Set {
        /// `name=value`, any number of them. Sizes take a unit: `maxmemory=8gb`.
        #[arg(required = true)]
        changes: Vec<String>,
    },
}

pub(crate) async fn run(command: &ParametersCommand, cluster: &ClusterArgs) -> anyhow::Result<()> {
    match command {
        ParametersCommand::Get { pattern } => {
            let spec = present_spec(cluster).await?;
            let found: BTreeMap<&str, String> = parameters::all()
                .filter(|p| {
                    !matches!(p.scope, Scope::Fixed | Scope::Hint)
                        && p.name != parameters::REQUIREPASS
                })
                .filter(|p| glob::matches(pattern.as_bytes(), p.name.as_bytes()))
                .map(|p| {
                    let set = spec.settings.get(p.name).cloned();
                    (p.name, set.unwrap_or_else(|| p.default.to_owned()))
                })
                .collect();
            if found.is_empty() {
                bail!("no parameter that can be set is called '{pattern}'");
            }
            if cluster.json {
                say!("{}", serde_json::to_string(&found)?);
            } else {
                for (name, value) in found {
                    say!("{name:34} {value}");
                }
            }
        }
        ParametersCommand::Set { changes } => {
            let mut settings = BTreeMap::new();
            for change in changes {
                let (name, value) = change
                    .split_once('=')
                    .with_context(|| format!("'{change}' is not name=value"))?;
                let name = name.trim();
                if name.eq_ignore_ascii_case(placement::SETTING) {
                    bail!("{name} is changed with `holdfast colocation`, which moves their keys");
                }
                let value = input::setting(name, value).map_err(anyhow::Error::msg)?;
                settings.insert(name.to_owned(), value);
            }
            cluster.access()?.set_settings(settings).await?;
        }
    }
    Ok(())
}
