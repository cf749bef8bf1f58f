//! The gateway, and the proxy of `agent run`.

