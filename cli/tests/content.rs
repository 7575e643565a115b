//! What a server holds, in a form that depends neither on encodings nor on the server.

#![allow(clippy::unwrap_used)] // Helpers of tests are tests.

use holdfast_cli::client::{Connection, Uri};
use holdfast_proto::resp::reply::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

/// By database and key: type, expiry and value as text.
pub(crate) type Content = BTreeMap<(u32, String), String>;

pub(crate) async fn call(connection: &mut Connection, words: &[&str]) -> Value {
    let reply = connection.call(words).await.unwrap();
    assert!(!reply.is_error(), "{words:?}: {reply:?}");
    reply
}

/// Commands with `; ` between them and blanks between their words.
pub(crate) async fn calls(server: &mut Connection, commands: &str) {
    for command in commands.split("; ") {
        call(server, &command.split(' ').collect::<Vec<_>>()).await;
    }
}

/// Waits for an answer that contains `wanted`.
pub(crate) async fn until(server: &mut Connection, words: &[&str], wanted: &str) {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        let answer = texts(&server.call(words).await.unwrap()).join(" ");
        if answer.contains(wanted) {
            return;
        }
        assert!(Instant::now() < deadline, "{words:?}: {answer}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Keys of every type, in two databases, with and without expiry.
pub(crate) async fn populate(connection: &mut Connection) {
    for database in ["0", "3"] {
        call(connection, &["SELECT", database]).await;
        for number in 0..400 {
            let (key, text) = (format!("string:{number}"), "x".repeat(number));
            call(connection, &["SET", &key, &text]).await;
            let field = number.to_string();
            call(connection, &["RPUSH", "list", &field, &text]).await;
            call(connection, &["SADD", "set", &field]).await;
            call(connection, &["HSET", "hash", &field, &text]).await;
            call(connection, &["ZADD", "zset", &field, &text]).await;
            call(connection, &["XADD", "stream", &format!("{}-1", number + 1), "f", &field]).await;
        }
        call(connection, &["SET", "later", "1", "PXAT", "2999999999999"]).await;
        call(connection, &["HSET", "small", "a", "1", "b", "2"]).await;
        call(connection, &["XGROUP", "CREATE", "stream", "group", "0"]).await;
        call(
            connection,
            &["XREADGROUP", "GROUP", "group", "one", "COUNT", "9", "STREAMS", "stream", ">"],
        )
        .await;
    }
    call(connection, &["SELECT", "0"]).await;
    let library = "#!lua name=lib\nredis.register_function('answer', function() return 42 end)";
    call(connection, &["FUNCTION", "LOAD", "REPLACE", library]).await;
}

/// Everything in databases 0, 1 and 3.
pub(crate) async fn content(connection: &mut Connection) -> Content {
    let mut all = Content::new();
    for database in [0, 1, 3] {
        call(connection, &["SELECT", &database.to_string()]).await;
        let keys = call(connection, &["KEYS", "*"]).await;
        for key in texts(&keys) {
            let value = describe(connection, &key).await;
            all.insert((database, key), value);
        }
    }
    call(connection, &["SELECT", "0"]).await;
    all
}

async fn describe(connection: &mut Connection, key: &str) -> String {
    let kind = texts(&call(connection, &["TYPE", key]).await).remove(0);
    let expires = call(connection, &["PEXPIRETIME", key]).await;
    let words: &[&str] = match kind.as_str() {
        "string" => &["GET", key],
        "list" => &["LRANGE", key, "0", "-1"],
        "set" => &["SMEMBERS", key],
        "hash" => &["HGETALL", key],
        "zset" => &["ZRANGE", key, "0", "-1", "WITHSCORES"],
        "stream" => &["XRANGE", key, "-", "+"],
        other => panic!("type {other}"),
    };
    let mut value = texts(&call(connection, words).await);
    if kind == "hash" {
        value = value.chunks(2).map(|pair| pair.join("=")).collect();
    }
    if kind == "hash" || kind == "set" {
        value.sort();
    }
    if kind == "stream" {
        let groups = call(connection, &["XINFO", "GROUPS", key]).await;
        value.extend(texts(&groups));
    }
    format!("{kind} {expires:?} {value:?}")
}

/// All strings and numbers of a reply, nested ones too.
pub(crate) fn texts(value: &Value) -> Vec<String> {
    match value {
        Value::Array(elements) => elements.iter().flat_map(texts).collect(),
        Value::Integer(number) => vec![number.to_string()],
        Value::Simple(text) | Value::Bulk(text) => vec![String::from_utf8_lossy(text).into_owned()],
        other => vec![format!("{other:?}")],
    }
}

/// A stock server on a port of its own; `None` if it is not installed. `HOLDFAST_REFERENCE` names another program.
pub(crate) struct Redis {
    child: Child,
    pub(crate) uri: String,
}

impl Redis {
    pub(crate) async fn start(folder: &Path, port: u16, options: &[&str]) -> Option<Self> {
        let program =
            std::env::var("HOLDFAST_REFERENCE").unwrap_or_else(|_| "redis-server".to_owned());
        let child = Command::new(program)
            .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", ""])
            .args(["--dir".as_ref(), folder.as_os_str()])
            .args(options)
            .stdin(Stdio::null())
            .stdout(std::fs::File::create(folder.join("redis.log")).unwrap())
            .spawn();
        let Ok(child) = child else {
            eprintln!("skipped: redis-server is not installed");
            return None;
        };
        let server = Self { child, uri: format!("redis://127.0.0.1:{port}") };
        let deadline = Instant::now() + Duration::from_secs(30);
        loop {
            if let Ok(mut connection) = server.try_connect().await
                && connection.call(&["PING"]).await.is_ok_and(|reply| !reply.is_error())
            {
                return Some(server);
            }
            assert!(Instant::now() < deadline, "redis-server does not answer");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn try_connect(&self) -> anyhow::Result<Connection> {
        Connection::open(&Uri::parse(&self.uri)?, None).await
    }

    pub(crate) async fn connect(&self) -> Connection {
        self.try_connect().await.unwrap()
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        // It may have stopped by itself.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
