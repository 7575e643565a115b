//! Metrics of what a node takes on its machine's disks.

use holdfast_platform::metrics::Page;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Reads folders, so it may block.
pub(crate) fn render(data_dir: &Path) -> String {
    let mut page = Page::default();
    page.gauge("holdfast_disk_used_bytes", "Size of the data directory.").is(size(data_dir));
    if let Some(bytes) = swapped() {
        page.gauge("holdfast_swapped_bytes", "Memory of the process that is in swap.").is(bytes);
    }
    page.finish()
}

/// As `du` counts. Files that go meanwhile are left out.
fn size(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let sizes = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok()?;
        Some(if metadata.is_dir() { size(&entry.path()) } else { metadata.blocks() * 512 })
    });
    sizes.sum()
}

fn swapped() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let kib = status.split_once("VmSwap:")?.1.split_whitespace().next()?;
    Some(kib.parse::<u64>().ok()? * 1024)
}
