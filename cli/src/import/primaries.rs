//! The servers that an import reads: one, or the primaries of a Redis Cluster.

use crate::client::{ClientTls, Connection, Uri};
use crate::load::call;
use anyhow::{Context, anyhow, ensure};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

/// Then the next node is asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Two streams would change one key, in no known order.
pub(super) const SLOTS_MOVE: &str = "slots of the source cluster are moving or have moved; when they are at \
     rest, FLUSHALL here and begin the import again";

/// The source cannot be followed, now or later.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Refusal(pub(super) String);

/// A server to import from, or whichever takes its place in a failover.
#[derive(Clone)]
pub(super) struct Source {
    pub(super) uri: Uri,
    pub(super) tls: Option<ClientTls>,
    /// In order. Empty unless it is one of a cluster.
    pub(super) slots: Vec<RangeInclusive<u16>>,
    /// All nodes of its cluster.
    nodes: Vec<Uri>,
}

/// An answer to INFO.
pub(super) struct Info(String);

impl Info {
    pub(super) async fn of(server: &mut Connection) -> anyhow::Result<Self> {
        Ok(Self::new(&call(server, &["INFO"]).await?))
    }

    pub(super) fn new(text: &Value) -> Self {
        Self(String::from_utf8_lossy(text.as_bytes().unwrap_or_default()).into_owned())
    }

    /// Empty if there is no such field.
    pub(super) fn field(&self, name: &str) -> &str {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).unwrap_or("")
    }

    /// Each database in use with one of its figures, such as `keys`.
    pub(super) fn keyspace(&self, figure: &str) -> impl Iterator<Item = (u32, u64)> {
        self.0.lines().filter_map(move |line| {
            let (database, figures) = line.strip_prefix("db")?.split_once(':')?;
            let value =
                figures.split(',').find_map(|one| one.strip_prefix(figure)?.strip_prefix('='))?;
            Some((database.parse().ok()?, value.parse().ok()?))
        })
    }
}

/// The server at `uri`, or all primaries of its cluster in the order of their slots.
pub(super) async fn discover(uri: &str, cacert: Option<&Path>) -> anyhow::Result<Vec<Source>> {
    let uri = Uri { database: 0, ..Uri::parse(uri)? };
    let tls = uri.tls.then(|| ClientTls::new(cacert, false)).transpose()?;
    let seed = Source::alone(uri, tls);
    match seed.info().await?.field("cluster_enabled") {
        "1" => seed.primaries_known_to(&seed.uri).await.with_context(|| seed.name()),
        _ => Ok(vec![seed]),
    }
}

impl Source {
    /// One that is not known to be of a cluster.
    pub(super) fn alone(uri: Uri, tls: Option<ClientTls>) -> Self {
        Self { uri, tls, slots: Vec::new(), nodes: Vec::new() }
    }

    /// Host and port.
    pub(super) fn name(&self) -> String {
        format!("{}:{}", self.uri.host, self.uri.port)
    }

    /// Whether a key is this server's and not another primary's.
    pub(super) fn owns(&self, key: &[u8]) -> bool {
        self.slots.is_empty() || {
            let slot = Slot::of_key(key).get();
            self.slots.iter().any(|slots| slots.contains(&slot))
        }
    }

    /// Of the server that was discovered, whatever its role is by now.
    pub(super) async fn info(&self) -> anyhow::Result<Info> {
        let asked =
            async { Info::of(&mut Connection::open(&self.uri, self.tls.as_ref()).await?).await };
        asked.await.with_context(|| self.name())
    }

    /// Connects to the present primary, whose slots must be at rest.
    pub(super) async fn connect(&self) -> anyhow::Result<Connection> {
        let mut server = Connection::open(&self.primary().await?, self.tls.as_ref()).await?;
        if !self.slots.is_empty() {
            let nodes = call(&mut server, &["CLUSTER", "NODES"]).await?;
            let nodes = String::from_utf8_lossy(nodes.as_bytes().unwrap_or_default());
            ensure!(
                !nodes.contains("->-") && !nodes.contains("-<-"),
                Refusal(SLOTS_MOVE.to_owned())
            );
        }
        Ok(server)
    }

    /// Who takes the writes now. Never a replica: its stream does not begin with a database, and its pause holds nobody up.
    pub(super) async fn primary(&self) -> anyhow::Result<Uri> {
        /// Each failover may leave the former primary one step further away.
        const STEPS_MAX: usize = 16;
        let mut server = Self::alone(self.named_primary().await?, self.tls.clone());
        for _ in 0..STEPS_MAX {
            let info = server.info().await?;
            let Ok(port) = info.field("master_port").parse() else { return Ok(server.uri) };
            ensure!(
                port != 0,
                "a FAILOVER of {} has chosen this import as successor: FAILOVER ABORT there, and name one with TO",
                server.name()
            );
            (server.uri.host, server.uri.port) = (info.field("master_host").to_owned(), port);
        }
        Err(anyhow!("the primary of {} is not found: all are replicas", self.name()))
    }

    async fn named_primary(&self) -> anyhow::Result<Uri> {
        if self.slots.is_empty() {
            return Ok(self.uri.clone());
        }
        for node in &self.nodes {
            let asked = tokio::time::timeout(ANSWER_TIMEOUT, self.primaries_known_to(node));
            if let Ok(Ok(primaries)) = asked.await {
                let same = primaries.into_iter().find(|primary| primary.slots == self.slots);
                return Ok(same.ok_or_else(|| Refusal(SLOTS_MOVE.to_owned()))?.uri);
            }
        }
        Err(anyhow!("no node of the source cluster says who has its slots"))
    }

    async fn primaries_known_to(&self, node: &Uri) -> anyhow::Result<Vec<Self>> {
        let mut server = Connection::open(node, self.tls.as_ref()).await?;
        let reply = call(&mut server, &["CLUSTER", "SLOTS"]).await?;
        let ranges =
            reply.as_array().unwrap_or_default().iter().map(|range| parse_range(range, node));
        let mut ranges: Vec<_> =
            ranges.collect::<Option<_>>().context("CLUSTER SLOTS is not understood")?;
        ranges.sort_by_key(|(slots, _)| *slots.start());
        let covered: usize = ranges.iter().map(|(slots, _)| slots.len()).sum();
        ensure!(covered == usize::from(SLOT_COUNT), "its cluster serves only {covered} slots");
        let mut nodes: Vec<Uri> = ranges.iter().flat_map(|(_, nodes)| nodes.clone()).collect();
        nodes.sort_by_key(|node| (node.host.clone(), node.port));
        nodes.dedup();
        let mut primaries: Vec<Self> = Vec::new();
        for (slots, owners) in ranges {
            let uri = owners.into_iter().next().context("some slots have no primary")?;
            match primaries.iter_mut().find(|primary| primary.uri == uri) {
                Some(primary) => primary.slots.push(slots),
                None => primaries.push(Self {
                    uri,
                    tls: self.tls.clone(),
                    slots: vec![slots],
                    nodes: nodes.clone(),
                }),
            }
        }
        Ok(primaries)
    }
}

/// An element of CLUSTER SLOTS: the slots, their primary, its replicas.
fn parse_range(range: &Value, asked: &Uri) -> Option<(RangeInclusive<u16>, Vec<Uri>)> {
    let number = |value: &Value| u16::try_from(value.as_integer()?).ok();
    let address = |node: &Value| {
        let [host, port, ..] = node.as_array()? else { return None };
        let host = match host.as_bytes().unwrap_or_default() {
            b"" => asked.host.clone(),
            host => String::from_utf8_lossy(host).into_owned(),
        };
        Some(Uri { host, port: number(port)?, ..asked.clone() })
    };
    let [first, last, nodes @ ..] = range.as_array()? else { return None };
    Some((number(first)?..=number(last)?, nodes.iter().map(address).collect::<Option<_>>()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt as _;

    /// Answers INFO once.
    async fn server(info: String) -> Uri {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = Uri::parse(&format!("redis://{}", listener.local_addr().unwrap())).unwrap();
        tokio::spawn(async move {
            let mut stream = listener.accept().await.unwrap().0;
            stream.write_all(format!("${}\r\n{info}\r\n", info.len()).as_bytes()).await.unwrap();
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        });
        uri
    }

    #[tokio::test]
    async fn the_primary_is_found_at_the_end_of_a_chain_of_replicas() {
        let replica_of = |port| server(format!("master_host:127.0.0.1\r\nmaster_port:{port}\r\n"));
        let primary = server("role:master\r\n".to_owned()).await.port;
        let first = replica_of(replica_of(primary).await.port).await;
        assert_eq!(Source::alone(first, None).primary().await.unwrap().port, primary);
        let stuck = Source::alone(replica_of(0).await, None).primary().await;
        assert!(stuck.is_err_and(|error| error.to_string().contains("FAILOVER ABORT")));
    }
}
