//! The gateway, and the proxy of `agent run`.

mod accounts;
mod api_kinds;
mod approvals;
mod assertions;
mod budget_api;
mod budgets;
mod classified;
mod commands;
mod copies;
mod enforcement;
mod evidence;
mod failover;
mod forwarding;
mod grants;
mod interop;
mod limits;
mod people;
mod provider_policy;
mod providers;
mod proxy;
mod published_faults;
mod records;
mod registry;
mod run_notes;
mod stop;
mod streams;
