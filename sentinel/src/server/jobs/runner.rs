//! Runs a job of an instance for as long as this sentinel leads.
//!
//! What a job has decided is in the metadata. Its own fields are only hints, which a successor does without.

use crate::raft::group::Published;
use crate::server::instance::Instance;
use holdfast_proto::ids::InstanceId;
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

pub(super) fn spawn<J: Job>(instance: &Arc<Instance>, tasks: &mut JoinSet<Option<()>>) {
    let view = |instance: &Arc<Instance>, _| instance.published();
    tasks.spawn(run::<J, _>(
        Arc::clone(instance),
        instance.id,
        instance.sentinel.group.watch(),
        view,
    ));
}

/// Returns when the metadata group's thread has ended. `view` gives the job's part of what is published.
async fn run<J: Job<C>, C>(
    context: C,
    id: InstanceId,
    mut published: watch::Receiver<Published>,
    view: fn(&C, Published) -> Published,
) -> Option<()> {
    let mut job = J::default();
    loop {
        let term = published.wait_for(|group| group.leads).await.ok()?.term;
        let has_ended = |group: &Published| !group.leads || group.term != term;
        loop {
            let group = published.borrow_and_update().clone();
            if has_ended(&group) {
                break job.end(&context);
            }
            let seen = Arc::clone(&group.metadata);
            let has_news =
                |group: &Published| has_ended(group) || group.metadata.has_news_for(id, &seen);
            let group = view(&context, group);
            match job.step(&context, &group).await {
                Next::After(pause) => tokio::select! {
                    ended = published.wait_for(has_ended) => drop(ended.ok()?),
                    () = sleep(pause) => {}
                },
                Next::Within(pause) => tokio::select! {
                    changed = next_with(&mut published, has_news) => changed?,
                    () = sleep(pause) => {}
                },
                Next::OnChange => next_with(&mut published, has_news).await?,
            }
        }
    }
}

/// Waits for a change after which this holds.
async fn next_with(
    published: &mut watch::Receiver<Published>,
    holds: impl Fn(&Published) -> bool,
) -> Option<()> {
    published.changed().await.ok()?;
    published.wait_for(holds).await.ok().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

    /// Tells the term and number of each step, and 0 steps at its end. After the second step it pauses for an hour.
    #[derive(Default)]
    struct Counter(u64, u32);

    impl Job<UnboundedSender<(u64, u32)>> for Counter {
        async fn step(&mut self, told: &UnboundedSender<(u64, u32)>, group: &Published) -> Next {
            *self = Self(group.term, self.1 + 1);
            told.send((self.0, self.1)).unwrap();
            if self.1 == 1 { Next::OnChange } else { Next::After(Duration::from_hours(1)) }
        }

        fn end(&mut self, told: &UnboundedSender<(u64, u32)>) {
            told.send((std::mem::take(self).0, 0)).unwrap();
        }
    }

    #[tokio::test]
    async fn a_job_runs_while_this_sentinel_leads_and_begins_anew_in_each_term() {
        let (published, receiver) = watch::channel(Published::default());
        let (told, mut steps) = unbounded_channel();
        let runner =
            tokio::spawn(run::<Counter, _>(told, InstanceId::DEFAULT, receiver, |_, group| group));
        for (term, leads, expected) in [
            (1, false, &[][..]),
            (2, true, &[(2, 1)]),
            (2, true, &[(2, 2)]),
            (2, true, &[]),
            (3, true, &[(2, 0), (3, 1)]),
            (3, false, &[(3, 0)]),
        ] {
            published.send_modify(|group| (group.term, group.leads) = (term, leads));
            tokio::task::yield_now().await;
            assert_eq!(std::iter::from_fn(|| steps.try_recv().ok()).collect::<Vec<_>>(), expected);
        }
        drop(published);
        runner.await.unwrap();
    }
}
