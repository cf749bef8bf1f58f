//! The free space on the disk of a directory. The last of it is reserved for suspensions and
//! revocations.

use std::{io, path::Path};

/// Reserved space: enough for RocksDB to write, flush and compact for days of suspensions and
/// revocations.
const RESERVED_BYTES: u64 = 256 << 20;
/// The reserve is capped at the disk's total size divided by this number.
const RESERVED_PART: u64 = 8;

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
