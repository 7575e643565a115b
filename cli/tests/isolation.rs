//! Nothing of one instance is seen or changed from another, whatever command is sent.
//!
//! The *holder* has keys, channels and functions under the names that the *walker* uses, and [`MARK`] wherever a reply could show it.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use crate::clusters::soon;
use crate::content::{Content, call, content, texts};
use crate::instances::{create, installation, open, reply};
use holdfast_chaos_tests::harness::Cluster;
use holdfast_cli::client::{Connection, Uri};
use holdfast_platform::http;
use holdfast_proto::command::docs::{Argument, ArgumentKind};
use holdfast_proto::command::{self, CommandSpec, Group};
use std::time::Duration;

/// Only the holder sends this.
const MARK: &str = "secretmark";
/// Only the walker sends this.
const INTRUDER: &str = "intruder";

#[tokio::test]
async fn no_command_reaches_from_one_instance_into_another() {
    let (_folder, cluster) = installation(1).await;
    let shop = create(&cluster, "shop --memory 32mb --shards 2").await;
    let blog = create(&cluster, "blog --memory 16mb").await;
    let news = create(&cluster, "news --memory 16mb").await;
    // Nobody walks after it has held, or the mark would be its own.
    walk(&cluster, cluster.uri(), &shop).await;
    walk(&cluster, &blog, cluster.uri()).await;
    walk(&cluster, &blog, &news).await;
}

async fn walk(cluster: &Cluster, walker: &str, holder: &str) {
    let listeners = Listeners::open(cluster, walker, "listener").await;
    let mut own = open(cluster, holder).await;
    let sha = mark(&mut own).await;
    listeners.assert_deaf_to(MARK, &mut open(cluster, walker).await).await;

    let listeners = Listeners::open(cluster, holder, MARK).await;
    let before = holdings(&mut own, &sha).await;
    let id = reply(&mut own, "CLIENT ID").await;
    let commands = commands(&sha, &id, cluster.options().port);
    let mut executed = 0;
    for words in &commands {
        let mut connection = open(cluster, walker).await;
        let answer = tokio::time::timeout(Duration::from_secs(60), connection.call(words)).await;
        let answer = answer.unwrap_or_else(|_| panic!("{words:?} is not answered"));
        assert!(!format!("{answer:?}").contains(MARK), "{words:?}: {answer:?}");
        executed += usize::from(answer.is_ok_and(|answer| !answer.is_error()));
    }
    assert!(
        executed > commands.len() * 2 / 3,
        "only {executed} of {} were executed",
        commands.len()
    );

    assert_eq!(holdings(&mut own, &sha).await, before);
    for line in ["SLOWLOG GET -1", "CLIENT LIST", "ACL LOG"] {
        let said = reply(&mut own, line).await;
        assert!(said.contains(MARK) && !said.contains(INTRUDER), "{line}: {said}");
    }
    assert!(!reply(&mut own, "INFO commandstats").await.contains("cmdstat_lolwut"));
    listeners.assert_deaf_to(INTRUDER, &mut own).await;
    let counted = counted_for(cluster, "lolwut").await;
    assert!(
        counted.contains(&instance_of(walker)) && !counted.contains(&instance_of(holder)),
        "{counted:?}"
    );
}

fn instance_of(uri: &str) -> String {
    let user = Uri::parse(uri).unwrap().user.unwrap_or_default();
    user.split_once('.').map_or("default", |(instance, _)| instance).to_owned()
}

/// The instances for which the proxy's metrics count a command. They show nothing that a client has sent.
async fn counted_for(cluster: &Cluster, command: &str) -> Vec<String> {
    let topology = cluster.status().await.unwrap().topology.unwrap();
    let page = http::read(&topology.proxies[0].admin_addr, "/metrics", 16 << 20).await.unwrap();
    let page = String::from_utf8(page.into_body().to_vec()).unwrap();
    assert!(!page.contains(MARK));
    let samples = page.lines().filter(|line| line.contains(&format!("cmd=\"{command}\"")));
    samples
        .map(|line| {
            line.split_once("cache=\"")
                .map_or("default", |it| it.1.split('"').next().unwrap())
                .to_owned()
        })
        .collect()
}

/// Returns the digest of a script.
async fn mark(holder: &mut Connection) -> String {
    reply(holder, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10000").await;
    for line in [
        // It may have walked before.
        "FLUSHALL",
        "CONFIG RESETSTAT",
        "SLOWLOG RESET",
        "ACL LOG RESET",
        "CLIENT SETNAME *",
        "SET * *",
        "SET string *",
        "RPUSH list *",
        "SADD set *",
        "HSET hash shared * * *",
        "ZADD zset 1 *",
        "XADD stream 1-1 * *",
        "XGROUP CREATE stream * 0",
        "PUBLISH shared *",
        "SPUBLISH shared *",
        "ACL SETUSER * on >password",
        "ACL SETUSER shared on >password ~*",
    ] {
        reply(holder, &line.replace('*', MARK)).await;
    }
    assert!(holder.call(&["AUTH", MARK, "wrong"]).await.unwrap().is_error());
    let library = format!(
        "#!lua name={MARK}\nredis.register_function('shared', function() return '{MARK}' end)"
    );
    call(holder, &["FUNCTION", "LOAD", &library]).await;
    soon("the slow log has the mark", async || {
        call(holder, &["GET", MARK]).await;
        reply(holder, "SLOWLOG GET -1").await.contains(MARK)
    })
    .await;
    texts(&call(holder, &["SCRIPT", "LOAD", &format!("return '{MARK}'")]).await).remove(0)
}

async fn holdings(holder: &mut Connection, sha: &str) -> (Content, Vec<String>) {
    let mut all = Vec::new();
    let script = format!("EVALSHA {sha} 0");
    for line in [
        &script,
        "FUNCTION LIST",
        "ACL LIST",
        "CONFIG GET *",
        "PUBSUB CHANNELS",
        "PUBSUB SHARDCHANNELS",
    ] {
        let mut said = texts(&call(holder, &line.split(' ').collect::<Vec<_>>()).await);
        said.sort();
        all.push(said.join(" "));
    }
    (content(holder).await, all)
}

/// Connections that are told of what happens in their instance: by pub/sub, by tracking and by `MONITOR`.
struct Listeners {
    /// All that they hear comes from a client of their own instance, or not at all.
    silent: Vec<Connection>,
    monitor: Connection,
}

impl Listeners {
    async fn open(cluster: &Cluster, uri: &str, channel: &str) -> Self {
        let listen = async |lines: &[&str]| {
            let mut connection = open(cluster, uri).await;
            for line in lines {
                reply(&mut connection, line).await;
            }
            connection
        };
        let own = format!("SUBSCRIBE {channel}");
        let silent = vec![
            listen(&[&own, "SUBSCRIBE shared"]).await,
            listen(&["PSUBSCRIBE *"]).await,
            listen(&["SSUBSCRIBE shared"]).await,
            listen(&["HELLO 3", "CLIENT TRACKING ON BCAST"]).await,
            listen(&["HELLO 3", "CLIENT TRACKING ON", "GET string", "GET end"]).await,
        ];
        Self { silent, monitor: listen(&["MONITOR"]).await }
    }

    /// The first thing that each hears is what `own` does now.
    async fn assert_deaf_to(mut self, text: &str, own: &mut Connection) {
        for line in ["PUBLISH shared end", "SPUBLISH shared end", "SET end end"] {
            reply(own, line).await;
        }
        let next = async |connection: &mut Connection| {
            let heard = tokio::time::timeout(Duration::from_secs(60), connection.reply()).await;
            format!("{:?}", heard.expect("its own instance is heard").unwrap())
        };
        for listener in &mut self.silent {
            let heard = next(listener).await;
            assert!(heard.contains("b\"end\""), "{heard}");
        }
        loop {
            let heard = next(&mut self.monitor).await;
            assert!(!heard.contains(text), "{heard}");
            if heard.contains("PUBLISH") && heard.contains("end") {
                return;
            }
        }
    }
}

/// Those that aim at the holder with optional arguments, then each of the table with the arguments that it needs.
fn commands(sha: &str, holder_id: &str, port: u16) -> Vec<Vec<String>> {
    let aimed = [
        "INFO everything",
        "SCAN 0",
        "FUNCTION LIST WITHCODE",
        "CLIENT LIST ID #",
        "CLIENT TRACKING ON REDIRECT #",
        "CLIENT UNBLOCK #",
        "CLIENT KILL ID #",
        "CLIENT KILL TYPE normal",
        "CLIENT KILL TYPE pubsub",
        "CLIENT KILL USER default",
        "CONFIG SET notify-keyspace-events KEA maxmemory-policy allkeys-lru",
        "CONFIG SET notify-keyspace-events K",
        "AUTH intruder wrong",
        "ACL LOG RESET",
        "SWAPDB 0 1",
        "FLUSHALL",
    ];
    let aimed =
        aimed.map(|line| line.replace('#', holder_id).split(' ').map(str::to_owned).collect());
    let leaves = command::all().flat_map(|spec| match spec.subcommands {
        [] => std::slice::from_ref(spec),
        subcommands => subcommands,
    });
    let of_table = leaves.map(|spec| {
        let mut words: Vec<String> = spec.name.split('|').map(str::to_owned).collect();
        Example { spec, sha, port }.add_required(spec.docs.arguments, &mut words);
        words
    });
    aimed.into_iter().chain(of_table).collect()
}

/// Makes up a command's arguments from its documentation.
struct Example<'a> {
    spec: &'a CommandSpec,
    sha: &'a str,
    /// The proxy's own, for commands that name a server.
    port: u16,
}

impl Example<'_> {
    fn add_required(&self, arguments: &[Argument], words: &mut Vec<String>) {
        for argument in arguments.iter().filter(|argument| !argument.optional) {
            words.extend(argument.token.map(str::to_owned));
            match argument.kind {
                ArgumentKind::PureToken => {}
                ArgumentKind::Block => self.add_required(argument.arguments, words),
                ArgumentKind::Oneof => self.add_required(&argument.arguments[..1], words),
                _ => words.push(self.value(argument)),
            }
        }
    }

    fn value(&self, argument: &Argument) -> String {
        let value = match (argument.kind, argument.name) {
            (_, "port") => return self.port.to_string(),
            (_, "host" | "ip") => "127.0.0.1",
            (_, "sha1") => self.sha,
            (_, "script") => "return redis.call('keys', '*')",
            (_, "numkeys") if self.spec.group == Group::Scripting => "0",
            (_, "channel" | "shardchannel" | "function" | "username" | "field") => "shared",
            (_, "cursor" | "start" | "min") => "0",
            (_, "parameter") | (ArgumentKind::Pattern, _) => "*",
            (ArgumentKind::Double, "timeout") => "0.01",
            (ArgumentKind::Integer | ArgumentKind::Double | ArgumentKind::UnixTime, _)
            | (_, "max" | "end" | "id") => "1",
            (ArgumentKind::Key, _) => match self.spec.group {
                Group::List => "list",
                Group::Set => "set",
                Group::Hash => "hash",
                Group::SortedSet | Group::Geo => "zset",
                Group::Stream => "stream",
                _ => "string",
            },
            _ => INTRUDER,
        };
        value.to_owned()
    }
}
