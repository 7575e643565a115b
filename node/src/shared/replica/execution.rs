//! The request that the executor is at, for the threads that answer, stop or quarantine it from outside.

use crate::shared::attempt::Attempt;
use holdfast_engine::BusyScript;
use holdfast_memory::pool::Expected;
use holdfast_memory::transient::Gauge;
use holdfast_proto::ids::WorkerId;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64};
use std::sync::{Arc, Mutex};

#[derive(Default)]
pub(crate) struct Execution {
    /// How the kernel calls the thread that it runs on now.
    pub(crate) thread: AtomicU32,
    /// It is between two turns, so the watchdog need not ask the kernel about its thread.
    pub(crate) is_idle: AtomicBool,
    pub(crate) attempt: Arc<Attempt>,
    /// The script that the executor runs, which may be ended from outside.
    pub(crate) script: Arc<BusyScript>,
    /// By the executor: `script-time-max`.
    pub(crate) script_time_max_ms: AtomicU64,
    /// By the executor: the workers and tags of reads that were parked when its batch began. A long script keeps it
    /// from answering them.
    pub(crate) parked_reads: Mutex<Vec<(WorkerId, u64)>>,
    /// What the request that is being executed has taken.
    pub(crate) transient: Gauge,
    /// What was reserved for it.
    pub(crate) expected: Expected,
}
