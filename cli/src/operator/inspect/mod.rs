//! Commands that look at a cluster and change no data.

pub(crate) mod bigkeys;
pub(crate) mod doctor;
pub(crate) mod events;
pub(crate) mod hotkeys;
pub(crate) mod report;
pub(crate) mod slowlog;
pub(crate) mod status;
pub(crate) mod top;
