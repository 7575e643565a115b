//! Runs a job of an instance for as long as this sentinel leads.
//!
//! What a job has decided is in the metadata. Its own fields are only hints, which a successor does without.

use crate::raft::group::Published;
use crate::server::instance::Instance;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::sleep;

pub(super) trait Job<Context = Arc<Instance>>: Default + Send + 'static {
    /// Does what is due by this state of the metadata. It is not interrupted when the leadership ends: the metadata refuse
    /// what it proposes then.
    fn step(&mut self, instance: &Context, group: &Published) -> impl Future<Output = Next> + Send;

    /// The leadership has ended. Others may lead before the next one, so what the job remembers is outdated.
    fn end(&mut self, _instance: &Context) {
        *self = Self::default();
    }
}

/// When the next step is due.
pub(super) enum Next {
    /// After this pause.
    After(Duration),
    /// After this pause, or as soon as the instance's settings, users or backups change.
    Within(Duration),
    /// When they change.
    OnChange,
}

/// The term in which this sentinel leads. It is sent again whenever the instance's settings, users or backups change.
pub(super) type Leadership = watch::Receiver<Option<u64>>;

pub(super) fn spawn<J: Job>(
    instance: &Arc<Instance>,
    leadership: &Leadership,
    tasks: &mut JoinSet<Option<()>>,
) {
    tasks.spawn(run::<J, _>(Arc::clone(instance), leadership.clone(), |it| it.published()));
}

/// Returns when nobody tells of the leadership any more. `view` gives the job's part of what is published.
async fn run<J: Job<C>, C>(
    context: C,
    mut leadership: Leadership,
    view: fn(&C) -> Published,
) -> Option<()> {
    let mut job = J::default();
    loop {
        let term = *leadership.wait_for(Option::is_some).await.ok()?;
        while *leadership.borrow_and_update() == term {
            let next = job.step(&context, &view(&context)).await;
            match next {
                Next::After(pause) => tokio::select! {
                    ended = leadership.wait_for(|now| *now != term) => drop(ended.ok()?),
                    () = sleep(pause) => {}
                },
                Next::Within(pause) => tokio::select! {
                    changed = leadership.changed() => changed.ok()?,
                    () = sleep(pause) => {}
                },
                Next::OnChange => leadership.changed().await.ok()?,
            }
        }
        job.end(&context);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    /// Tells the number of each step, and 0 at its end. After the second step it pauses for an hour.
    #[derive(Default)]
    struct Counter(u32);

    impl Job<UnboundedSender<u32>> for Counter {
        async fn step(&mut self, told: &UnboundedSender<u32>, _: &Published) -> Next {
            self.0 += 1;
            told.send(self.0).unwrap();
            if self.0 == 1 { Next::OnChange } else { Next::After(Duration::from_hours(1)) }
        }

        fn end(&mut self, told: &UnboundedSender<u32>) {
            self.0 = 0;
            told.send(0).unwrap();
        }
    }

    #[tokio::test]
    async fn a_job_runs_while_this_sentinel_leads_and_begins_anew_in_each_term() {
        let (leadership, receiver) = watch::channel(None);
        let (told, mut steps) = unbounded_channel();
        let runner = tokio::spawn(run::<Counter, _>(told, receiver, |_| Published::default()));
        for (term, expected) in [
            (None, &[][..]),
            (Some(2), &[1]),
            (Some(2), &[2]),
            (Some(2), &[]),
            (Some(3), &[0, 1]),
            (None, &[0]),
        ] {
            leadership.send_replace(term);
            tokio::task::yield_now().await;
            assert_eq!(std::iter::from_fn(|| steps.try_recv().ok()).collect::<Vec<_>>(), expected);
        }
        drop(leadership);
        runner.await.unwrap();
    }
}
