//! The gateway with third-party programs.

mod clients;
mod outbound_proxy;
mod providers;
mod secret_search;
