//! Access to a running cluster for the operator's commands.

pub(crate) mod scope;
pub(crate) mod uris;

use crate::client::{ClientCertificate, ClientTls, Connection, Endpoint, Uri};
use anyhow::Context;
use holdfast_backup::StoreConfig;
use holdfast_platform::mtls::{Mode, Mtls, MtlsConfig, Role, grpc};
use holdfast_platform::text_file;
use holdfast_proto::sentinel_client::SentinelClient;
use holdfast_proto::{instance, internal, v1};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The file from which the operator's commands learn about a cluster (`up` writes one).
#[derive(Serialize, Deserialize, Clone)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ClusterFile {
    /// 16 bytes as hexadecimal digits.
    pub cluster_id: String,
    /// The cluster's internal secret, 32 bytes as hexadecimal digits.
    pub secret: String,
    /// The sentinels' API addresses.
    pub sentinels: Vec<String>,
    /// What clients connect to.
    pub uris: Vec<String>,
    /// The sentinels' dashboards.
    #[serde(default)]
    pub dashboards: Vec<String>,
    /// Authority of the proxies' certificates.
    pub ca_cert: PathBuf,
    /// The operator's certificate for the sentinels. Relative paths begin at this file's folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub internal_tls: Option<MtlsConfig>,
    /// Where the cluster's backups are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<StoreConfig>,
}

impl ClusterFile {
    pub const NAME: &str = "cluster.toml";

    pub fn load(path: &Path) -> anyhow::Result<Self> {
        let text = text_file::read(path)
            .with_context(|| format!("read {} (is it a cluster's directory?)", path.display()))?;
        let mut file: Self =
            toml::from_str(&text).with_context(|| format!("{}", path.display()))?;
        if let (Some(tls), Some(folder)) = (&mut file.internal_tls, path.parent()) {
            for path in [&mut tls.cert_file, &mut tls.ca_file].into_iter().chain(&mut tls.key_file)
            {
                *path = folder.join(&path);
            }
        }
        // `init` names the place on the cluster's machines; the operator's own copy is beside this file.
        let beside = path.with_file_name("tls").join("ca.crt");
        if !file.ca_cert.exists() && beside.exists() {
            file.ca_cert = beside;
        }
        // That one is handed out again later, so it is the one to rotate, also on a machine that has both; unless it lacks a key.
        let beside = path.with_file_name("backup.key");
        if let Some(backup) = &mut file.backup
            && let Ok(own) = text_file::read(&beside)
            && let named = text_file::read(&backup.key_file).unwrap_or_default()
            && named.lines().all(|key| own.contains(key))
        {
            backup.key_file = beside;
        }
        Ok(file)
    }
}

/// Where the operator's commands find the cluster.
#[derive(clap::Args, Debug, Clone)]
pub struct ClusterArgs {
    /// The data directory of a cluster started by `up`, or a cluster file.
    #[arg(long, env = "HOLDFAST_CLUSTER", default_value = "holdfast-data", global = true)]
    pub cluster: PathBuf,
    /// The instance that the command is about [default: `default`; for `status` and `events`, all].
    #[arg(long, env = "HOLDFAST_INSTANCE", value_name = "NAME", global = true)]
    pub instance: Option<String>,
    /// Set by [`Self::resolve`].
    #[arg(skip)]
    pub(crate) resolved: Option<scope::Resolved>,
    /// Print JSON instead of tables.
    #[arg(long, global = true)]
    pub json: bool,
    /// Reach the proxies here, where their public addresses cannot be reached: in a container or pod.
    #[arg(
        long,
        env = "HOLDFAST_VIA",
        value_name = "HOST:PORT",
        value_delimiter = ',',
        global = true,
        hide_short_help = true
    )]
    pub via: Vec<String>,
    #[command(flatten)]
    pub certificate: ClientCertificate,
}

impl ClusterArgs {
    pub fn file(&self) -> anyhow::Result<ClusterFile> {
        ClusterFile::load(&self.path())
    }

    /// Where the cluster file is.
    pub(crate) fn path(&self) -> PathBuf {
        if self.cluster.is_dir() {
            self.cluster.join(ClusterFile::NAME)
        } else {
            self.cluster.clone()
        }
    }

    /// For requests about the instance, which see only its shards.
    pub fn access(&self) -> anyhow::Result<ClusterAccess> {
        let access = ClusterAccess::new(self.file()?)?;
        let client = match &self.resolved {
            Some(resolved) => access.client.for_instance_id(resolved.id),
            None => access.client.for_instance(self.instance_name()),
        };
        Ok(ClusterAccess { client, ..access })
    }

    /// For requests that must see the shards of all instances.
    pub(crate) fn installation(&self) -> anyhow::Result<ClusterAccess> {
        Ok(ClusterAccess::new(self.file()?)?.for_installation())
    }

    /// For the instance if one is named, else for the whole installation.
    pub(crate) fn widest_access(&self) -> anyhow::Result<ClusterAccess> {
        if self.instance.is_some() { self.access() } else { self.installation() }
    }

    /// A connection to the first proxy that answers, as the cluster's own user: it does not depend on passwords, which
    /// may have been changed.
    pub async fn connect(&self) -> anyhow::Result<Connection> {
        let mut last = anyhow::anyhow!("the cluster file names no URI");
        for endpoint in self.own_endpoints()? {
            match open(&endpoint).await {
                Ok(connection) => return Ok(connection),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// The same to each proxy that answers; at least one does.
    pub async fn connect_all(&self) -> anyhow::Result<Vec<Connection>> {
        let mut connections = Vec::new();
        let mut last = anyhow::anyhow!("the cluster file names no URI");
        for endpoint in self.own_endpoints()? {
            match open(&endpoint).await {
                Ok(connection) => connections.push(connection),
                Err(error) => last = error,
            }
        }
        if connections.is_empty() { Err(last) } else { Ok(connections) }
    }

    /// The proxies, for the cluster's own user.
    pub(crate) fn own_endpoints(&self) -> anyhow::Result<Vec<Endpoint>> {
        let file = self.file()?;
        let uris = file.uris.iter().map(|uri| as_internal_user(uri, &file, self.instance_name()));
        self.endpoints(&uris.collect::<anyhow::Result<Vec<_>>>()?)
    }

    /// The proxies at `uris`, or at the addresses of `--via`. Their certificates must still have the names in `uris`.
    pub(crate) fn endpoints(&self, uris: &[Uri]) -> anyhow::Result<Vec<Endpoint>> {
        let tls = uris.iter().any(|uri| uri.tls).then(|| self.tls()).transpose()?;
        if self.via.is_empty() {
            return Ok(uris.iter().map(|uri| Endpoint::new(uri.clone(), tls.clone())).collect());
        }
        let redirect = |(uri, via): (&Uri, &String)| {
            let via = Uri::parse(&format!("rediss://{via}")).context("--via")?;
            let mut tls = tls.clone();
            if let Some(tls) = &mut tls {
                tls.server_name = Some(uri.host.clone());
            }
            Ok(Endpoint::new(Uri { host: via.host, port: via.port, ..uri.clone() }, tls))
        };
        uris.iter().cycle().zip(&self.via).map(redirect).collect()
    }

    /// Proxies that demand client certificates accept the operator's internal one.
    pub(crate) fn tls(&self) -> anyhow::Result<ClientTls> {
        let file = self.file()?;
        let internal =
            file.internal_tls.filter(|tls| tls.mode != Mode::Off && tls.cert_file.exists());
        let own = match (&self.certificate, internal) {
            (ClientCertificate { client_cert: None, client_key: None }, Some(tls)) => {
                ClientCertificate { client_cert: Some(tls.cert_file), client_key: tls.key_file }
            }
            (given, _) => given.clone(),
        };
        ClientTls::showing(&own, Some(&file.ca_cert), false)
    }
}

/// `uri` for the cluster's own user, whom neither the rules of users nor a plan's limits hold back.
fn as_internal_user(uri: &str, file: &ClusterFile, instance: &str) -> anyhow::Result<Uri> {
    Ok(Uri {
        user: Some(instance::login(instance, internal::USER)),
        password: Some(internal::token(&decode_hex(&file.secret)?)),
        database: 0,
        ..Uri::parse(uri)?
    })
}

async fn open(endpoint: &Endpoint) -> anyhow::Result<Connection> {
    const TIMEOUT: Duration = Duration::from_secs(5);
    let opened = tokio::time::timeout(TIMEOUT, endpoint.open()).await;
    let opened = opened.unwrap_or_else(|_| Err(anyhow::anyhow!("no answer in time")));
    opened.with_context(|| {
        format!("connect to the proxy {}:{}", endpoint.uri.host, endpoint.uri.port)
    })
}

/// The sentinels of a cluster, with the secret that opens them.
pub struct ClusterAccess {
    client: SentinelClient,
    uris: Vec<String>,
}

impl ClusterAccess {
    pub fn from_file(path: &Path) -> anyhow::Result<Self> {
        Self::new(ClusterFile::load(path)?)
    }

    /// Fails if the file's id or secret is malformed, or its certificate cannot be used.
    pub fn new(file: ClusterFile) -> anyhow::Result<Self> {
        let cluster_id = decode_hex(&file.cluster_id).context("the cluster file's cluster-id")?;
        let secret = decode_hex(&file.secret).context("the cluster file's secret")?;
        let mtls = Mtls::follow(file.internal_tls.as_ref(), Role::Operator)?;
        let client = SentinelClient::new(cluster_id, secret, file.sentinels)
            .with_connector(grpc::connector(&mtls, Role::Sentinel));
        let client = client.acting_for(&author());
        Ok(Self { client, uris: file.uris })
    }

    /// The same with the topology, status and events of all instances.
    #[must_use]
    pub fn for_installation(self) -> Self {
        Self { client: self.client.for_installation(), ..self }
    }

    /// What clients connect to, as they were first told.
    pub fn uris(&self) -> &[String] {
        &self.uris
    }

    pub fn client(&self) -> &SentinelClient {
        &self.client
    }

    pub async fn status(&self) -> anyhow::Result<v1::StatusReply> {
        Ok(self.client.status().await?)
    }

    pub async fn topology(&self) -> anyhow::Result<v1::Topology> {
        self.status().await?.topology.context("the sentinel sent no topology")
    }

    pub async fn events_after(&self, after_id: u64) -> anyhow::Result<Vec<v1::Event>> {
        Ok(self.client.events(after_id, 0).await?.events)
    }

    pub async fn failover(&self, shard: u32, to_node: u64) -> anyhow::Result<v1::FailoverReport> {
        let reply = self.client.failover(shard, to_node).await?;
        reply.report.context("the sentinel sent no report")
    }

    pub async fn restart_replica(&self, shard: u32, node: u64) -> anyhow::Result<()> {
        self.client.restart_replica(shard, node).await?;
        Ok(())
    }

    /// Begins a backup; the same nonce again gives the same one.
    pub async fn begin_backup(&self, nonce: u64) -> anyhow::Result<v1::Backup> {
        self.client.begin_backup(nonce).await?.backup.context("the sentinel named no backup")
    }

    /// The last backups, and how the one under way goes.
    pub async fn backups(&self) -> anyhow::Result<v1::BackupsReply> {
        Ok(self.client.backups().await?)
    }

    pub async fn set_settings(
        &self,
        settings: impl IntoIterator<Item = (String, String)>,
    ) -> anyhow::Result<()> {
        self.client.set_settings(settings).await?;
        Ok(())
    }

    /// Every shard has a primary that serves now, not one remembered from before a restart, and a
    /// proxy has registered.
    pub async fn shards_serve(&self) -> bool {
        let Ok(status) = self.status().await else { return false };
        let Some(topology) = status.topology else { return false };
        let others = topology.instances.iter().filter_map(|instance| instance.spec.as_ref());
        let wanted = topology.spec.as_ref().map_or(1, |spec| spec.shards)
            + others.map(|spec| spec.shards).sum::<u32>();
        let serves = |shard: u32| {
            let up = status.nodes.iter().filter(|node| node.health() == v1::NodeHealth::Up);
            let mut replicas = up.flat_map(|node| &node.replicas);
            replicas.any(|replica| replica.shard == shard && replica.serving)
        };
        topology.shards.len() == wanted as usize
            && topology.filled_shards().all(|shard| serves(shard.id))
            && !topology.proxies.is_empty()
    }

    /// Every shard serves, and every proxy in `uris` accepts connections.
    pub async fn is_serving(&self) -> bool {
        if !self.shards_serve().await {
            return false;
        }
        for uri in &self.uris {
            let Ok(uri) = Uri::parse(uri) else { return false };
            let address = (uri.host.as_str(), uri.port);
            if tokio::net::TcpStream::connect(address).await.is_err() {
                return false;
            }
        }
        true
    }
}

/// Whom the history names beside what the command did.
fn author() -> String {
    let names = ["USER", "LOGNAME"].into_iter().filter_map(|name| std::env::var(name).ok());
    let name = names.into_iter().find(|name| !name.is_empty());
    format!("cli:{}", name.unwrap_or_else(|| rustix::process::getuid().as_raw().to_string()))
}

/// The specification and settings of the cluster now.
pub(crate) async fn present_spec(cluster: &ClusterArgs) -> anyhow::Result<v1::ClusterSpec> {
    cluster.access()?.topology().await?.spec.context("the cluster is not bootstrapped yet")
}

pub fn decode_hex(text: &str) -> anyhow::Result<Vec<u8>> {
    hex::decode(text).context("not an even number of hexadecimal digits")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_operators_own_copies_of_keys_go_first_unless_they_lack_one() {
        let folder = tempfile::tempdir().unwrap();
        let [path, own, named] =
            [ClusterFile::NAME, "backup.key", "named"].map(|it| folder.path().join(it));
        let text = "cluster-id = ''\nsecret = ''\nsentinels = []\nuris = []\nca-cert = 'ca'\n[backup]\nstore = 'file:///b'";
        std::fs::write(&path, format!("{text}\nkey-file = '{}'", named.display())).unwrap();
        let taken = || ClusterFile::load(&path).unwrap().backup.unwrap().key_file;
        assert_eq!(taken(), named);
        std::fs::write(&own, "bb\naa\n").unwrap();
        assert_eq!(taken(), own);
        for (keys, expected) in [("aa\n", &own), ("cc\naa\n", &named)] {
            std::fs::write(&named, keys).unwrap();
            assert_eq!(&taken(), expected);
        }
    }
}
