//! The disk and memory that a database uses.

/// Approximately how much disk and memory a database uses, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Footprint {
    /// The total size of the SST files on disk, in bytes.
    pub tables: u64,
    /// Memory for writes that are in no table yet; the write-ahead log on the disk holds them, too.
    pub memtables: u64,
    /// Memory for blocks that were read. The databases of one directory share this cache, and each
    /// reports the same number.
    pub block_cache: u64,
}

impl Footprint {
    /// The size of the stored data: tables, and writes that are in no table yet.
    #[must_use]
    pub const fn kept(&self) -> u64 {
        self.tables.saturating_add(self.memtables)
    }
}
