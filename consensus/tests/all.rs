//! Replicas and what they stand on, from outside. All of it is one program, because each further one would have to be
//! linked.

mod catching_up;
mod cluster;
mod log_stores;
mod membership;
mod random;
mod time;
mod transport;
