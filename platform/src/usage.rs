//! What this process has used.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Zeros where the system does not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    pub cpu_user_us: u64,
    pub cpu_sys_us: u64,
    pub resident_bytes: u64,
}

impl Usage {
    /// From `/proc/self/stat`.
    pub fn now() -> Self {
        Self::parse(&std::fs::read_to_string("/proc/self/stat").unwrap_or_default())
    }

    fn parse(text: &str) -> Self {
        /// USER_HZ is 100 on every Linux that is supported.
        const TICK_US: u64 = 10_000;
        // The name in parentheses may hold blanks; fields are counted from after it (proc(5)).
        let fields: Vec<u64> = text.rsplit_once(')').map_or_default(|(_, rest)| {
            rest.split_ascii_whitespace().map(|field| field.parse().unwrap_or(0)).collect()
        });
        let field = |at: usize| fields.get(at).copied().unwrap_or(0);
        Self {
            cpu_user_us: field(11) * TICK_US,
            cpu_sys_us: field(12) * TICK_US,
            resident_bytes: field(21) * rustix::param::page_size() as u64,
        }
    }
}

/// The size of a directory as `du` counts it. Files that go meanwhile are left out.
pub fn disk_bytes(directory: &Path) -> u64 {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { disk_bytes(&entry.path()) } else { metadata.blocks() * 512 })
    });
    sizes.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_behind_any_name() {
        let numbers: Vec<String> = (3..=52).map(|field| field.to_string()).collect();
        let usage = Usage::parse(&format!("7 (a) b) S {}", numbers[1..].join(" ")));
        let resident_bytes = 24 * rustix::param::page_size() as u64;
        assert_eq!(usage, Usage { cpu_user_us: 140_000, cpu_sys_us: 150_000, resident_bytes });
        assert!(Usage::now().resident_bytes > 0);
    }
}
