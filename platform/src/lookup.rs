//! Looking up the names of the cluster's processes.
//!
//! Who dials gives up after half a second and tries again. A resolver whose first server is dead answers after five, each time: so
//! an answer that comes late is kept for the next attempts.

use crate::clock;
use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Quicker answers are not kept: addresses change.
const LATE: Duration = Duration::from_millis(200);
/// Longer than any pause between two attempts.
const KEPT_FOR: Duration = Duration::from_secs(3);

/// By name: until when an answer holds, and the answer.
type Answers = BTreeMap<String, (Duration, Vec<SocketAddr>)>;

fn late_answers() -> MutexGuard<'static, Answers> {
    static ANSWERS: Mutex<Answers> = Mutex::new(BTreeMap::new());
    let mut answers = ANSWERS.lock().unwrap_or_else(PoisonError::into_inner);
    answers.retain(|_, (until, _)| clock::monotonic() < *until);
    answers
}

/// The addresses of `host:port`.
pub(crate) async fn addresses(name: &str) -> io::Result<Vec<SocketAddr>> {
    ask(name, |name| Ok(name.to_socket_addrs()?.collect())).await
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
