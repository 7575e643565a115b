//! Reaching the cluster's processes by their names.
//!
//! Who dials gives up after half a second and tries again. A resolver whose first server is dead answers after five, each time: so
//! an answer that comes late is kept for the next attempts.

use crate::{clock, tcp};
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// Quicker answers serve only those who have waited for them: addresses change.
const LATE: Duration = Duration::from_millis(200);
/// Longer than any pause between two attempts.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// Of each address before the next one of its name, as in RFC 8305. One that drops packets must not use up the attempt.
const HEAD_START: Duration = Duration::from_millis(100);

/// The last one for a name.
#[derive(Default)]
struct Answer {
    addrs: Vec<SocketAddr>,
    /// It serves those who have asked before this time.
    until: Duration,
}

/// One look-up of a name is under way at a time. It cannot be called off, and keeps a thread for as long as name servers are silent.
async fn turn_of(name: &str) -> tokio::sync::OwnedMutexGuard<Answer> {
    type Names = BTreeMap<String, Arc<tokio::sync::Mutex<Answer>>>;
    static NAMES: Mutex<Names> = Mutex::new(BTreeMap::new());
    let turn = {
        let mut names = NAMES.lock().unwrap_or_else(PoisonError::into_inner);
        let holds = |answer: &Answer| clock::monotonic() < answer.until;
        names.retain(|_, it| Arc::strong_count(it) > 1 || it.try_lock().is_ok_and(|it| holds(&it)));
        Arc::clone(names.entry(name.to_owned()).or_default())
    };
    turn.lock_owned().await
}

/// Connects to `host:port`.
pub(crate) async fn connect(name: &str) -> io::Result<TcpStream> {
    connect_to_any(&ask(name, |name| Ok(name.to_socket_addrs()?.collect())).await?).await
}

async fn connect_to_any(addrs: &[SocketAddr]) -> io::Result<TcpStream> {
    if let [only] = addrs {
        return tcp::dial(*only).await;
    }
    let (mut untried, mut attempts) = (addrs.iter(), JoinSet::new());
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    loop {
        if let Some(addr) = untried.next() {
            attempts.spawn(tcp::dial(*addr));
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
    let asked = clock::monotonic();
    let mut answer = turn_of(name).await;
    if asked < answer.until {
        return Ok(answer.addrs.clone());
    }
    let (name, began) = (name.to_owned(), clock::monotonic());
    let look_up = move || {
        let (addrs, now) = (resolver(&name)?, clock::monotonic());
        let until = if now > began + LATE { now + KEPT_FOR } else { now };
        *answer = Answer { addrs: addrs.clone(), until };
        Ok(addrs)
    };
    tokio::task::spawn_blocking(look_up).await?
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::assert_matches;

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
    async fn packets_fit_every_path_both_ways() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        for addrs in [&[addr][..], &[addr, addr]] {
            let dialed = connect_to_any(addrs).await.unwrap();
            for side in [dialed, listener.accept().await.unwrap().0] {
                assert!(socket2::SockRef::from(&side).tcp_mss().unwrap() <= 1220);
            }
        }
    }

    #[tokio::test]
    async fn attempts_that_are_given_up_leave_one_thread_waiting() {
        let (answer, silence) = std::sync::mpsc::channel::<()>();
        let silent = move |_: &str| silence.recv().map(|()| Vec::new()).map_err(io::Error::other);
        assert!(tokio::time::timeout(LATE, ask("silent:1", silent)).await.is_err());
        let quick = |_: &str| Ok(Vec::new());
        assert!(tokio::time::timeout(LATE, ask("silent:1", quick)).await.is_err());
        drop(answer);
        ask("silent:1", quick).await.unwrap();
    }

    #[tokio::test]
    async fn those_who_wait_share_an_answer() {
        let (answer, asked) = std::sync::mpsc::channel::<()>();
        let first = move |_: &str| asked.recv().map(|()| Vec::new()).map_err(io::Error::other);
        let second = |_: &str| Err(io::Error::other("it was looked up again"));
        let all = tokio::join!(biased; ask("shared:1", first), ask("shared:1", second), async { answer.send(()) });
        assert_matches!(all, (Ok(_), Ok(_), Ok(())), "{all:?}");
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
