//! Modes, roles, and the `[internal-tls]` table of configuration files.

use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::path::PathBuf;

/// How a process secures its connections to the others. All files are PEM, and are read again when they change.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct MtlsConfig {
    /// Default: require.
    #[serde(default)]
    pub mode: Mode,
    /// The process's certificate chain.
    pub cert_file: PathBuf,
    /// Its private key. Default: in `cert-file`, so that both are replaced in one step.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_file: Option<PathBuf>,
    /// The authorities that are trusted: one, or several while one replaces another.
    pub ca_file: PathBuf,
}

/// Processes in neighbouring modes work together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Mode {
    /// Plain TCP.
    Off,
    /// TLS with whoever speaks it, plain TCP with the others. It keeps no attacker out.
    Accept,
    /// Nothing but TLS.
    #[default]
    Require,
}

impl std::str::FromStr for Mode {
    type Err = serde::de::value::Error;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Self::deserialize(serde::de::value::StrDeserializer::new(text))
    }
}

/// What the holder of a certificate is to the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    Sentinel,
    Node,
    Proxy,
    /// The command line.
    Operator,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 4] = [Self::Sentinel, Self::Node, Self::Proxy, Self::Operator];

    /// The subject alternative name that gives a certificate this role. It is never resolved.
    pub fn dns_name(self) -> String {
        format!("{self}.holdfast.internal")
    }

    pub(super) fn server_name(self) -> ServerName<'static> {
        self.dns_name().try_into().expect("the names of roles are DNS labels")
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Sentinel => "sentinel",
            Self::Node => "node",
            Self::Proxy => "proxy",
            Self::Operator => "operator",
        })
    }
}

/// Who is at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// It has shown a certificate.
    Certified(Role),
    /// It has shown none, and needs none: the cluster's secret alone decides.
    Unchecked,
    /// It has shown none, though one is required.
    Stranger,
}

impl Caller {
    /// Whether it may do what is reserved for `roles`.
    ///
    /// # Errors
    /// Why not.
    pub fn check(self, roles: &[Role]) -> Result<(), String> {
        match self {
            Self::Unchecked => Ok(()),
            Self::Certified(role) if roles.contains(&role) => Ok(()),
            Self::Certified(role) => Err(format!("not allowed for the role {role}")),
            Self::Stranger => Err("a certificate is required (internal-tls)".to_owned()),
        }
    }
}
