//! The gateway, and the proxy of `agent run`.

mod commands;
mod forwarding;
mod grants;
mod interop;
mod limits;
mod proxy;
mod published_faults;
mod registry;
mod stop;
