//! The thread of a replica: it loads the data, and then is their executor.
//!
//! That is one thread because the C library gives freed memory only to the thread that had allocated it. Had another one
//! loaded the data, a cache would take twice its size once its keys have all been replaced.

use crate::shard::EXECUTOR_STACK_BYTES;
use anyhow::Context;
use holdfast_proto::ids::ShardId;
use std::thread::JoinHandle;
use tokio::sync::oneshot;

/// One that has loaded, and waits. It ends if this is dropped.
pub(crate) struct ReplicaThread {
    thread: JoinHandle<()>,
    next: oneshot::Sender<Box<dyn FnOnce() + Send>>,
}

impl ReplicaThread {
    pub(crate) async fn load<T: Send + 'static>(
        shard: ShardId,
        load: impl FnOnce() -> T + Send + 'static,
    ) -> anyhow::Result<(T, Self)> {
        let (done, loaded) = oneshot::channel();
        let (next, told) = oneshot::channel::<Box<dyn FnOnce() + Send>>();
        // To load may mean to read a backup.
        let runtime = tokio::runtime::Handle::current();
        let run = move || {
            let inside = runtime.enter();
            let is_awaited = done.send(load()).is_ok();
            drop(inside);
            if is_awaited && let Ok(execute) = told.blocking_recv() {
                execute();
            }
        };
        let builder = std::thread::Builder::new().name(format!("exec-{shard}"));
        let thread = builder.stack_size(EXECUTOR_STACK_BYTES).spawn(run);
        let thread = thread.context("start an executor")?;
        Ok((loaded.await.context("load a replica")?, Self { thread, next }))
    }

    pub(crate) fn go_on(self, execute: impl FnOnce() + Send + 'static) -> JoinHandle<()> {
        assert!(self.next.send(Box::new(execute)).is_ok(), "the thread waits for this");
        self.thread
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn who_has_loaded_executes() {
        let own = || std::thread::current().id();
        let (loader, thread) = ReplicaThread::load(ShardId(1), own).await.unwrap();
        thread.go_on(move || assert_eq!(own(), loader)).join().unwrap();
    }
}
