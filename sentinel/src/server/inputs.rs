//! Tells the core what the heartbeats and the metadata group bring, and when its time has come.

use std::sync::Arc;
use std::time::Duration;

use holdfast_platform::beats::Alarm;
use holdfast_platform::clock;
use holdfast_platform::ticks::BEAT;

use super::shared::Sentinel;
use crate::control::observer::Input;

/// What is due at once again and again must not make it spin.
const SLEEP_MIN: Duration = Duration::from_millis(1);

/// Runs until the metadata group's thread has ended.
pub(crate) async fn run(sentinel: Arc<Sentinel>) {
    let mut published = sentinel.group.watch();
    published.mark_changed();
    let mut alarm = Alarm::new();
    loop {
        let now = clock::monotonic();
        let wake = sentinel.observer().next_wake();
        tokio::select! {
            changed = published.changed() => {
                if changed.is_err() {
                    return;
                }
                let group = published.borrow_and_update().clone();
                sentinel.step(Input::Group(group));
            }
            () = sentinel.sight.news() => {}
            () = alarm.sleep(on_a_beat(wake.saturating_sub(now).max(SLEEP_MIN))) => {}
            // Perhaps it wants to be woken earlier now.
            () = sentinel.stepped.notified() => continue,
        }
        sentinel.step(Input::Seen(sentinel.sight.take(clock::monotonic())));
    }
}

/// Ends a long sleep up to a beat early, when the machine wakes anyway.
fn on_a_beat(sleep: Duration) -> Duration {
    let first = clock::until_next(BEAT);
    if sleep < 4 * BEAT {
        return sleep;
    }
    first + BEAT * (sleep - first).div_duration_f64(BEAT) as u32
}
