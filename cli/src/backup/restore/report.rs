//! What a restore says of the configuration.

use crate::output::say;
use anyhow::ensure;
use holdfast_sentinel::time::date_and_time;

/// What came back and what did not, for people.
#[derive(Default, serde::Serialize)]
pub(super) struct Report {
    /// When the configuration was so; Unix time in ms.
    pub(super) at_ms: Option<u64>,
    pub(super) restored: Vec<String>,
    /// Each with the reason.
    pub(super) not_restored: Vec<String>,
    /// Some of that was wanted, and has failed.
    pub(super) failed: bool,
}

impl Report {
    /// One part that fails does not keep the others away.
    pub(super) fn note<T>(
        &mut self,
        what: &str,
        outcome: Result<T, impl Into<anyhow::Error>>,
    ) -> Option<T> {
        let error = match outcome {
            Ok(value) => return Some(value),
            Err(error) => error.into(),
        };
        self.not_restored.push(format!("{what}: {error:#}"));
        self.failed = true;
        None
    }

    pub(super) fn print(&self) {
        if let Some(at_ms) = self.at_ms {
            say!("restored, as of {} UTC:", date_and_time(at_ms));
            self.restored.iter().for_each(|line| say!("  {line}"));
        }
        self.not_restored.iter().for_each(|line| say!("not restored: {line}"));
    }

    pub(super) fn check(&self) -> anyhow::Result<()> {
        ensure!(
            !self.failed,
            "a part of the configuration is not restored; the same command with --config-only tries that again: {}",
            self.not_restored.join("; ")
        );
        Ok(())
    }
}
