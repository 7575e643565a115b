//! What a deployment consists of on disk: secrets, certificates and a configuration file for each
//! process. `up` writes one for this machine, `init` one for several machines or containers.

pub(crate) mod authority;
pub(crate) mod backup_keys;
pub(crate) mod certificates;
pub(crate) mod client_ca;
pub(crate) mod configs;
pub(crate) mod files;
pub(crate) mod format_1;
pub(crate) mod hand_out;
pub(crate) mod init;
pub(crate) mod persistence;
pub(crate) mod renewal;
pub(crate) mod tree;
pub(crate) mod volumes;
