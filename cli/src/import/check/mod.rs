//! What stands in the way of an import. All of it is looked for before anything is written.

mod findings;
mod server;

pub(super) use findings::Findings;
pub(super) use server::{check_rights, is_supported_type, needs_of};

use crate::cluster::ClusterArgs;
use holdfast_proto::parameters::{ClusterSettings, DATABASES_MAX};
use holdfast_proto::v1::ClusterSpec;
use indicatif::HumanBytes;

/// What the data take.
#[derive(Clone, Copy, Default)]
pub(super) struct Needs {
    /// One more than the last database with keys.
    pub(super) databases: u32,
    /// At least.
    pub(super) bytes: u64,
}

impl Needs {
    pub(super) fn add(&mut self, other: Self) {
        self.databases = self.databases.max(other.databases);
        self.bytes += other.bytes;
    }

    pub(super) fn check(self, spec: &ClusterSpec, cluster: &ClusterArgs, findings: &mut Findings) {
        let (settings, holdfast) = (ClusterSettings::of(spec), cluster.command());
        let databases = spec.databases_for_clients(&settings);
        if self.databases > databases {
            let cure = match self.databases {
                count @ ..=DATABASES_MAX => {
                    format!("run `{holdfast} plan set --databases {count}`")
                }
                _ => format!("move them into one of the first {DATABASES_MAX}"),
            };
            findings.obstacle(format!(
                "there are keys in database {}, and this cluster has only {databases} databases: {cure}",
                self.databases - 1
            ));
        }
        if (1..self.bytes).contains(&settings.maxmemory) {
            findings.obstacle(format!(
                "the data take at least {}, and maxmemory is {}: run `{holdfast} resize --memory {}mb`",
                HumanBytes(self.bytes),
                HumanBytes(settings.maxmemory),
                (2 * self.bytes).div_ceil(1 << 20)
            ));
        }
    }
}
