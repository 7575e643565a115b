//! Backups outside of the cluster: what they consist of, and how they get into a folder or a bucket.
//!
//! ```text
//! CLUSTER-ID/full/BACKUP-ID/shard-N-XXXXXXXX.rdb.zst.enc   a checkpoint of each shard
//! CLUSTER-ID/full/BACKUP-ID/shard-N-XXXXXXXX.log.zst.enc   the log after it, as far as transactions over shards need it
//! CLUSTER-ID/full/BACKUP-ID/configuration.zst.enc          users, settings and the clients' CA
//! CLUSTER-ID/full/BACKUP-ID/manifest.json                  written last: without it there is no backup
//! CLUSTER-ID/full/BACKUP-ID/pinned                         it stays until somebody deletes it
//! CLUSTER-ID/full/BACKUP-ID/read-at-MS                     and while it is being read
//! CLUSTER-ID/configuration/MS-FOUNDING.zst.enc             users and settings after a change
//! ```
//!
//! The cores do no input or output: [`seal`] encrypts, [`manifest`] says what a backup consists of, [`retention`]
//! which ones have had their time, [`archive`] what lies between them. Around them, [`store`] is the folder or the bucket and [`transfer`] moves one
//! object there or back. [`rebuild`] makes a shard of them again, [`transactions`] makes the shards fit together, and
//! [`drill`] proves that they can. [`moment`] finds the way to a state, and [`origin`] fills a new instance's shards with one.
//! [`search`], [`export`] and [`deletion`] are what operators do, from the command line and from the dashboard.
//! [`agent`] is what a node does for the sentinels.

#![forbid(unsafe_code)]

pub mod agent;
pub mod archive;
pub mod config;
pub mod configuration;
pub mod deletion;
pub mod drill;
pub mod error;
pub mod export;
pub mod manifest;
pub mod moment;
pub mod origin;
pub mod rebuild;
pub mod retention;
pub mod seal;
pub mod search;
pub mod store;
pub mod transactions;
pub mod transfer;

pub use config::StoreConfig;
pub use error::BackupError;
pub use manifest::{Manifest, ShardPart, Tail};
pub use seal::{BackupKey, KeyRing};
pub use store::{FolderId, SharedStore, Store};
