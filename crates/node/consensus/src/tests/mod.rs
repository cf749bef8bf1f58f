//! Whole clusters in one process: real TLS on loopback, real RocksDB, a network
//! whose links can be cut.

mod bounded_writes;
mod cluster;
mod compaction;
mod comparison;
mod departures;
mod enforcement;
mod event_subscribers;
mod failover;
mod group_commit;
mod growth;
mod history;
pub(crate) mod history_fixture;
mod maintenance;
mod many_agents;
mod membership_commands;
mod messaging;
mod migration;
mod read_lease;
mod rejections;
mod retries;
mod single_appends;
mod stalled;
pub(crate) mod storage_suite;
mod strangers;
mod switchboard;
mod upgrade;
mod wall_clocks;
