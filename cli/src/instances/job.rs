//! Follows the filling or deletion of an instance, which goes on without this process.

use crate::cluster::ClusterArgs;
use anyhow::{Context, bail};
use holdfast_proto::v1::StatusReply;
use holdfast_sentinel::reports::jobs::State;
use holdfast_sentinel::reports::lifecycle;
use indicatif::ProgressBar;
use std::time::{Duration, Instant};

/// Between two questions: a sixteenth of the time so far, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// Another sentinel has taken over by then.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// What is said of the job when it is done, and the installation's status then.
pub(super) async fn follow(
    installation: &ClusterArgs,
    id: &str,
) -> anyhow::Result<(String, StatusReply)> {
    let (access, spinner) = (installation.installation()?, ProgressBar::new_spinner());
    let (begun, mut heard) = (Instant::now(), Instant::now());
    loop {
        match access.status().await {
            // One that knows no leader may be behind.
            Ok(status) if status.sentinel_leader == 0 => {}
            Ok(status) => {
                heard = Instant::now();
                // An instance that has just gone may be listed as both.
                let job = lifecycle::jobs(&status).into_iter().rfind(|job| job.id == id);
                let job = job.context("somebody has deleted the instance meanwhile")?;
                spinner.set_message(job.text.clone());
                match job.state {
                    State::Running | State::Paused => {}
                    State::Done => return Ok((job.text, status)),
                    State::Failed | State::Aborted => bail!(job.text),
                }
            }
            Err(_) => {}
        }
        if heard.elapsed() > SILENCE_MAX {
            bail!("no sentinel has led for a minute: see `holdfast status`");
        }
        tokio::time::sleep((begun.elapsed() / 16).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
