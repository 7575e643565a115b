//! The configuration file of a proxy.
//!
//! An unknown key or a wrong value is refused with the file, the line and the key before any port is bound.

use holdfast_platform::config_file::{self, ConfigError, ConfigFile, Hex, Wrong};
use holdfast_platform::mtls::MtlsConfig;
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;
use std::path::PathBuf;

/// What a proxy needs to know to start; everything else comes from the sentinels.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Which cluster this proxy belongs to: 32 hexadecimal digits.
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
    /// Where clients connect with TLS (`rediss://`). Needs `tls-cert-file` and `tls-key-file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<SocketAddr>,
    /// Where clients connect without TLS. Default: nowhere. Passwords and data are readable on the
    /// network then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plain_listen: Option<SocketAddr>,
    /// Where Prometheus reads `/metrics`; also `/live` and `/ready`. Other proxies must reach it: with 0.0.0.0
    /// or [::] they are told the address that this machine has towards the sentinels.
    pub admin_listen: SocketAddr,
    /// Host and port that clients reach this proxy (or the balancer before it) under; named in
    /// CLUSTER SLOTS and SENTINEL replies. Default: the TLS (else the plain) listening address,
    /// which then must not be 0.0.0.0 or [::]. The TLS server name `NAME.HOST` chooses the instance NAME.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announce_host: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announce_port: Option<u16>,
    /// Port that clients without TLS are told, if `listen` and `plain-listen` are both given.
    /// Default: that of `plain-listen`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub announce_plain_port: Option<u16>,
    /// Clients come through a load balancer that begins each connection with a PROXY protocol header (version
    /// 2), so that CLIENT LIST and the log show their addresses and not the balancer's. A connection without
    /// one is closed: whoever reaches the port could claim any address. Default: false.
    #[serde(default)]
    pub proxy_protocol: bool,
    /// Certificate chain, PEM. Read again when the file changes; connections stay.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key, PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_key_file: Option<PathBuf>,
    /// Certificates, PEM. If given, clients must show a certificate signed by one of them, or an operator's of
    /// `internal-tls`, and no session is resumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_client_ca_file: Option<PathBuf>,
    /// Worker threads. Default (0): half the cores, 1 to 16. More serve more connections at
    /// once; each keeps its own links to every node.
    #[serde(default)]
    pub workers: usize,
    /// Most client connections of each instance, unless `CONFIG SET maxclients` says otherwise. Default: 4 for each MiB of
    /// `maxmemory`, at least 10,000. Each idle TLS connection costs up to 24 KiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub maxclients: Option<usize>,
    /// Most connections of each instance that have not authenticated; when one more comes, the oldest of them is closed.
    /// Each may send and leave unread 64 KiB. Default 500. More withstand more silent connections, and
    /// let them take more memory.
    #[serde(default = "default_strangers_max")]
    pub strangers_max: usize,
    /// What all clients together may make this proxy hold: requests that wait, queued transactions,
    /// unread replies and messages, bytes. Beyond it, whoever has more than 64 KiB unread is not served
    /// before it has read; at twice as much, the client that holds most is disconnected. Default
    /// 512 MiB, or an eighth of the machine's or container's memory if that is less. A single command or reply can be as long.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_bytes_max: Option<usize>,
    /// How long a request waits for a shard without a primary before its client gets an error,
    /// milliseconds. Default 10,000. Shorter than an election (2 s) makes failovers visible.
    #[serde(default = "default_hold_deadline_ms")]
    pub hold_deadline_ms: u64,
    /// Most bytes of requests that one worker holds for one shard; beyond it clients are not read
    /// from. Default 64 MiB, less if that of all workers and shards would be over an eighth of the memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_bytes_max: Option<usize>,
    /// How long running commands may finish after SIGTERM, milliseconds. Default 5,000.
    #[serde(default = "default_drain_ms")]
    pub drain_ms: u64,
    /// error, warn, info, debug or trace. Default: info.
    #[serde(default = "default_log_level")]
    pub log_level: String,
}

const MIB: usize = 1024 * 1024;

fn default_strangers_max() -> usize {
    500
}

fn default_hold_deadline_ms() -> u64 {
    10_000
}

fn default_drain_ms() -> u64 {
    5_000
}

fn default_log_level() -> String {
    "info".to_owned()
}

impl Config {
    /// The secret, from wherever it is configured.
    pub fn load_secret(&self) -> Result<[u8; 32], ConfigError> {
        config_file::load_secret(self.secret.as_ref(), self.secret_file.as_deref())
    }

    /// Host and port that clients are told; `bound` has the ports that were really bound.
    pub(crate) fn announced(&self, bound: SocketAddr) -> (String, u16) {
        let host = self.announce_host.clone().unwrap_or_else(|| bound.ip().to_string());
        (host, self.announce_port.unwrap_or_else(|| bound.port()))
    }

    /// `client-bytes-max` in a process that may use so much memory. Clients are cut off at twice as much, and buffers grow by doubling.
    pub(crate) fn client_budget(&self, memory: usize) -> usize {
        self.client_bytes_max.unwrap_or_else(|| (memory / 8).clamp(MIB, 512 * MIB))
    }

    /// Likewise `held-bytes-max`.
    pub(crate) fn hold_budget(&self, memory: usize, shards: usize) -> usize {
        let part = memory / 8 / self.worker_count() / shards.max(1);
        self.held_bytes_max.unwrap_or_else(|| part.clamp(MIB, 64 * MIB))
    }

    pub(crate) fn worker_count(&self) -> usize {
        match self.workers {
            0 => {
                std::thread::available_parallelism().map_or(1, |cores| default_workers(cores.get()))
            }
            workers => workers,
        }
    }
}

/// Each takes memory of the nodes, which may be small on large machines.
fn default_workers(cores: usize) -> usize {
    (cores / 2).clamp(1, 16)
}

impl ConfigFile for Config {
    fn check(&self) -> Result<(), Wrong> {
        config_file::check_secret(self.secret.as_ref(), self.secret_file.as_deref())?;
        config_file::check_sentinels(&self.sentinels)?;
        let Some(first) = self.listen.or(self.plain_listen) else {
            return Err(("listen", "give listen, plain-listen or both".to_owned()));
        };
        if self.listen.is_some() && (self.tls_cert_file.is_none() || self.tls_key_file.is_none()) {
            return Err(("listen", "TLS needs tls-cert-file and tls-key-file".to_owned()));
        }
        if self.announce_host.is_none() && first.ip().is_unspecified() {
            let reason = format!("{first} needs announce-host: clients are told to connect there");
            return Err((if self.listen.is_some() { "listen" } else { "plain-listen" }, reason));
        }
        if self.workers > 256 {
            return Err(("workers", "at most 256".to_owned()));
        }
        if self.maxclients == Some(0) {
            return Err(("maxclients", "must be at least 1".to_owned()));
        }
        if self.strangers_max < 10 {
            return Err(("strangers-max", "must be at least 10".to_owned()));
        }
        if self.client_bytes_max.is_some_and(|bytes| bytes < MIB) {
            return Err(("client-bytes-max", "must be at least 1 MiB".to_owned()));
        }
        if self.held_bytes_max.is_some_and(|bytes| bytes < MIB) {
            return Err(("held-bytes-max", "must be at least 1 MiB".to_owned()));
        }
        config_file::check_log_level(&self.log_level)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn sample() -> String {
        format!(
            "cluster-id = \"{}\"\nsecret = \"{}\"\nsentinels = [\"127.0.0.1:1\"]\n\
             listen = \"127.0.0.1:2\"\nadmin-listen = \"127.0.0.1:3\"\n\
             tls-cert-file = \"/c\"\ntls-key-file = \"/k\"\n",
            "0a".repeat(16),
            "0b".repeat(32)
        )
    }

    fn error(text: &str) -> String {
        Config::from_text(Path::new("proxy.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn a_file_survives_a_round_trip() {
        let config = Config::from_text(Path::new("x"), &sample()).unwrap();
        assert_eq!(config.load_secret().unwrap(), [11; 32]);
        let again = Config::from_text(Path::new("x"), &config.to_toml()).unwrap();
        assert_eq!(again.to_toml(), config.to_toml());
        assert!(!format!("{config:?}").contains("0b0b"));
    }

    #[test]
    fn budgets_fit_into_the_memory_unless_they_are_given() {
        let budgets = |lines: &str, memory_mib: usize| {
            let config = Config::from_text(Path::new("x"), &(sample() + lines)).unwrap();
            let memory = memory_mib * MIB;
            [config.client_budget(memory) / MIB, config.hold_budget(memory, 2) / MIB]
        };
        assert_eq!(budgets("workers = 2\n", 512), [64, 16]);
        assert_eq!(budgets("workers = 2\n", 16_384), [512, 64]);
        assert_eq!(
            budgets("client-bytes-max = 209715200\nheld-bytes-max = 52428800\n", 512),
            [200, 50]
        );
    }

    #[test]
    fn errors_name_file_line_and_key() {
        let text = error(&(sample() + "maxclient = 3\n"));
        assert!(text.starts_with("proxy.toml:8: ") && text.contains("maxclient"), "{text}");
        let text = error(&sample().replace("127.0.0.1:2", "0.0.0.0:2"));
        assert!(text.starts_with("proxy.toml:4: listen: "), "{text}");
        let text = error(&sample().replace("tls-key-file", "tls-client-ca-file"));
        assert!(text.starts_with("proxy.toml:4: listen: TLS needs"), "{text}");
        let text = error(&(sample() + "maxclients = 0\n"));
        assert!(text.starts_with("proxy.toml:8: maxclients: "), "{text}");
    }
}
