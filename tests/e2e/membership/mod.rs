//! Operators add, replace and remove nodes of clusters of real processes.

mod announcements;
mod balanced_clients;
mod clients;
mod copies;
mod departures;
mod growth;
mod handover;
mod join_bundles;
mod join_tokens;
mod large_clusters;
mod mirrors;
mod pools;
mod read_replicas;
mod reverts;
mod roles;
mod status_lists;
mod transcript;
