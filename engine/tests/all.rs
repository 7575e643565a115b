//! Whole engines, most of them beside a stock server. All of it is one program, because each further one would have to
//! be linked.

mod common;
mod examples;
mod hash_fields;
mod hyperloglog;
mod odd_payloads;
mod redis_files;
mod replication;
mod scripts;
mod stream_memory;
mod stream_progress;
