//! Long work that the leading sentinel conducts, and any successor can continue.

pub mod archive;
pub mod backup;
pub mod lifecycle;
pub mod reseed;
pub mod reshard;
