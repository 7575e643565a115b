//! Clients may ask for any number of changes at once, and each costs the group's thread a copy of the metadata, during which
//! it sends no heartbeat. So only a few are under way; the others wait with their askers, and go with them.

use crate::core::metadata::Command;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Of one kind. With 8 MB of users they take a tenth of a second.
const TOGETHER_MAX: usize = 4;

/// A queue for each kind of change: a flood of settings does not keep an operator from locking its user out.
#[derive(Clone)]
pub(crate) struct Turns {
    /// One at a time, or all that are under way together would pass a bound.
    rules: Arc<Semaphore>,
    settings: Arc<Semaphore>,
    others: Arc<Semaphore>,
}

/// Held from the check of a change to its outcome.
pub(crate) type Turn = OwnedSemaphorePermit;

impl Turns {
    pub(crate) fn new() -> Self {
        let of = |permits| Arc::new(Semaphore::new(permits));
        Self { rules: of(1), settings: of(TOGETHER_MAX), others: of(TOGETHER_MAX) }
    }

    pub(crate) async fn wait(&self, command: &Command) -> Turn {
        let queue = match command {
            _ if command.adds_rules() => &self.rules,
            Command::SetSettings(_) => &self.settings,
            _ => &self.others,
        };
        Arc::clone(queue).acquire_owned().await.expect("it is never closed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::metadata::command::{ChangeUsers, SetSettings};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[test]
    fn a_flood_of_settings_waits_and_holds_up_nothing_else() {
        let turns = Turns::new();
        let at_once = |command: Command| match pin!(turns.wait(&command))
            .poll(&mut Context::from_waker(Waker::noop()))
        {
            Poll::Ready(turn) => Some(turn),
            Poll::Pending => None,
        };
        let setting = || at_once(Command::SetSettings(SetSettings::default()));
        let mut under_way: Vec<Turn> = (0..400).filter_map(|_| setting()).collect();
        assert_eq!(under_way.len(), TOGETHER_MAX);
        assert!(at_once(Command::ChangeUsers(ChangeUsers::default())).is_some());
        under_way.pop();
        assert!(setting().is_some());
    }
}
