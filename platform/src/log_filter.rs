//! Changes what a running process logs. The binary owns the subscriber; the roles hear of the cluster's settings.

use std::sync::{Mutex, PoisonError};

/// Takes directives for `tracing`; `None`: those that the process was started with.
type Apply = Box<dyn Fn(Option<&str>) + Send>;

/// With what it was given last.
static FILTER: Mutex<Option<(Apply, Option<&str>)>> = Mutex::new(None);

/// Says how the filter of this process is replaced.
pub fn install(apply: impl Fn(Option<&str>) + Send + 'static) {
    *FILTER.lock().unwrap_or_else(PoisonError::into_inner) = Some((Box::new(apply), None));
}

/// Logs by these directives from now on; `None`: as the process was started. Does nothing before [`install`].
pub fn set(directives: Option<&'static str>) {
    if let Some((apply, last)) = &mut *FILTER.lock().unwrap_or_else(PoisonError::into_inner)
        && std::mem::replace(last, directives) != directives
    {
        apply(directives);
    }
}
