//! The options of RocksDB: for small data on small machines, with bounded memory, a quick start,
//! and every checksum verified.
//!
//! # What recovery must distinguish
//!
//! After a crash the write-ahead log (WAL) may end with a write that was never synced. Whatever is
//! left of it (it can be cut short, full of zeros, or half written with a wrong checksum), it was
//! never reported as durable, and it must not stop a healthy node from starting. Damage to a write
//! that *was* synced is different: a vote or an entry that other nodes count on is lost. RocksDB
//! has no mode that distinguishes the two:
//!
//! - `TolerateCorruptedTailRecords` refuses to start on a bad checksum in the last, unsynced record
//!   (a page that reached the disk without its neighbour). Yet it takes a record in the last block
//!   whose *length* was flipped for a torn one, and silently drops it with all that follows.
//! - `PointInTime` takes any damage for the end of the log, and silently drops all that follows.
//!
//! So both databases open with `PointInTime`, which yields whole batches, and as a rule a prefix of
//! what was written. This crate then checks whether that prefix is long enough:
//!
//! - **log**: every synced batch carries a number, and the number of the last synced batch is kept
//!   beside the database ([`crate::log`]). A log that ends before that batch is refused, before
//!   anything is changed.
//! - **state**: a shorter prefix is a correct state of an earlier index, and the log brings it up
//!   to date. The state is synced before the log purges the entries that it reflects, and a state
//!   that ends before the log begins is refused.
//!
//! # When recovery yields no prefix
//!
//! RocksDB does not ask that the sequence numbers which it replays are consecutive, so it can leave
//! a gap:
//!
//! - The manifest is read like a WAL in `TolerateCorruptedTailRecords`. A flipped length drops the
//!   newest tables, and the newest WAL is replayed on top of the older ones.
//! - A WAL is not synced when the next one begins. Until its table is written, a power loss can take
//!   its end and spare the next WAL. `track_and_verify_wals` would notice that, but it is
//!   experimental and does not cover the first WAL after a start.
//!
//! [`crate::chain`] finds every gap. A log with a gap is refused. A state goes back to its tables if
//! the log has every entry after them, and is refused otherwise.
//!
//! One flipped bit would keep RocksDB reading forever: [`crate::framing`]. All other damage to
//! tables and the manifest is found by RocksDB's checksums on every read.

use rocksdb::{
    BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, LogLevel, Options, ReadOptions,
    statistics::StatsLevel,
};

/// The size of the block cache that both databases share, including indexes and filters.
const BLOCK_CACHE: usize = 32 << 20;
/// The size of one memtable. A database has at most [`MEMTABLES`].
const MEMTABLE: usize = 8 << 20;
const MEMTABLES: i32 = 3;
/// The maximum number of open SST files per database.
const OPEN_FILES: i32 = 128;
/// The size of one database's write-ahead log, which is also the most that a start has to read
/// again.
const WAL: u64 = 32 << 20;
/// The size and number of RocksDB's own log files in the database's directory.
const INFO_LOG_BYTES: usize = 1 << 20;
const INFO_LOG_FILES: usize = 3;

/// The cache that the databases of one directory share.
pub(crate) fn block_cache() -> Cache {
    Cache::new_lru_cache(BLOCK_CACHE)
}

/// The options of either database.
pub(crate) fn database(cache: &Cache) -> Options {
    let mut options = Options::default();
    options.set_paranoid_checks(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    // Each write goes to the kernel at once and so survives a crash of the process. One sync makes
    // all of them survive a crash of the machine.
    options.set_manual_wal_flush(false);
    options.set_max_total_wal_size(WAL);
    options.set_write_buffer_size(MEMTABLE);
    options.set_max_write_buffer_number(MEMTABLES);
    // Each compaction of level 0 rewrites all of level 1. Memtables are small, so it waits for twice
    // the usual number of tables.
    options.set_level_zero_file_num_compaction_trigger(8);
    options.set_max_bytes_for_level_base(4 * MEMTABLE as u64);
    options.set_target_file_size_base(MEMTABLE as u64);
    options.set_max_background_jobs(2);
    options.set_max_open_files(OPEN_FILES);
    options.set_skip_stats_update_on_db_open(true);
    options.set_bytes_per_sync(1 << 20);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_block_based_table_factory(&tables(cache));
    options.set_stats_dump_period_sec(0);
    options.set_stats_persist_period_sec(0);
    // Counters only: the log's statistics include the number of syncs.
    options.enable_statistics();
    options.set_statistics_level(StatsLevel::ExceptHistogramOrTimers);
    options.set_log_level(LogLevel::Warn);
    options.set_max_log_file_size(INFO_LOG_BYTES);
    options.set_keep_log_file_num(INFO_LOG_FILES);
    options
}

fn tables(cache: &Cache) -> BlockBasedOptions {
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(cache);
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);
    tables.set_bloom_filter(10.0, false);
    tables
}

/// Reads `[from, to)` in order. The blocks are not cached, so that they do not displace those of
/// point reads.
pub(crate) fn range(from: Vec<u8>, to: Vec<u8>) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_verify_checksums(true);
    options.fill_cache(false);
    options.set_iterate_lower_bound(from);
    options.set_iterate_upper_bound(to);
    options
}
