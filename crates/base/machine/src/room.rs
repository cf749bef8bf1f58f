//! The free space on the disk of a directory. The last of it is reserved for suspensions and
//! revocations.

use std::{io, path::Path};

/// Reserved space: enough for RocksDB to write, flush and compact for days of suspensions and
/// revocations.
const RESERVED_BYTES: u64 = 256 << 20;
/// The reserve is capped at the disk's total size divided by this number.
const RESERVED_PART: u64 = 8;
/// The free space that growing logs leave. It exceeds the space below which any write is refused.
const LEFT_BY_LOGS_BYTES: u64 = 2 << 30;

/// How much free space a disk has, relative to the reserve for suspensions and revocations.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskSpace {
    /// More than twice the reserve: enough for everything.
    #[default]
    Enough,
    /// At most twice the reserve: the operator should free space.
    Scarce,
    /// At most the reserve, which only suspensions and revocations may use.
    Kept,
}

/// The free and total space of a file system, in bytes.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub struct Disk {
    /// The free bytes that are available to this process.
    pub free: u64,
    /// The total size; 0 for an in-memory file system without a limit.
    pub total: u64,
}

impl Disk {
    /// The size that a log may reach on any disk.
    pub const LEAST_LOG_BYTES: u64 = 8 << 30;

    /// The disk that holds `path`.
    ///
    /// # Errors
    /// The system cannot report it.
    pub fn of(path: &Path) -> io::Result<Self> {
        let disk = fs4::statvfs(path)?;
        Ok(Self {
            free: disk.available_space(),
            total: disk.total_space(),
        })
    }

    /// Whether logs that grow with this disk have to give up space.
    #[must_use]
    pub const fn is_short(self) -> bool {
        self.free < LEFT_BY_LOGS_BYTES
    }

    /// The size limit of a log that has `used` bytes and grows with this disk, up to one `part` of it.
    /// The limit falls when other files need the space, but never below [`Self::LEAST_LOG_BYTES`].
    #[must_use]
    pub fn log_limit(self, part: u64, used: u64) -> u64 {
        let available = (self.free.saturating_add(used)).saturating_sub(LEFT_BY_LOGS_BYTES);
        available.min(self.total / part).max(Self::LEAST_LOG_BYTES)
    }

    /// Classifies the disk's free space.
    #[must_use]
    pub fn room(self) -> DiskSpace {
        DiskSpace::classify(self.free, self.total)
    }
}

impl DiskSpace {
    /// The free space on the disk that holds `path`.
    ///
    /// # Errors
    /// The system cannot report it.
    pub fn at(path: &Path) -> io::Result<Self> {
        Disk::of(path).map(Disk::room)
    }

    fn classify(free: u64, total: u64) -> Self {
        let reserved = RESERVED_BYTES.min(total / RESERVED_PART);
        // Some in-memory file systems have no size limit, and report a size of 0.
        if total == 0 {
            Self::Enough
        } else if free <= reserved {
            Self::Kept
        } else if free <= reserved.saturating_mul(2) {
            Self::Scarce
        } else {
            Self::Enough
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_grows_with_its_disk_and_gives_way_to_other_files() {
        let limit = |free: u64, total: u64, used: u64| {
            let (free, total) = (free << 30, total << 30);
            Disk { free, total }.log_limit(8, used << 30) >> 30
        };
        assert_eq!(limit(700, 800, 1), 100);
        assert_eq!(limit(1, 800, 50), 49, "the disk is nearly full");
        assert_eq!(limit(1, 800, 3), 8);
        assert_eq!(limit(15, 16, 0), 8, "a small disk");
        assert_eq!(limit(0, 0, 0), 8, "the disk reports no size");
    }

    #[test]
    fn the_reserve_is_fixed_on_large_disks_and_proportional_on_small_ones() {
        const GIB: u64 = 1 << 30;
        assert_eq!(DiskSpace::classify(GIB, 100 * GIB), DiskSpace::Enough);
        assert_eq!(DiskSpace::classify(GIB / 2, 100 * GIB), DiskSpace::Scarce);
        assert_eq!(DiskSpace::classify(GIB / 4, 100 * GIB), DiskSpace::Kept);
        assert_eq!(DiskSpace::classify(GIB / 4, GIB), DiskSpace::Scarce);
        assert_eq!(DiskSpace::classify(GIB / 8, GIB), DiskSpace::Kept);
        assert_eq!(DiskSpace::classify(0, GIB), DiskSpace::Kept);
        assert_eq!(
            DiskSpace::classify(0, 0),
            DiskSpace::Enough,
            "it has no size limit"
        );
    }
}
