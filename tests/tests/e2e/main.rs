//! End-to-end tests: real `chancery` processes, driven through the SDK and the command line.
//!
//! Modules named `upgrades`, `interop` or `console`, at any depth, need released binaries,
//! third-party programs or Chromium. Only `make test-all` runs them (`.config/nextest.toml`).

#![cfg(test)]

mod abuse;
mod activity;
mod attacks;
mod backups;
mod call_log;
mod certificates;
mod cluster_faults;
mod command_line;
mod console;
mod credentials;
mod crowds;
mod delegation;
mod disk_model;
mod enforcement;
mod every_mint;
mod flipped_bits;
mod full_disks;
mod gateway;
mod grant_sets;
mod history;
mod instances;
mod interop;
mod issuance_records;
mod key_sets;
mod large_answers;
mod laws_of_histories;
mod leases;
mod limits;
mod membership;
mod names;
mod narrowing;
mod nemesis;
mod oauth;
mod oauth_agents;
mod oauth_checks;
mod one_use;
mod passed_stops;
mod platforms;
mod polling;
mod powercut;
mod private_keys;
mod proofs;
mod provider_claims;
mod records_against_the_log;
mod released_api;
mod released_sdk;
mod replaced_root;
mod reviews;
mod rotation;
mod runs_wild;
mod second_person;
mod sessions;
mod sign_in_approvals;
mod slow_disks;
mod socket_delegation;
mod stops;
mod strangers;
mod traces;
mod trust_domains;
mod two_regions;
mod unfit_leaders;
mod upgrades;
mod verbs;
mod verifiers;
mod webhooks;
mod workload_agent;
mod wrong_clocks;
mod wrong_requests;
