//! How much memory this process may use.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Memory that this process has together with others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    pub bytes: u64,
    /// Tells its control group from the machine's others; 0: it is the whole machine's.
    pub group: u32,
}

/// The tightest limit of this process's control groups, or the machine's memory.
pub fn limit() -> Limit {
    let total = rustix::system::sysinfo();
    let bytes = total.totalram as u64 * u64::from(total.mem_unit.max(1));
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limits = limits(&groups, Path::new("/sys/fs/cgroup"));
    let tightest = limits.into_iter().min_by_key(|(bytes, _)| *bytes);
    match tightest.filter(|(limit, _)| *limit < bytes) {
        None => Limit { bytes, group: 0 },
        // The group is one directory, whatever each container calls it.
        Some((bytes, group)) => {
            Limit { bytes, group: fs::metadata(group).map_or(0, |group| group.ino() as u32) }
        }
    }
}

/// How much more this process could take now. `None`: not known.
pub fn unused() -> Option<u64> {
    let bytes = |file: &str, name: &str| {
        let text = fs::read_to_string(file).ok()?;
        let kibibytes =
            text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()?;
        Some(kibibytes.parse::<u64>().ok()? * 1024)
    };
    let below_limit = limit().bytes.saturating_sub(bytes("/proc/self/status", "VmRSS:")?);
    Some(below_limit.min(bytes("/proc/meminfo", "MemAvailable:")?))
}

/// Limits of the groups that `/proc/self/cgroup` names and of those around them, each with its directory.
fn limits(groups: &str, root: &Path) -> Vec<(u64, PathBuf)> {
    let mut limits = Vec::new();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        // Version 2 has one tree for all controllers, version 1 one for each.
        let (tree, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            v1 if v1.split(',').any(|name| name == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => continue,
        };
        // Inside of a container the path may be that of outside, which is not there.
        let mut folder = tree.join(group.trim_start_matches('/'));
        loop {
            let limit = fs::read_to_string(folder.join(file)).ok();
            let limit = limit.and_then(|text| text.trim().parse().ok());
            limits.extend(limit.map(|limit| (limit, folder.clone())));
            if folder == tree || !folder.pop() {
                break;
            }
        }
    }
    limits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_both_versions_are_found() {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path();
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
        };
        write("user/app/memory.max", "max\n");
        write("user/memory.max", "1000\n");
        write("memory/docker/x/memory.limit_in_bytes", "2000\n");
        write("memory/memory.limit_in_bytes", "9223372036854771712\n");
        let of = |groups: &str| limits(groups, root).into_iter().min();
        assert_eq!(of("0::/user/app\n"), Some((1000, root.join("user"))));
        let v1 = "12:cpu,cpuacct:/docker/x\n7:memory:/docker/x\n";
        assert_eq!(of(v1), Some((2000, root.join("memory/docker/x"))));
        assert_eq!(of("0::/nowhere\n"), None);
    }

    #[test]
    fn this_machine_has_some() {
        assert!(limit().bytes > 1 << 20);
    }
}
