//! Limits of memory as containers have them: processes see them, fit their budgets to them, and are killed beyond them.

use anyhow::Context;
use holdfast_platform::memory::ControlGroup;
use std::fs;

/// What one process may take. To be dropped after that has ended.
pub enum MemoryLimit {
    Group(ControlGroup),
    /// Bytes. Where no group can be made, as for most users but root: allocations fail, and the process does not know before.
    Allocations(u64),
}

impl MemoryLimit {
    /// A group is also charged for what its process writes to a small disk, since those are in memory.
    pub(super) fn new(name: &str, megabytes: u32, disk_megabytes: u32) -> Self {
        let bytes = u64::from(megabytes) << 20;
        Self::group(name, bytes + (u64::from(disk_megabytes) << 20)).unwrap_or_else(|error| {
            eprintln!("chaos: {name} is not told of its limit of memory ({error:#})");
            Self::Allocations(bytes)
        })
    }

    fn group(name: &str, bytes: u64) -> anyhow::Result<Self> {
        let own = ControlGroup::own().context("no control group")?;
        // Runs in namespaces all have the same pid.
        let folder = own
            .folder
            .join(format!("chaos-{:08x}-{name}", holdfast_platform::random::number() as u32));
        fs::create_dir(&folder).with_context(|| format!("create {}", folder.display()))?;
        let file = folder.join(own.limit_file);
        let limit = Self::Group(ControlGroup { folder, ..own });
        fs::write(&file, bytes.to_string()).with_context(|| format!("write {}", file.display()))?;
        Ok(limit)
    }

    /// What stands before a command that is to run under it.
    pub(super) fn prefix(&self) -> Vec<String> {
        match self {
            Self::Group(group) => {
                let members = group.folder.join("cgroup.procs").display().to_string();
                ["sh", "-c", r#"echo 0 >"$0" && exec "$@""#, &members].map(str::to_owned).to_vec()
            }
            Self::Allocations(bytes) => vec!["prlimit".to_owned(), format!("--data={bytes}")],
        }
    }
}

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        if let Self::Group(group) = self {
            // An empty group that stays costs nothing.
            let _ = fs::remove_dir(&group.folder);
        }
    }
}
