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
    Pool::find().limit
}

/// Bytes. The limits of its control groups may add up to more.
pub fn of_machine() -> u64 {
    let total = rustix::system::sysinfo();
    total.totalram as u64 * u64::from(total.mem_unit.max(1))
}

/// How much more this process could take now. `None`: not known.
pub fn unused() -> Option<u64> {
    Pool::find().unused()
}

/// A [`Limit`], and where to see what all take of it.
#[derive(Clone, Debug)]
pub struct Pool {
    pub limit: Limit,
    /// `memory.stat` of its group.
    statistics: Option<PathBuf>,
}

impl Pool {
    /// This process's, as it is now.
    pub fn find() -> Self {
        if let Some(bytes) = crate::faults::memory_limit() {
            return Self { limit: Limit { bytes, group: std::process::id() }, statistics: None };
        }
        let bytes = of_machine();
        let tightest = ControlGroup::own().and_then(|group| group.tightest_limit());
        match tightest.filter(|(limit, _)| *limit < bytes) {
            None => Self { limit: Limit { bytes, group: 0 }, statistics: None },
            Some((bytes, folder)) => {
                // The group is one directory, whatever each container calls it.
                let group = fs::metadata(&folder).map_or(0, |group| group.ino() as u32);
                Self { limit: Limit { bytes, group }, statistics: Some(folder.join("memory.stat")) }
            }
        }
    }

    /// What no process has taken. `None`: not known.
    pub fn unused(&self) -> Option<u64> {
        self.left_beside(bytes("/proc/self/status", "VmRSS:")?)
    }

    /// The same with the pages of this program's file, which the system takes back before it kills.
    pub fn unused_at_most(&self) -> Option<u64> {
        self.left_beside(anonymous()?)
    }

    fn left_beside(&self, own: u64) -> Option<u64> {
        let statistics = self.statistics.as_ref().and_then(|path| fs::read_to_string(path).ok());
        let of_group = statistics.map_or(0, |text| held_by_group(&text));
        let taken = of_group.max(own);
        Some(self.limit.bytes.saturating_sub(taken).min(bytes("/proc/meminfo", "MemAvailable:")?))
    }
}

/// What the kernel cannot take back, by a `memory.stat` of either version.
fn held_by_group(statistics: &str) -> u64 {
    let figure = |name: &str| {
        let mut lines = statistics.lines().filter_map(|line| line.split_once(' '));
        lines.find(|(found, _)| *found == name)?.1.parse::<u64>().ok()
    };
    let either = |names: [&str; 2]| names.into_iter().find_map(figure).unwrap_or(0);
    either(["total_rss", "anon"]) + either(["total_shmem", "shmem"])
}

/// What is resident of this process and has no file: heap and stacks.
pub fn anonymous() -> Option<u64> {
    bytes("/proc/self/status", "RssAnon:")
}

/// What of this process is in swap.
pub fn swapped() -> Option<u64> {
    bytes("/proc/self/status", "VmSwap:")
}

/// From a line like `VmRSS: 12 kB`.
fn bytes(file: &str, name: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? * 1024)
}

/// A control group that may limit memory.
#[derive(Clone, Debug)]
pub struct ControlGroup {
    pub folder: PathBuf,
    /// The name of the file in it that has the limit.
    pub limit_file: &'static str,
    /// The folder of the outermost group.
    pub tree: PathBuf,
}

impl ControlGroup {
    /// The one that this process is in.
    pub fn own() -> Option<Self> {
        Self::of(&fs::read_to_string("/proc/self/cgroup").ok()?, Path::new("/sys/fs/cgroup"))
    }

    /// From a text like that of `/proc/self/cgroup`.
    fn of(groups: &str, root: &Path) -> Option<Self> {
        let path = |controller: &str| {
            groups.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
                controllers.split(',').any(|name| name == controller).then_some(path)
            })
        };
        // Version 1 has a tree for each controller, version 2 one for all that are left.
        let (tree, limit_file, path) = match path("memory") {
            Some(path) => (root.join("memory"), "memory.limit_in_bytes", path),
            None => (root.to_owned(), "memory.max", path("")?),
        };
        Some(Self { folder: tree.join(path.trim_start_matches('/')), limit_file, tree })
    }

    /// Of its limit and those of the groups around it, with that one's folder.
    fn tightest_limit(&self) -> Option<(u64, PathBuf)> {
        // Inside of a container the path may be that of outside, which is not there.
        let folders = self.folder.ancestors().take_while(|folder| folder.starts_with(&self.tree));
        let limits = folders.filter_map(|folder| {
            let limit = fs::read_to_string(folder.join(self.limit_file)).ok()?;
            Some((limit.trim().parse().ok()?, folder.to_owned()))
        });
        limits.min_by_key(|(bytes, _)| *bytes)
    }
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
        let of = |groups: &str| ControlGroup::of(groups, root)?.tightest_limit();
        assert_eq!(of("0::/user/app\n"), Some((1000, root.join("user"))));
        let v1 = "12:cpu,cpuacct:/docker/x\n7:memory:/docker/x\n0::/user/app\n";
        assert_eq!(of(v1), Some((2000, root.join("memory/docker/x"))));
        assert_eq!(of("0::/nowhere\n"), None);
    }

    #[test]
    fn a_group_holds_what_is_no_cache() {
        let first = "cache 900\nrss 1\nshmem 2\ntotal_rss 30\ntotal_rss_huge 8\ntotal_shmem 4\n";
        assert_eq!([first, "anon 30\nfile 900\nshmem 4\nanon_thp 8\n"].map(held_by_group), [34; 2]);
    }

    #[test]
    fn this_machine_has_some() {
        assert!(limit().bytes > 1 << 20);
    }
}
