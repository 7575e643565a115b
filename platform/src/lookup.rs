//! Reaching the cluster's processes by their names.
//!
//! Who dials gives up after half a second and tries again. A resolver whose first server is dead answers after five, each time: so
//! an answer that comes late is kept for the next attempts.

use crate::clock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Quicker answers are not kept: addresses change.
const LATE: Duration = Duration::from_millis(200);
/// Longer than any pause between two attempts.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// Of each address before the next one of its name, as in RFC 8305. One that drops packets must not use up the attempt.
const HEAD_START: Duration = Duration::from_millis(100);

/// By name: until when an answer holds, and the answer.
type Answers = BTreeMap<String, (Duration, Vec<SocketAddr>)>;

fn late_answers() -> MutexGuard<'static, Answers> {
    static ANSWERS: Mutex<Answers> = Mutex::new(BTreeMap::new());
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, (until, _)| clock::monotonic() < *until);
    answers
}

/// Connects to `host:port`.
pub(crate) async fn connect(name: &str) -> io::Result<TcpStream> {
    connect_to_any(&ask(name, |name| Ok(name.to_socket_addrs()?.collect())).await?).await
}

async fn connect_to_any(addrs: &[SocketAddr]) -> io::Result<TcpStream> {
    if let [only] = addrs {
        return TcpStream::connect(only).await;
    }
    let (mut untried, mut attempts) = (addrs.iter(), JoinSet::new());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(addr) = untried.next() {
            attempts.spawn(TcpStream::connect(*addr));
        }
        let Ok(ended) = tokio::time::timeout(HEAD_START, attempts.join_next()).await else {
            continue;
        };
        let Some(ended) = ended else { return Err(failure) };
        match ended? {
            Ok(tcp) => return Ok(tcp),
            Err(error) => failure = error,
        }
    }
}

async fn ask(
    name: &str,
    resolver: impl FnOnce(&str) -> io::Result<Vec<SocketAddr>> + Send + 'static,
) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = name.parse() {
        return Ok(vec![literal]);
    }
    if let Some((_, found)) = late_answers().get(name) {
        return Ok(found.clone());
    }
    let (name, began) = (name.to_owned(), clock::monotonic());
    let look_up = move || {
        let (found, now) = (resolver(&name)?, clock::monotonic());
        if now > began + LATE {
            late_answers().insert(name, (now + KEPT_FOR, found.clone()));
        }
        Ok(found)
    };
    tokio::task::spawn_blocking(look_up).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_address_that_drops_packets_does_not_hide_the_next_one() {
        let bind = || {
            let socket = tokio::net::TcpSocket::new_v4().unwrap();
            socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
            (socket.local_addr().unwrap(), socket)
        };
        let ((silent, full), (refusing, _closed), (good, open)) = (bind(), bind(), bind());
        let _listeners = (full.listen(0).unwrap(), open.listen(1).unwrap());
        // With this one in its queue a listener drops what comes.
        let _first = TcpStream::connect(silent).await.unwrap();
        let addrs = [silent, refusing, good];
        let reached = tokio::time::timeout(Duration::from_secs(20), connect_to_any(&addrs)).await;
        assert_eq!(reached.unwrap().unwrap().peer_addr().unwrap(), good);
        let refusal = connect_to_any(&[refusing, refusing]).await.unwrap_err();
        assert_eq!(refusal.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn an_answer_that_comes_too_late_serves_a_later_attempt() {
        let addr = SocketAddr::from(([192, 0, 2, 1], 1));
        let slow = move |_: &str| {
            std::thread::sleep(2 * LATE);
            Ok(vec![addr])
        };
        for _ in 0..100 {
            if let Ok(found) = tokio::time::timeout(LATE / 4, ask("slow:1", slow)).await {
                return assert_eq!(found.unwrap(), [addr]);
            }
        }
        panic!("no attempt got it");
    }
}
