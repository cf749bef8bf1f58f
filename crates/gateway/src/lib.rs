//! The gateway, which attaches the secrets of connections to agents' requests.

#![forbid(unsafe_code)]
