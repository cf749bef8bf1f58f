//! The limits on how many files the node can create, and keep open.

use std::path::Path;

use metrics::gauge;
use rustix::process::{Resource, getrlimit};

#[expect(clippy::cast_precision_loss, reason = "a gauge is a float")]
pub(super) fn read(data_dir: &Path) {
    // File systems that allocate inodes on demand, such as Btrfs, report a total of 0.
    if let Some(disk) = (rustix::fs::statvfs(data_dir).ok()).filter(|disk| disk.f_files > 0) {
        gauge!("chancery_disk_free_inodes").set(disk.f_favail as f64);
    }
    if let Some(limit) = getrlimit(Resource::Nofile).current {
        gauge!("chancery_open_files_limit").set(limit as f64);
    }
}
