//! The end of a process, and the threads whose failure brings it about.

use anyhow::Context as _;
use std::thread::JoinHandle;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;

/// Ends the process: by a signal, or for a reason that must be in the log.
#[derive(Clone, Default)]
pub struct Stop(watch::Sender<Option<StopReason>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// Asked for: a clean end.
    Asked,
    /// Going on would break a promise (a failed fsync): exit code 1.
    Fatal(String),
}

impl Stop {
    /// The first reason counts.
    pub fn stop(&self, reason: StopReason) {
        self.0.send_if_modified(|current| {
            let first = current.is_none();
            if first {
                *current = Some(reason);
            }
            first
        });
    }

    pub fn fatal(&self, reason: impl Into<String>) {
        let reason = reason.into();
        tracing::error!(%reason, "this process stops");
        self.stop(StopReason::Fatal(reason));
    }

    pub fn reason(&self) -> Option<StopReason> {
        self.0.borrow().clone()
    }

    pub async fn stopped(&self) {
        // An error would mean that the sender is gone; it is in `self`.
        let _ = self.0.subscribe().wait_for(Option::is_some).await;
    }

    /// Until SIGTERM, SIGINT, or a reason of the process's own.
    pub async fn signalled(&self) {
        let (Ok(mut term), Ok(mut int)) =
            (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
        else {
            return self.fatal("signal handlers cannot be set");
        };
        // Nothing is read again, and once taken it does not end the process.
        let _ = signal(SignalKind::hangup());
        tokio::select! {
            _ = term.recv() => {}
            _ = int.recv() => {}
            () = self.stopped() => {}
        }
    }
}

/// Threads that a process cannot do without: if one panics or fails, the process stops.
pub struct Supervised {
    stop: Stop,
    threads: Vec<JoinHandle<()>>,
}

impl Supervised {
    pub fn new(stop: Stop) -> Self {
        Self { stop, threads: Vec::new() }
    }

    /// A thread with a runtime of its own, which ends when the process stops.
    pub fn spawn_runtime<F, Fut>(&mut self, name: &'static str, serve: F) -> anyhow::Result<()>
    where
        F: FnOnce() -> Fut + Send + 'static,
        Fut: Future<Output = std::io::Result<()>>,
    {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .with_context(|| format!("start the runtime of {name}"))?;
        let stop = self.stop.clone();
        self.spawn(name, move || {
            let local = tokio::task::LocalSet::new();
            let served = local.block_on(&runtime, async {
                tokio::select! {
                    served = serve() => served,
                    () = stop.stopped() => Ok(()),
                }
            });
            if let Err(error) = served {
                stop.fatal(format!("{name}: {error}"));
            }
        })
    }

    pub fn spawn(
        &mut self,
        name: &'static str,
        run: impl FnOnce() + Send + 'static,
    ) -> anyhow::Result<()> {
        let stop = self.stop.clone();
        let guarded = move || {
            let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
            if result.is_err() {
                stop.fatal(format!("the {name} thread panicked"));
            }
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(guarded);
        self.threads.push(thread.with_context(|| format!("start the {name} thread"))?);
        Ok(())
    }

    /// Waits until all have ended.
    pub fn join(self) {
        for thread in self.threads {
            if thread.join().is_err() {
                tracing::error!("a thread ended by a panic");
            }
        }
    }
}
