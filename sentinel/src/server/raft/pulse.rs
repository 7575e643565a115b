//! Speaks for the metadata thread while that hangs in its disk.
//!
//! What it published last would stay: this sentinel would seem to follow a leader, and the nodes and proxies that watch it
//! would keep an old topology for as long.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use holdfast_platform::beats::Alarm;
use tokio::sync::watch;

use crate::raft::group::Published;

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Looks are counted and not time: the whole process may have been paused.
const LOOKS_MAX: u32 = 3;

/// Shared by the thread and the task that looks at it.
#[derive(Default)]
pub(crate) struct Pulse {
    /// Since the last beat.
    looks: AtomicU32,
    overruled: AtomicBool,
}

impl Pulse {
    /// The thread goes on. True: it has to publish its state again.
    pub(crate) fn beat(&self) -> bool {
        self.looks.store(0, Ordering::Relaxed);
        self.overruled.swap(false, Ordering::SeqCst)
    }

    /// Until it is dropped.
    pub(crate) async fn watch(&self, published: watch::Sender<Published>) -> ! {
        let mut alarm = Alarm::new();
        loop {
            alarm.until_next(LOOK_EVERY).await;
            self.look(&published);
        }
    }

    fn look(&self, published: &watch::Sender<Published>) {
        if self.looks.fetch_add(1, Ordering::Relaxed) + 1 < LOOKS_MAX {
            return;
        }
        published.send_modify(|state| {
            (state.leader, state.leads) = (None, false);
            "its disk, which is full or hangs".clone_into(&mut state.waits_for);
            // Under the lock: what the thread publishes because of it comes later.
            self.overruled.store(true, Ordering::SeqCst);
        });
    }
}
