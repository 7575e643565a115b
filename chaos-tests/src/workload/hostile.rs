//! A client that does what others should not have to suffer from. What it is answered does not matter: only
//! whether everybody else is served, and nothing ends.

use super::Recording;
use super::client::Client;
use super::commands::Words;
use std::time::Duration;

/// Between two attacks, and how long a connection stays without reading.
const PAUSE: Duration = Duration::from_millis(700);
/// Sending may be held up by a server that does not take more.
const SEND_LIMIT: Duration = Duration::from_secs(2);
/// A long value that is asked for again and again.
const VALUE_BYTES: usize = 100_000;

fn words(text: &str) -> Words {
    text.split(' ').map(str::to_owned).collect()
}

fn script(body: &str) -> Words {
    vec!["EVAL".to_owned(), body.to_owned(), "0".to_owned()]
}

impl Client {
    /// One way after the other, each on a connection that is then dropped.
    pub(super) async fn be_hostile(mut self) -> Recording {
        let ways = [unread, slow, greedy, nested, crowded];
        for way in ways.iter().cycle() {
            if !self.connect().await {
                break;
            }
            let Some(mut connection) = self.take_connection() else { continue };
            for words in way() {
                connection.push(&words);
            }
            // It may be thrown out meanwhile.
            let _ = tokio::time::timeout(SEND_LIMIT, connection.flush()).await;
            self.pause(PAUSE).await;
        }
        Recording::default()
    }
}

/// Asks for 200 MB and reads nothing of it.
fn unread() -> Vec<Words> {
    let mut set = words("SET hostile:long x EX 5");
    set[2] = "x".repeat(VALUE_BYTES);
    std::iter::once(set).chain((0..2000).map(|_| words("GET hostile:long"))).collect()
}

/// Slow scripts of somebody who has left. An endless one would hold its shard until it is killed, as in Redis.
fn slow() -> Vec<Words> {
    vec![
        script("for i = 1, 3e7 do end"),
        script("return string.rep('a', 100):find(string.rep('a*', 3) .. 'b')"),
    ]
}

/// More memory than one should have.
fn greedy() -> Vec<Words> {
    vec![
        // `string.rep` is slow: in the loop it would hold the shard for most of the time between two attacks.
        script("local t, s = {}, string.rep('x', 1e6) while true do t[#t + 1] = s .. #t end"),
        script("return {unpack({1, 2, 3}, -2, 2147483647)}"),
        script("return cjson.encode({string.rep('x', 1e6), string.rep('y', 1e6)})"),
    ]
}

/// Deep values and calls.
fn nested() -> Vec<Words> {
    vec![
        script("local t = {} for i = 1, 1e5 do t = {t} end return t"),
        // Not a tail call, which would never overflow the stack and so never end.
        script("local function f() return 1 + f() end return f()"),
    ]
}

/// Thousands of blocked commands and subscriptions.
fn crowded() -> Vec<Words> {
    let blocked = |at| words(&format!("BLPOP hostile:queue:{at} 1"));
    let subscribed = |at| words(&format!("SUBSCRIBE hostile:{at}"));
    (0..1000).map(blocked).chain((0..5000).map(subscribed)).collect()
}
