//! Tests of the state machine through its public interface.

#![cfg(test)]

mod approvals;
mod audiences;
mod budgets;
mod directory;
mod findings;
mod fleets;
mod gateways;
mod idle_agents;
mod instances;
mod issuers;
mod lasting_issuers;
mod laws;
mod limits;
mod narrator;
mod nodes;
mod permissions;
mod platforms;
mod principals;
mod providers;
mod public_keys;
mod replay;
mod requests;
mod settings;
mod sign_ins;
mod succession;
mod support;
mod suspensions;
mod teams;
mod total;
mod transcripts;
mod trust_domains;
mod twin;
mod verbs;
mod versions;
mod workload_ca;
mod writes;
