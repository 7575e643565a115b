//! Instances take turns on a worker's thread.
//!
//! The runtime runs tasks in the order in which they were woken, so one client would wait behind hundreds of a neighbour's.
//! While several instances are in use, each lets only a few of its tasks run before the sockets are looked at again. The others
//! wait in its own queue, in their order, so what it sends and writes is batched as ever.

use holdfast_proto::ids::InstanceId;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::task::{Context, Waker};
use tokio::sync::Notify;

/// Tasks that run, or clients that are written to, in one turn: about a tenth of a millisecond.
pub(crate) const STEPS_PER_TURN: usize = 4;

/// Whether clients of several instances have lately sent something to a worker.
#[derive(Default)]
pub(crate) struct Contention {
    last: Cell<InstanceId>,
    seconds_left: Cell<u8>,
}

impl Contention {
    #[inline]
    pub(crate) fn note_input(&self, instance: InstanceId) {
        if self.last.replace(instance) != instance {
            self.seconds_left.set(2);
        }
    }

    pub(crate) fn pass_second(&self) {
        self.seconds_left.update(|left| left.saturating_sub(1));
    }

    #[inline]
    pub(crate) fn exists(&self) -> bool {
        self.seconds_left.get() > 0
    }
}

/// A task's place in the queue.
#[derive(Default)]
pub(crate) struct Place(Cell<Standing>);

#[derive(Clone, Copy, Default, PartialEq)]
enum Standing {
    #[default]
    Outside,
    Waits,
    IsDue,
}

/// Of one instance on one worker.
#[derive(Default)]
pub(crate) struct Turns {
    /// Of this turn.
    steps: Cell<usize>,
    /// Each with the steps that it takes.
    waiting: RefCell<VecDeque<(Rc<Place>, Waker, usize)>>,
    has_begun: Notify,
    is_dealt: Cell<bool>,
}

impl Turns {
    /// Whether the task may go on. If not, it is woken when it may.
    #[inline]
    pub(crate) fn take(
        &self,
        contention: &Contention,
        place: &Rc<Place>,
        cx: &Context<'_>,
    ) -> bool {
        match place.0.get() {
            Standing::Waits => false,
            Standing::IsDue => {
                place.0.set(Standing::Outside);
                true
            }
            Standing::Outside if !contention.exists() || !self.is_dealt.get() => true,
            Standing::Outside if self.steps.get() < STEPS_PER_TURN => {
                self.use_steps(1);
                true
            }
            Standing::Outside => {
                place.0.set(Standing::Waits);
                self.waiting.borrow_mut().push_back((Rc::clone(place), cx.waker().clone(), 1));
                false
            }
        }
    }

    /// The task has used this turn up, and gets all of the next one.
    pub(crate) fn keep(&self, place: &Rc<Place>, cx: &Context<'_>) {
        self.use_steps(STEPS_PER_TURN);
        place.0.set(Standing::Waits);
        self.waiting.borrow_mut().push_front((
            Rc::clone(place),
            cx.waker().clone(),
            STEPS_PER_TURN,
        ));
    }

    fn use_steps(&self, steps: usize) {
        if self.steps.replace(self.steps.get() + steps) == 0 {
            self.has_begun.notify_one();
        }
    }

    /// Begins each next turn. Without it nobody waits.
    pub(crate) async fn deal(&self) {
        self.is_dealt.set(true);
        loop {
            if self.steps.get() == 0 {
                self.has_begun.notified().await;
            }
            // It goes on once the runtime has looked at the sockets.
            tokio::task::yield_now().await;
            self.begin_turn(STEPS_PER_TURN);
        }
    }

    /// [`Self::deal`] has ended.
    pub(crate) fn end(&self) {
        self.is_dealt.set(false);
        self.begin_turn(usize::MAX);
        self.steps.set(0);
    }

    fn begin_turn(&self, steps_max: usize) {
        let (mut steps, mut waiting) = (0, self.waiting.borrow_mut());
        while steps < steps_max
            && let Some((place, task, its_steps)) = waiting.pop_front()
        {
            place.0.set(Standing::IsDue);
            task.wake();
            steps += its_steps;
        }
        self.steps.set(steps);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::task::Poll;
    use tokio::task::{LocalSet, spawn_local};

    /// The order in which a hundred tasks of one instance run, and one of another that is woken behind them.
    async fn order(contention: Contention) -> Vec<usize> {
        let (contention, order) = (Rc::new(contention), Rc::new(RefCell::new(Vec::new())));
        let instances = [(); 2].map(|()| Rc::new(Turns::default()));
        for turns in instances.clone() {
            spawn_local(async move { turns.deal().await });
        }
        let task = |number: usize| {
            let (turns, contention, order) =
                (instances[number / 100].clone(), contention.clone(), order.clone());
            let place = Rc::default();
            spawn_local(poll_fn(move |cx| {
                if !turns.take(&contention, &place, cx) {
                    return Poll::Pending;
                }
                order.borrow_mut().push(number);
                Poll::Ready(())
            }))
        };
        for task in Vec::from_iter((0..=100).map(task)) {
            task.await.unwrap();
        }
        order.take()
    }

    #[tokio::test]
    async fn a_task_waits_only_for_a_few_of_another_instance() {
        let contention = Contention::default();
        contention.note_input(InstanceId(1));
        let mut order = LocalSet::new().run_until(order(contention)).await;
        let place = order.iter().position(|number| *number == 100).unwrap();
        assert!(place <= 2 * STEPS_PER_TURN, "{order:?}");
        order.remove(place);
        assert!(order.is_sorted() && order.len() == 100, "{order:?}");
    }

    #[tokio::test]
    async fn without_contention_nobody_waits() {
        assert!(LocalSet::new().run_until(order(Contention::default())).await.is_sorted());
    }
}
