//! Clients may ask for any number of changes at once, and each costs the group's thread a copy of the metadata, during which
//! it sends no heartbeat. So only a few are under way; the others wait with their askers, and go with them.

use crate::metadata::Command;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Of one kind. With 8 MB of users they take a tenth of a second.
const TOGETHER_MAX: usize = 4;
/// Well below the second after which an asker takes the leader for silent: else each turn would go to one who is about to leave.
const WAIT_MAX: Duration = Duration::from_millis(500);

/// A queue for each kind of change: a flood of settings does not keep an operator from locking its user out.
#[derive(Clone)]
pub(crate) struct Turns {
    /// One at a time, or all that are under way together would pass a bound.
    rules: Arc<Semaphore>,
    /// One at a time, so that each is checked against those before it.
    nodes: Arc<Semaphore>,
    settings: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

/// Held from the check of a change to its outcome.
pub(crate) type Turn = OwnedSemaphorePermit;

impl Turns {
    pub(crate) fn new() -> Self {
        let of = |permits| Arc::new(Semaphore::new(permits));
        Self { rules: of(1), nodes: of(1), settings: of(TOGETHER_MAX), others: of(TOGETHER_MAX) }
    }

    /// `None`: too many are waiting.
    pub(crate) async fn wait(&self, command: &Command) -> Option<Turn> {
        let queue = match command {
            _ if command.adds_rules() => &self.rules,
            Command::RegisterNode(_) => &self.nodes,
            Command::SetSettings(_) => &self.settings,
            _ => &self.others,
        };
        timeout(WAIT_MAX, Arc::clone(queue).acquire_owned()).await.ok()?.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::command::{ChangeUsers, SetSettings};

    #[tokio::test]
    async fn a_flood_of_settings_waits_and_holds_up_nothing_else() {
        let (turns, setting) = (Turns::new(), Command::SetSettings(SetSettings::default()));
        let mut under_way = Vec::new();
        for _ in 0..=TOGETHER_MAX {
            under_way.extend(turns.wait(&setting).await);
        }
        assert_eq!(under_way.len(), TOGETHER_MAX);
        assert!(turns.wait(&Command::ChangeUsers(ChangeUsers::default())).await.is_some());
        let (next, _) = tokio::join!(biased; turns.wait(&setting), async { drop(under_way) });
        assert!(next.is_some());
    }
}
