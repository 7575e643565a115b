//! The servers that an import reads: one, or the primaries of a Redis Cluster.

use super::tls::SourceTls;
use crate::client::{ClientTls, Connection, Uri};
use crate::load::{Target, call};
use anyhow::{Context, anyhow, ensure};
use holdfast_proto::resp::reply::Value;
use holdfast_proto::slot::{SLOT_COUNT, Slot};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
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
    /// What CLUSTER NODES said of them.
    members: String,
    /// Of one that is not of a cluster; the same for all clones.
    successor: Arc<Mutex<Option<Successor>>>,
}

/// Who has taken the place of the server that was named.
#[derive(Clone)]
struct Successor {
    uri: Uri,
    run_id: String,
    history: String,
}

/// Where replicas lead from one server on.
struct Chain {
    primary: Uri,
    info: Info,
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

    /// Each field that begins so, without that beginning, and its value.
    pub(super) fn fields(&self, prefix: &str) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(move |line| line.strip_prefix(prefix)?.split_once(':'))
    }

    pub(super) fn is_holdfast(&self) -> bool {
        !self.field("holdfast_version").is_empty()
    }

    /// Whether the server has this history of replication, or had it before its last promotion.
    pub(super) fn continues(&self, history: &str) -> bool {
        [self.field("master_replid"), self.field("master_replid2")].contains(&history)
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
pub(super) async fn discover(uri: &str, options: &SourceTls) -> anyhow::Result<Vec<Source>> {
    let uri = Uri { database: 0, ..Uri::parse(uri)? };
    let tls = uri.tls.then(|| options.client()).transpose()?;
    let seed = Source::alone(uri, tls);
    let info = tokio::time::timeout(2 * ANSWER_TIMEOUT, seed.info()).await;
    let info = info.unwrap_or_else(|_| Err(anyhow!("{} does not answer", seed.name())));
    let info = info.map_err(|error| anyhow!("{error:#}: {}", options.cure(&seed.uri, &error)))?;
    match info.field("cluster_enabled") {
        "1" if !info.is_holdfast() => {
            seed.primaries_of_cluster().await.with_context(|| seed.name())
        }
        _ => Ok(vec![seed]),
    }
}

impl Source {
    /// One that is not known to be of a cluster.
    pub(super) fn alone(uri: Uri, tls: Option<ClientTls>) -> Self {
        Self {
            uri,
            tls,
            slots: Vec::new(),
            nodes: Vec::new(),
            members: String::new(),
            successor: Arc::default(),
        }
    }

    /// For commands to the server that was discovered.
    pub(super) fn target(&self) -> Arc<Target> {
        Arc::new(Target::one(self.uri.clone(), self.tls.clone()))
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
        if !self.slots.is_empty() {
            return Ok(self.chain_from(self.named_primary().await?).await?.primary);
        }
        let successor = || self.successor.lock().unwrap_or_else(PoisonError::into_inner);
        let known = successor().clone();
        let Chain { primary, info } = match known {
            Some(known) => self.chain_after_failover(&known).await?,
            None => self.chain_from(self.uri.clone()).await?,
        };
        *successor() = (primary != self.uri).then(|| Successor {
            uri: primary.clone(),
            run_id: info.field("run_id").to_owned(),
            history: info.field("master_replid").to_owned(),
        });
        Ok(primary)
    }

    /// Never guesses between two primaries: one that has restarted, or was retired, is a primary with old data.
    async fn chain_after_failover(&self, known: &Successor) -> anyhow::Result<Chain> {
        let ask = async |uri: &Uri| {
            tokio::time::timeout(ANSWER_TIMEOUT, self.chain_from(uri.clone())).await?
        };
        let leads_on = |chain: &Chain, from: &Uri| {
            chain.primary != *from
                && (chain.primary == known.uri || chain.info.continues(&known.history))
        };
        let of_successor = match ask(&known.uri).await {
            Ok(chain) if chain.info.field("run_id") == known.run_id => return Ok(chain),
            Ok(chain) if leads_on(&chain, &known.uri) => return Ok(chain),
            other => other,
        };
        let why = match (of_successor, ask(&self.uri).await) {
            (_, Ok(chain)) if leads_on(&chain, &self.uri) => return Ok(chain),
            (Ok(_), _) => anyhow!("it has restarted, or has other data"),
            (Err(error), _) => error,
        };
        let Uri { host, port, .. } = &known.uri;
        Err(anyhow!(
            "{host}:{port} has replaced {} and is waited for ({why:#}). If the primary is in doubt, start \
             the import again and name it",
            self.name()
        ))
    }

    async fn chain_from(&self, first: Uri) -> anyhow::Result<Chain> {
        /// Each failover may leave the former primary one step further away.
        const STEPS_MAX: usize = 16;
        let mut server = Self::alone(first, self.tls.clone());
        let mut info = server.info().await?;
        for _ in 0..STEPS_MAX {
            let Ok(port) = info.field("master_port").parse() else {
                return Ok(Chain { primary: server.uri, info });
            };
            let replica = server.name();
            ensure!(
                port != 0,
                "a FAILOVER of {replica} has chosen this import as successor: FAILOVER ABORT there, and name one with TO"
            );
            (server.uri.host, server.uri.port) = (info.field("master_host").to_owned(), port);
            let next = server.info().await?;
            // The address is the replica's, and may mean another server here.
            ensure!(
                next.continues(info.field("master_replid")),
                "{replica} is a replica of {}, but what answers there has other data",
                server.name()
            );
            info = next;
        }
        Err(anyhow!("the primary of {} is not found: all are replicas", self.name()))
    }

    async fn primaries_of_cluster(&self) -> anyhow::Result<Vec<Self>> {
        let (mut primaries, members) =
            (self.primaries_known_to(&self.uri).await?, self.members().await?);
        for primary in &mut primaries {
            primary.check_member(&members).await?;
            primary.members.clone_from(&members);
        }
        Ok(primaries)
    }

    async fn members(&self) -> anyhow::Result<String> {
        let mut server = Connection::open(&self.uri, self.tls.as_ref()).await?;
        let members = call(&mut server, &["CLUSTER", "NODES"]).await?;
        Ok(String::from_utf8_lossy(members.as_bytes().unwrap_or_default()).into_owned())
    }

    /// The addresses that a cluster announces may mean other servers here. `members`: its answer to CLUSTER NODES.
    async fn check_member(&self, members: &str) -> anyhow::Result<()> {
        let mut server = Connection::open(&self.uri, self.tls.as_ref()).await?;
        // Some services do not say.
        if let Value::Bulk(id) = server.call(&["CLUSTER", "MYID"]).await? {
            ensure!(
                members.contains(&*String::from_utf8_lossy(&id)),
                "what answers at {} is a node of another cluster",
                self.name()
            );
        }
        Ok(())
    }

    async fn named_primary(&self) -> anyhow::Result<Uri> {
        for node in &self.nodes {
            let node = Self::alone(node.clone(), self.tls.clone());
            let asked = async {
                node.check_member(&self.members).await?;
                anyhow::Ok((self.primaries_known_to(&node.uri).await?, node.members().await?))
            };
            if let Ok(Ok((primaries, members))) = tokio::time::timeout(ANSWER_TIMEOUT, asked).await
            {
                let same = primaries.into_iter().find(|primary| primary.slots == self.slots);
                let same = same.ok_or_else(|| Refusal(SLOTS_MOVE.to_owned()))?;
                same.check_member(&members).await?;
                return Ok(same.uri);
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
                    slots: vec![slots],
                    nodes: nodes.clone(),
                    ..Self::alone(uri, self.tls.clone())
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

    /// Answers one command of each connection with these fields; nothing while there are none.
    struct Server {
        uri: Uri,
        fields: Arc<Mutex<String>>,
    }

    impl Server {
        async fn start(first: &str) -> Self {
            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let uri = Uri::parse(&format!("redis://{}", listener.local_addr().unwrap())).unwrap();
            let server = Self { uri, fields: Arc::new(Mutex::new(first.to_owned())) };
            let fields = Arc::clone(&server.fields);
            tokio::spawn(async move {
                loop {
                    let mut stream = listener.accept().await.unwrap().0;
                    let info = fields.lock().unwrap().replace(' ', "\r\n");
                    if !info.is_empty() {
                        let answer = format!("${}\r\n{info}\r\n", info.len());
                        stream.write_all(answer.as_bytes()).await.unwrap();
                        drop(tokio::io::copy(&mut stream, &mut tokio::io::sink()).await);
                    }
                }
            });
            server
        }

        fn set(&self, fields: &str) {
            fields.clone_into(&mut self.fields.lock().unwrap());
        }

        /// What a replica of it says.
        fn followed(&self) -> String {
            format!("run_id:1 master_replid:a master_host:127.0.0.1 master_port:{}", self.uri.port)
        }
    }

    async fn assert_fails(source: &Source, with: &str) {
        let error = source.primary().await.err().unwrap().to_string();
        assert!(error.contains(with), "{error}");
    }

    #[tokio::test]
    async fn the_primary_is_found_at_the_end_of_a_chain_of_replicas() {
        let primary = Server::start("master_replid:b master_replid2:a").await;
        let second = Server::start(&primary.followed()).await;
        let first = Server::start(&second.followed()).await;
        let source = || Source::alone(first.uri.clone(), None);
        assert_eq!(source().primary().await.unwrap().port, primary.uri.port);
        primary.set("master_replid:c master_replid2:0");
        assert_fails(&source(), "has other data").await;
        first.set("master_host:127.0.0.1 master_port:0");
        assert_fails(&source(), "FAILOVER ABORT").await;
    }

    #[tokio::test]
    async fn a_former_primary_is_followed_again_only_if_its_successor_leads_to_it() {
        let successor = Server::start("run_id:2 master_replid:a").await;
        let named = Server::start(&successor.followed()).await;
        let source = Source::alone(named.uri.clone(), None);
        let found = async || source.clone().primary().await.unwrap().port;
        assert_eq!(found().await, successor.uri.port);
        named.set("master_replid:b master_replid2:a");
        assert_eq!(found().await, successor.uri.port);
        for away_or_restarted in ["", "run_id:3 master_replid:c"] {
            successor.set(away_or_restarted);
            assert_fails(&source, "is waited for").await;
        }
        let stranger = Server::start("master_replid:x").await;
        named.set(&stranger.followed().replace("replid:a", "replid:x"));
        assert_fails(&source, "is waited for").await;
        named.set("master_replid:b master_replid2:a");
        successor.set(&named.followed());
        assert_eq!(found().await, named.uri.port);
    }

    #[tokio::test]
    async fn a_node_of_another_cluster_at_an_announced_address_is_refused() {
        let node = Server::start("other").await;
        let source = Source::alone(node.uri.clone(), None);
        source.check_member("one,other").await.unwrap();
        assert!(source.check_member("one,two").await.is_err());
    }
}
