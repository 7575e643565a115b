//! Which instance a replica belongs to. A topology no longer says so once the shard is gone, but its data are only removed
//! without a copy if the whole instance was deleted.

use super::data_dir::DataDir;
use holdfast_platform::durable;
use holdfast_proto::ids::{InstanceId, ShardId};
use holdfast_proto::v1;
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

/// The shards of deleted instances that still have a folder.
pub(crate) fn orphans(data: &DataDir, topology: &v1::Topology) -> Vec<ShardId> {
    let is_deleted =
        |id: InstanceId| id.0 <= topology.last_instance_id && topology.uuid_of(id).is_none();
    let shard_of =
        |folder: &Path| folder.file_name()?.to_str()?.strip_prefix("shard-")?.parse().ok();
    let folders = data.shard_dirs().filter(|folder| read(folder).is_ok_and(is_deleted));
    folders.filter_map(|folder| shard_of(&folder).map(ShardId)).collect()
}
