//! Which instance a replica belongs to. A topology no longer says so once the shard is gone, but its data are only removed
//! without a copy if the whole instance was deleted.

use holdfast_platform::durable;
use holdfast_proto::ids::InstanceId;
use std::io;
use std::path::Path;

/// In the replica's folder. Those of `default` have none.
const FILE: &str = "instance";

pub(crate) fn note(folder: &Path, instance: InstanceId) -> io::Result<()> {
    if read(folder)? == instance {
        return Ok(());
    }
    std::fs::create_dir_all(folder)?;
    durable::replace(&folder.join(FILE), instance.0.to_string().as_bytes())
}

/// A file that is damaged counts as none.
pub(crate) fn read(folder: &Path) -> io::Result<InstanceId> {
    match std::fs::read(folder.join(FILE)) {
        Ok(bytes) => Ok(InstanceId(String::from_utf8_lossy(&bytes).parse().unwrap_or(0))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(InstanceId::DEFAULT),
        Err(error) => Err(error),
    }
}
