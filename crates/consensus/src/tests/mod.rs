//! Whole clusters in one process: real TLS on loopback, real RocksDB, a network
//! whose links can be cut.

mod bounded_writes;
mod cluster;
mod compaction;
mod comparison;
mod departures;
mod enforcement;
mod failover;
mod following;
mod freshness;
mod group_commit;
mod growth;
mod history;
pub(crate) mod history_fixture;
mod keeping;
mod many_agents;
mod messaging;
mod rejections;
mod retries;
mod seats;
mod single_appends;
mod stalled;
pub(crate) mod storage_suite;
mod strangers;
mod switchboard;
mod wall_clocks;
