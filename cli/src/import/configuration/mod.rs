//! The users and settings of a source. They are added to the cluster's own: what it has under the same name stays.

mod settings;
mod source;
mod users;

pub(super) use settings::apply as apply_settings;

use super::check::Findings;
use super::primaries::Source;
use crate::cluster::ClusterArgs;
use holdfast_proto::v1::ClusterSpec;
use source::Configuration;
use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(clap::Args, Clone, Debug, Default)]
#[group(id = "configuration")]
pub(super) struct Options {
    /// Take users and settings from this redis.conf, as far as no running server tells them.
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Take users from this ACL file alone [default: the `aclfile` of --source-config].
    #[arg(long, value_name = "FILE")]
    source_acl: Option<PathBuf>,
    /// Leave the source's users and settings behind.
    #[arg(long, conflicts_with_all = ["source_config", "source_acl"])]
    data_only: bool,
}

/// What comes along.
#[derive(Default)]
pub(super) struct Additions {
    pub(super) users: users::Users,
    /// To be applied after the data: eviction and limits would disturb the load.
    pub(super) settings: BTreeMap<String, String>,
}

impl Options {
    /// Changes nothing. `server`: the source, if it is a running one.
    pub(super) async fn plan(
        &self,
        server: Option<&Source>,
        spec: &ClusterSpec,
        cluster: &ClusterArgs,
        findings: &mut Findings,
    ) -> Additions {
        if self.data_only {
            return Additions::default();
        }
        let mut found = Configuration::default();
        let read = async {
            if let Some(path) = &self.source_config {
                found.read_conf(path, self.source_acl.is_none(), findings)?;
            }
            match server {
                Some(server) => found.ask(server, self.source_config.is_some(), findings).await?,
                None if self.source_config.is_some() || self.source_acl.is_some() => {}
                None => findings.note(
                    "files have no users and settings, such as maxmemory-policy: add --source-config redis.conf"
                        .to_owned(),
                ),
            }
            self.source_acl.as_deref().map_or(Ok(()), |path| found.read_acl(path))
        };
        let read = read.await;
        findings.pass(read);
        Additions {
            users: users::Users::plan(&found, spec, &cluster.command(), findings),
            settings: settings::plan(&found, spec, findings),
        }
    }
}
