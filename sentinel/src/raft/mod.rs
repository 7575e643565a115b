//! One member of the sentinels' Raft [`group`], which finds its part in it by [`bootstrap`]. [`cipher`] keeps passwords
//! off the disk.

mod admission;
pub mod bootstrap;
pub mod cipher;
pub mod group;
