//! The backup that is taken before an instance is deleted.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use holdfast_platform::random;
use tokio::time::sleep;

use super::answer::Problem;
use super::desk::Desk;
use super::errands;

/// Writes are paused for so long at a time, so that they go on soon if the caller or this sentinel goes away.
const PAUSE: [&str; 4] = ["CLIENT", "PAUSE", "15000", "WRITE"];
const PAUSE_RENEWAL: Duration = Duration::from_secs(5);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Its id. Writes wait meanwhile: one that was acknowledged during the backup would be in none.
pub(super) async fn take(desk: &Arc<Desk>) -> Result<String, Problem> {
    // There is one at a time.
    while desk.sentinels.backups().await?.backups.iter().any(|it| it.ended_ms == 0) {
        sleep(LOOK_EVERY).await;
    }
    errands::run_everywhere(desk, &PAUSE).await?;
    let renew = async {
        loop {
            sleep(PAUSE_RENEWAL).await;
            if let Err(problem) = errands::run_everywhere(desk, &PAUSE).await {
                return problem;
            }
        }
    };
    let made = tokio::select! {
        made = make(desk) => made,
        problem = renew => Err(problem),
    };
    if made.is_err() {
        // The pause also ends by itself.
        let _ = errands::run_everywhere(desk, &["CLIENT", "UNPAUSE"]).await;
    }
    made
}

async fn make(desk: &Desk) -> Result<String, Problem> {
    let nonce = random::number();
    desk.sentinels.begin_backup(nonce).await?;
    loop {
        let backups = desk.sentinels.backups().await?.backups;
        let backup = backups.into_iter().find(|backup| backup.nonce == nonce);
        match backup.ok_or_else(|| Problem::unavailable("the sentinels have forgotten it"))? {
            backup if backup.ended_ms == 0 => sleep(LOOK_EVERY).await,
            backup if backup.error.is_empty() => return Ok(backup.id),
            backup => return Err(Problem(StatusCode::CONFLICT, backup.error)),
        }
    }
}
