//! End-to-end tests: real `chancery` processes, driven through the SDK and the command line.
//!
//! Modules named `upgrades`, `interop` or `console`, at any depth, need released binaries,
//! third-party programs or Chromium. Only `make test-all` runs them (`.config/nextest.toml`).

#![cfg(test)]

mod abuse;
mod activity;
mod attacks;
mod backups;
mod cached_jwks;
mod call_log;
mod certificates;
mod cluster_faults;
mod command_line;
mod concurrency;
mod console;
mod credentials;
mod delegation;
mod disk_model;
mod doctor;
mod enforcement;
mod every_mint;
mod export;
mod federated_suspensions;
mod flipped_bits;
mod frequent_mints;
mod full_disks;
mod gateway;
mod grant_sets;
mod history;
mod history_checker;
mod identity_providers;
mod instances;
mod interop;
mod issuance_log_tampering;
mod issuance_records;
mod large_responses;
mod leases;
mod limits;
mod malformed_requests;
mod membership;
mod names;
mod narrowing;
mod nemesis;
mod oauth;
mod oauth_agents;
mod oauth_checks;
mod polling;
mod powercut;
mod private_keys;
mod proofs;
mod provider_claims;
mod released_api;
mod released_sdk;
mod replaced_root;
mod reviews;
mod revocation_commands;
mod rotation;
mod runaway_agent;
mod sessions;
mod sign_in_approvals;
mod single_use;
mod slow_disks;
mod socket_delegation;
mod stalled_leaders;
mod stops;
mod traces;
mod trust_domains;
mod two_person_approval;
mod two_regions;
mod unauthorized_callers;
mod upgrades;
mod verifiers;
mod webhooks;
mod workload_agent;
mod wrong_clocks;
