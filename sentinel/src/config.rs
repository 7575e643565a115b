//! The configuration file of a sentinel.
//!
//! An unknown key or a wrong value is refused with the file, the line and the key before anything is opened or bound.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use holdfast_platform::config_file::{self, ConfigError, ConfigFile, Hex, Wrong};
use holdfast_platform::mtls::MtlsConfig;
use holdfast_platform::random;
use holdfast_proto::command::Edition;
use holdfast_proto::{parameters, v1};
use serde::{Deserialize, Serialize};

use crate::raft::cipher::Cipher;

use crate::raft::bootstrap::SENTINEL_MAX;

/// What a sentinel needs to know to start. All sentinels of a cluster have the same `[cluster]`
/// and `[[members]]` parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Config {
    /// Which of `[[members]]` this one is.
    pub id: u64,
    /// Which cluster this sentinel belongs to: 32 hexadecimal digits.
    pub cluster_id: Hex<16>,
    /// What the processes of the cluster prove their membership with: 64 hexadecimal digits.
    /// Exactly one of this and `secret-file`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret: Option<Hex<32>>,
    /// A file with the secret's hexadecimal digits, so that this file can be public.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_file: Option<PathBuf>,
    /// Files with the secrets before this one, to decrypt what the data folders hold from then.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_secret_files: Vec<PathBuf>,
    /// Mutual TLS with the other processes. Default: off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal_tls: Option<MtlsConfig>,
    /// Holds the metadata log and its snapshots; made if missing. Never a copy of another's.
    pub data_dir: PathBuf,
    /// Where nodes, proxies, operators and the other sentinels connect (gRPC).
    pub api_listen: SocketAddr,
    /// Where the other sentinels connect for replication of the metadata.
    pub peer_listen: SocketAddr,
    /// Where Prometheus reads `/metrics`. Default: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics_listen: Option<SocketAddr>,
    /// Where operators reach the dashboard and the HTTP API. Default: nowhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dashboard: Option<Dashboard>,
    /// Shards are placed once this many nodes have registered, so that the first ones do not get
    /// everything. Default: as many as a shard has replicas, which is also the least.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expected_nodes: Option<u32>,
    /// error, warn, info, debug or trace. Default: info.
    #[serde(default = "default_log_level")]
    pub log_level: String,
    /// What the cluster is to be. Read once, when the cluster is founded.
    pub cluster: ClusterConfig,
    /// All sentinels: 1, 3 or 5. A cluster with fewer than three has no failover while one is down.
    pub members: Vec<Member>,
}

/// The dashboard and the API behind it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Dashboard {
    /// Its port. Without a certificate only an address of this machine is taken: operators send their tokens there.
    pub listen: SocketAddr,
    /// Certificate chain, PEM. Read again when the file changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_cert_file: Option<PathBuf>,
    /// Private key, PEM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls_key_file: Option<PathBuf>,
}

impl Dashboard {
    fn check(&self) -> Result<(), Wrong> {
        let text = match (&self.tls_cert_file, &self.tls_key_file) {
            (Some(_), Some(_)) => return Ok(()),
            (None, None) if self.listen.ip().is_loopback() => return Ok(()),
            (None, None) => format!(
                "{} needs tls-cert-file and tls-key-file: operators' tokens must not cross a network in clear text",
                self.listen
            ),
            _ => "give both tls-cert-file and tls-key-file, or none".to_owned(),
        };
        Err(("dashboard", text))
    }
}

/// The shape of a new cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ClusterConfig {
    /// 1 to 64. More shards use more cores; each needs its own log and threads on every replica.
    pub shards: u32,
    /// Copies of each shard, on as many nodes: 1, 2, 3 or 5. With n copies, (n - 1) / 2 may be
    /// lost while the shard goes on.
    pub replicas: u32,
    /// Redis databases (`SELECT`). Default: 16.
    #[serde(default = "default_databases")]
    pub databases: u32,
    /// When writes reach the disk. Default: aof-always; the other modes can lose acknowledged writes.
    #[serde(default)]
    pub persistence: Persistence,
    /// Password of the user "default"; empty means none.
    #[serde(default)]
    pub password: Password,
    /// Parameters with the names of redis.conf, as far as they are supported.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, String>,
}

/// One sentinel as the others reach it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Member {
    /// From 1; names the sentinel for ever.
    pub id: u64,
    /// `host:port` of its API.
    pub api_addr: String,
    /// `host:port` of its metadata replication.
    pub peer_addr: String,
    /// Where browsers reach its dashboard: the other sentinels' pages offer it when their own stops answering.
    /// Default: its host, with the scheme and port of this sentinel's dashboard.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dashboard_url: Option<String>,
}

/// When a write is on disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Persistence {
    /// Never: memory of a majority only.
    None,
    /// In snapshots.
    Rdb,
    /// Within a second, and at once in the memory of a majority.
    AofEverysec,
    /// On a majority before it is answered.
    #[default]
    AofAlways,
}

impl From<Persistence> for v1::PersistenceMode {
    fn from(mode: Persistence) -> Self {
        match mode {
            Persistence::None => Self::None,
            Persistence::Rdb => Self::Rdb,
            Persistence::AofEverysec => Self::AofEverysec,
            Persistence::AofAlways => Self::AofAlways,
        }
    }
}

/// Does not print.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl Config {
    /// The secret, from wherever it is configured.
    pub fn load_secret(&self) -> Result<[u8; 32], ConfigError> {
        config_file::load_secret(self.secret.as_ref(), self.secret_file.as_deref())
    }

    /// The keys of the data folder.
    pub(crate) fn load_cipher(&self) -> Result<Cipher, ConfigError> {
        let former =
            self.former_secret_files.iter().map(|file| config_file::load_secret(None, Some(file)));
        let secrets: Result<Vec<_>, _> = [self.load_secret()].into_iter().chain(former).collect();
        secrets.map(Cipher::new)
    }

    /// How many nodes to wait for before shards are placed.
    pub fn founding_nodes(&self) -> u32 {
        self.expected_nodes.unwrap_or(0).max(self.cluster.replicas)
    }

    /// This sentinel as the others reach it.
    pub(crate) fn own(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.id)
    }

    /// The addresses of the other sentinels' dashboards, as far as they are known.
    pub(crate) fn other_dashboards(&self, dashboard: &Dashboard) -> Vec<String> {
        let host = |member: &Member| Some(member.api_addr.rsplit_once(':')?.0.to_owned());
        // One without a certificate listens on loopback; on this host the port is taken.
        let by_default = |member: &Member| {
            let other = host(member).filter(|_| dashboard.tls_cert_file.is_some());
            let other = other.filter(|other| Some(other) != self.own().and_then(host).as_ref())?;
            Some(format!("https://{other}:{}", dashboard.listen.port()))
        };
        let others = self.members.iter().filter(|member| member.id != self.id);
        others.filter_map(|it| it.dashboard_url.clone().or_else(|| by_default(it))).collect()
    }

    /// All sentinels, for the metadata.
    pub fn sentinels(&self) -> Vec<v1::SentinelInfo> {
        let info = |m: &Member| v1::SentinelInfo {
            id: m.id,
            peer_addr: m.peer_addr.clone(),
            api_addr: m.api_addr.clone(),
        };
        self.members.iter().map(info).collect()
    }

    /// The specification that the cluster is founded with.
    pub fn spec(&self) -> v1::ClusterSpec {
        let persistence = v1::PersistenceMode::from(self.cluster.persistence);
        let mut settings = self.settings().unwrap_or_default();
        // Stored, since a cluster without it goes on reporting the version that it always has.
        let edition = Edition::OF_NEW_CLUSTERS.name().to_owned();
        settings.entry("compatibility".to_owned()).or_insert(edition);
        v1::ClusterSpec {
            shards: self.cluster.shards,
            replicas: self.cluster.replicas,
            databases: self.cluster.databases,
            persistence: persistence.into(),
            settings: settings.into_iter().collect(),
            password: self.cluster.password.0.clone(),
            users: std::collections::HashMap::new(),
            // Only that of the sentinel which founds the cluster is taken.
            hash_seed: random::number(),
            memory_shares: 0,
            raised_databases: 0,
            instance: 0,
        }
    }

    /// In the only form that nodes and proxies read.
    fn settings(&self) -> Result<BTreeMap<String, String>, String> {
        let settings = parameters::check_all(&self.cluster.settings, |_| None)?;
        if settings.contains_key(parameters::REQUIREPASS) {
            return Err("'requirepass' is called `password` here, in [cluster]".to_owned());
        }
        Ok(settings)
    }

    fn check_members(&self) -> Result<(), Wrong> {
        if ![1, 3, 5].contains(&self.members.len()) {
            let text = format!("there must be 1, 3 or 5 sentinels, not {}", self.members.len());
            return Err(("members", text));
        }
        let mut ids: Vec<u64> = self.members.iter().map(|m| m.id).collect();
        ids.sort_unstable();
        ids.dedup();
        if ids.len() != self.members.len() || !ids.iter().all(|id| (1..=SENTINEL_MAX).contains(id))
        {
            let text = format!("ids must be distinct and from 1 to {SENTINEL_MAX}");
            return Err(("members", text));
        }
        if !ids.contains(&self.id) {
            return Err(("id", format!("no member has the id {}", self.id)));
        }
        for member in &self.members {
            let is_web = |url: &&String| url.starts_with("https://") || url.starts_with("http://");
            if let Some(url) = member.dashboard_url.as_ref().filter(|url| !is_web(url)) {
                return Err(("dashboard-url", format!("{url:?} does not begin with https://")));
            }
            for (key, addr) in [("api-addr", &member.api_addr), ("peer-addr", &member.peer_addr)] {
                let port = addr.rsplit_once(':').map(|(_, port)| port.parse::<u16>());
                if !matches!(port, Some(Ok(_))) {
                    return Err((key, format!("{addr:?} is not host:port")));
                }
            }
        }
        Ok(())
    }
}

impl ConfigFile for Config {
    fn check(&self) -> Result<(), Wrong> {
        config_file::check_secret(self.secret.as_ref(), self.secret_file.as_deref())?;
        config_file::check_log_level(&self.log_level)?;
        self.check_members()?;
        self.dashboard.as_ref().map_or(Ok(()), Dashboard::check)?;
        let cluster = &self.cluster;
        self.settings().map_err(|reason| ("settings", reason))?;
        holdfast_proto::acl::check_login("password", &cluster.password.0)
            .map_err(|reason| ("password", reason))?;
        if !(1..=64).contains(&cluster.shards) {
            return Err(("shards", format!("must be 1 to 64, not {}", cluster.shards)));
        }
        if ![1, 2, 3, 5].contains(&cluster.replicas) {
            return Err(("replicas", format!("must be 1, 2, 3 or 5, not {}", cluster.replicas)));
        }
        if !(1..=1024).contains(&cluster.databases) {
            return Err(("databases", format!("must be 1 to 1024, not {}", cluster.databases)));
        }
        Ok(())
    }
}

fn default_log_level() -> String {
    "info".to_owned()
}

fn default_databases() -> u32 {
    16
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    fn sample() -> String {
        format!(
            "id = 1\ncluster-id = \"{}\"\nsecret = \"{}\"\ndata-dir = \"/tmp/x\"\n\
             api-listen = \"127.0.0.1:1\"\npeer-listen = \"127.0.0.1:2\"\n\n\
             [cluster]\nshards = 2\nreplicas = 3\npassword = \"s3cret\"\n\n\
             [[members]]\nid = 1\napi-addr = \"127.0.0.1:1\"\npeer-addr = \"127.0.0.1:2\"\n",
            "0a".repeat(16),
            "0b".repeat(32)
        )
    }

    fn error(text: &str) -> String {
        Config::from_text(Path::new("sentinel.toml"), text).unwrap_err().to_string()
    }

    #[test]
    fn a_file_survives_a_round_trip_and_secrets_do_not_print() {
        let config = Config::from_text(Path::new("x"), &sample()).unwrap();
        assert_eq!(config.spec().persistence(), v1::PersistenceMode::AofAlways);
        let again = Config::from_text(Path::new("x"), &config.to_toml()).unwrap();
        assert_eq!(again.to_toml(), config.to_toml());
        let printed = format!("{config:?}");
        assert!(!printed.contains("0b0b") && !printed.contains("s3cret"), "{printed}");
    }

    #[test]
    fn a_cluster_is_founded_with_settings_as_nodes_read_them() {
        let with = |line: &str| format!("{}[cluster.settings]\n{line}\n", sample());
        let config = Config::from_text(Path::new("x"), &with("maxmemory = \"4gb\"")).unwrap();
        assert_eq!(config.spec().settings["maxmemory"], "4294967296");
        assert!(error(&with("requirepass = \"x\"")).contains("`password`"));
    }

    #[test]
    fn a_new_cluster_reports_redis_7_4_unless_told_otherwise() {
        let edition = |text: &str| {
            let spec = Config::from_text(Path::new("x"), text).unwrap().spec();
            parameters::ClusterSettings::of(&spec).compatibility
        };
        assert_eq!(edition(&sample()), Edition::Redis74);
        let chosen = format!("{}[cluster.settings]\ncompatibility = \"7.2\"\n", sample());
        assert_eq!(edition(&chosen), Edition::Redis72);
    }

    #[test]
    fn errors_name_file_line_and_key() {
        let cases = [
            ("data-dir", "data-dri", 4),
            ("127.0.0.1:2\"\n\n", "nonsense\"\n\n", 6),
            ("replicas = 3", "replicas = 4", 10),
            ("id = 1\ncluster", "id = 7\ncluster", 1),
            ("api-addr = \"127.0.0.1:1\"", "api-addr = \"nowhere\"", 15),
            ("shards = 2", "shards = \"two\"", 9),
            ("s3cret", &"x".repeat(16_385), 11),
        ];
        for (good, bad, line) in cases {
            let text = error(&sample().replacen(good, bad, 1));
            assert!(text.starts_with(&format!("sentinel.toml:{line}: ")), "{text}");
        }
        let two = sample() + "[[members]]\nid = 2\napi-addr = \"h:1\"\npeer-addr = \"h:2\"\n";
        assert!(error(&two).contains("1, 3 or 5"), "{}", error(&two));
    }

    #[test]
    fn a_dashboard_beyond_this_machine_needs_a_certificate() {
        let with = |listen: &str, more: &str| {
            let text = format!("{}[dashboard]\nlisten = \"{listen}\"\n{more}", sample());
            Config::from_text(Path::new("sentinel.toml"), &text).map_err(|error| error.to_string())
        };
        let files = "tls-cert-file = \"/c\"\ntls-key-file = \"/k\"\n";
        assert!(with("127.0.0.1:1", "").is_ok() && with("0.0.0.0:1", files).is_ok());
        let refused = with("0.0.0.0:1", "").unwrap_err();
        assert!(refused.starts_with("sentinel.toml:17: dashboard: "), "{refused}");
        assert!(with("127.0.0.1:1", "tls-cert-file = \"/c\"\n").is_err());
    }

    #[test]
    fn the_other_dashboards_are_configured_or_at_the_same_port() {
        let member = |id, more| {
            format!("[[members]]\nid = {id}\napi-addr = 's{id}:1'\npeer-addr = 's{id}:2'\n{more}\n")
        };
        let text = sample() + &member(2, "") + &member(3, "dashboard-url = 'https://third'");
        let config = Config::from_text(Path::new("x"), &text).unwrap();
        let (listen, file) = ("0.0.0.0:8443".parse().unwrap(), Some(PathBuf::from("tls.pem")));
        let dashboard = Dashboard { listen, tls_cert_file: file.clone(), tls_key_file: file };
        assert_eq!(config.other_dashboards(&dashboard), ["https://s2:8443", "https://third"]);
        assert!(error(&text.replace("https://", "javascript:")).contains("dashboard-url"));
    }
}
