//! What requests may take of a sentinel's memory, which is small: answers are of megabytes if users, events or the slow log are.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::answer::{Answer, Problem, arrived};

/// Of answers that are being made, for each kind: some wait for processes that hang.
const AT_ONCE_MAX: usize = 4;
const TURN_WITHIN: Duration = Duration::from_secs(5);
/// Of long answers that their askers have not taken yet.
const UNSENT_BYTES_MAX: usize = 32 << 20;
/// A connection's buffers take as much.
const SHORT_BYTES: u64 = 64 << 10;

pub(super) struct Budget {
    /// By whether they only read, and the first word of the path. Only requests that have found a route come here.
    turns: Mutex<BTreeMap<(bool, String), Arc<Semaphore>>>,
    unsent: Arc<Semaphore>,
}

impl Default for Budget {
    fn default() -> Self {
        Self { turns: Mutex::default(), unsent: Arc::new(Semaphore::new(UNSENT_BYTES_MAX)) }
    }
}

/// Counts until the connection has let go of its last byte.
struct Unsent {
    body: Bytes,
    _counted: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

/// No reader may hold a change up, and the answer to one that is made is never refused.
pub(super) async fn keep(
    State(budget): State<Arc<Budget>>,
    request: Request,
    next: Next,
) -> Answer {
    let only_reads = request.method().is_safe();
    // A slow sender is not to hold a turn.
    let request = if only_reads { request } else { arrived(request).await? };
    let _turn = budget.turn(only_reads, request.uri().path()).await?;
    let answer = next.run(request).await;
    if only_reads { budget.count(answer).await } else { Ok(answer) }
}

impl Budget {
    async fn turn(&self, only_reads: bool, path: &str) -> Result<OwnedSemaphorePermit, Problem> {
        let kind = (only_reads, path.split('/').nth(1).unwrap_or_default().to_owned());
        let turns = {
            let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
            Arc::clone(turns.entry(kind).or_insert_with(|| Arc::new(Semaphore::new(AT_ONCE_MAX))))
        };
        let turn = timeout(TURN_WITHIN, turns.acquire_owned()).await.ok().and_then(Result::ok);
        turn.ok_or_else(|| Problem::unavailable("too many ask for this at once: ask again"))
    }

    async fn count(&self, answer: Response) -> Answer {
        if answer.body().size_hint().lower() <= SHORT_BYTES {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = to_bytes(body, usize::MAX)
            .await
            .map_err(|error| Problem::unavailable(error.to_string()))?;
        // One that is longer than the budget goes alone.
        let bytes = body.len().min(UNSENT_BYTES_MAX) as u32;
        let _counted = Arc::clone(&self.unsent)
            .try_acquire_many_owned(bytes)
            .map_err(|_| Problem::unavailable("too many long answers are under way: ask again"))?;
        Ok(Response::from_parts(head, Body::from(Bytes::from_owner(Unsent { body, _counted }))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_wait_only_for_their_own_kind() {
        let (budget, mut turns) = (Budget::default(), Vec::new());
        for number in 0..AT_ONCE_MAX {
            turns.push(budget.turn(true, &format!("/jobs/{number}")).await.unwrap());
        }
        assert!(timeout(Duration::from_millis(10), budget.turn(true, "/jobs")).await.is_err());
        assert!(budget.turn(true, "/status").await.is_ok());
        assert!(budget.turn(false, "/jobs").await.is_ok());
        turns.pop();
        assert!(budget.turn(true, "/jobs").await.is_ok());
    }

    #[tokio::test]
    async fn long_answers_count_until_they_are_sent() {
        let budget = Budget::default();
        let answer = |bytes| budget.count(Response::new(vec![0; bytes].into()));
        let first = answer(UNSENT_BYTES_MAX + 1).await.unwrap();
        let rest = to_bytes(first.into_body(), usize::MAX).await.unwrap().split_off(1000);
        assert!(answer(1 << 20).await.is_err() && answer(1000).await.is_ok());
        drop(rest);
        assert!(answer(1 << 20).await.is_ok());
    }
}
