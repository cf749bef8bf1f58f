//! The gateway with third-party programs.

mod approvals;
mod aws;
mod clients;
mod github_app;
mod oauth;
mod outbound_proxy;
mod providers;
mod runner;
pub(super) mod secret_search;
