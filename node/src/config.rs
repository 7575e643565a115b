//! The configuration file of a node.
//!
//! An unknown key or a wrong value is refused with the file, the line and the key before anything is opened or bound.

use crate::shared::loops::LOOPS_MAX;
use holdfast_backup::StoreConfig;
use holdfast_platform::config_file::{self, ConfigError, ConfigFile, Hex, Wrong};
use holdfast_platform::mtls::MtlsConfig;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;

/// What a node needs to know to start; everything else comes from the sentinels.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Which cluster this node belongs to: 32 hexadecimal digits.
    pub cluster_id: Hex<16>,
    /// What the processes of the cluster prove their membership with: 64 hexadecimal digits.
    /// Exactly one of this and `secret-file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Hex<32>>,
    /// A file with the secret's hexadecimal digits, so that this file can be public.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// Mutual TLS with the other processes. Default: off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal_tls: Option<MtlsConfig>,
    /// Addresses (`host:port`) of the sentinels' API; one that answers is enough.
    pub sentinels: Vec<String>,
    /// Holds the log, the checkpoints and this node's identity; made if missing. One process at a
    /// time, and never a copy of another node's.
    pub data_dir: PathBuf,
    /// Where proxies connect.
    pub link_listen: SocketAddr,
    /// Where other nodes connect for replication.
    pub peer_listen: SocketAddr,
    /// Where sentinels watch this node.
    pub heartbeat_listen: SocketAddr,
    /// Where sentinels send orders and other nodes fetch checkpoints.
    pub control_listen: SocketAddr,
    /// Where Prometheus reads `/metrics`.
    pub metrics_listen: SocketAddr,
    /// The host that the others reach this node under. Default: the host of each listening
    /// address, which then must not be 0.0.0.0 or [::].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub advertise_host: Option<String>,
    /// What `status`, events and the dashboard call this node, and operators' commands accept for it: letters,
    /// digits, `-`, `_` and `.`, beginning with a letter. Default: its host.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    /// Failure domain of this machine (rack, availability zone); replicas of a shard are spread
    /// over zones. Default: none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub zone: String,
    /// Consensus loops, among which the shards are divided. Default: one for every four processors, up to 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loops: Option<usize>,
    /// error, warn, info, debug or trace. Default: info.
    #[serde(default = "default_log_level")]
    pub log_level: String,
    /// Where this node stores backups. Default: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<StoreConfig>,
}

fn default_log_level() -> String {
    "info".to_owned()
}

impl Config {
    /// The secret, from wherever it is configured.
    pub fn load_secret(&self) -> Result<[u8; 32], ConfigError> {
        config_file::load_secret(self.secret.as_ref(), self.secret_file.as_deref())
    }

    /// A loop keeps about four processors busy: its own, one for its links, and those of its shards' executors.
    pub(crate) fn loop_count(&self) -> usize {
        let processors = || std::thread::available_parallelism().map_or(1, usize::from);
        self.loops.unwrap_or_else(|| (processors() / 4).clamp(1, 8))
    }

    /// The address that others use for a listening address.
    pub fn advertised(&self, bound: SocketAddr) -> String {
        match &self.advertise_host {
            Some(host) if host.contains(':') => format!("[{host}]:{}", bound.port()),
            Some(host) => format!("{host}:{}", bound.port()),
            None => bound.to_string(),
        }
    }
}

impl ConfigFile for Config {
    fn check(&self) -> Result<(), Wrong> {
        config_file::check_secret(self.secret.as_ref(), self.secret_file.as_deref())?;
        config_file::check_sentinels(&self.sentinels)?;
        config_file::check_log_level(&self.log_level)?;
        if self.loops.is_some_and(|loops| !(1..=LOOPS_MAX).contains(&loops)) {
            return Err(("loops", format!("1 to {LOOPS_MAX}")));
        }
        if !self.name.is_empty() && !is_name(&self.name) {
            let text = "up to 63 letters, digits, '-', '_' or '.', beginning with a letter";
            return Err(("name", text.to_owned()));
        }
        let listens = [
            ("link-listen", self.link_listen),
            ("peer-listen", self.peer_listen),
            ("heartbeat-listen", self.heartbeat_listen),
            ("control-listen", self.control_listen),
        ];
        for (key, address) in listens {
            if self.advertise_host.is_none() && address.ip().is_unspecified() {
                return Err((key, format!("{address} needs advertise-host: others must reach it")));
            }
        }
        Ok(())
    }
}

/// One word that cannot be taken for a node's id or address.
fn is_name(text: &str) -> bool {
    text.len() <= 63
        && text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn sample() -> String {
        format!(
            "cluster-id = \"{}\"\nsecret = \"{}\"\nsentinels = [\"127.0.0.1:1\"]\ndata-dir = \"/tmp/x\"\n\
             link-listen = \"127.0.0.1:2\"\npeer-listen = \"127.0.0.1:3\"\n\
             heartbeat-listen = \"127.0.0.1:4\"\ncontrol-listen = \"127.0.0.1:5\"\n\
             metrics-listen = \"127.0.0.1:6\"\n",
            "0a".repeat(16),
            "0b".repeat(32)
        )
    }

    fn error(text: &str) -> String {
        Config::from_text(Path::new("node.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn a_name_is_one_word_and_no_number() {
        let named = |name: &str| format!("name = {name:?}\n{}", sample());
        assert_eq!(Config::from_text(Path::new("x"), &named("node-4")).unwrap().name, "node-4");
        for name in ["4", "node 4", "db:7001", &"a".repeat(64)] {
            assert!(error(&named(name)).contains("beginning with a letter"), "{name}");
        }
    }

    #[test]
    fn a_file_survives_a_round_trip() {
        let config = Config::from_text(Path::new("x"), &sample()).unwrap();
        assert_eq!(config.cluster_id.0, [10; 16]);
        assert_eq!(config.load_secret().unwrap(), [11; 32]);
        let again = Config::from_text(Path::new("x"), &config.to_toml()).unwrap();
        assert_eq!(again.to_toml(), config.to_toml());
        assert!(!format!("{config:?}").contains("0b0b"));
    }

    #[test]
    fn errors_name_file_line_and_key() {
        let unknown = sample() + "data-dri = \"/x\"\n";
        let text = error(&unknown);
        assert!(text.starts_with("node.toml:10: ") && text.contains("data-dri"), "{text}");
        let text = error(&sample().replace("127.0.0.1:3", "nonsense"));
        assert!(text.starts_with("node.toml:6: "), "{text}");
        let text = error(&sample().replace("\"127.0.0.1:1\"", "\"nowhere\""));
        assert!(text.starts_with("node.toml:3: sentinels: "), "{text}");
        let text = error(&sample().replace("0a0a", "zz"));
        assert!(text.starts_with("node.toml:1: "), "{text}");
        let text = error(&sample().replace("127.0.0.1:3", "0.0.0.0:3"));
        assert!(text.contains("advertise-host"), "{text}");
    }
}
