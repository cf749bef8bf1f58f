//! TLS 1.2 and 1.3 for the public listener.
//!
//! A client certificate is requested but not required. Only the handshake's signature is
//! checked, against the key in the certificate: that key identifies the caller. The
//! certificate's names, dates, issuer and extensions are ignored, so a self-signed certificate
//! is as good as any.
//!
//! No session is resumed: there are no tickets, no session cache and no 0-RTT. Every connection
//! proves its key again, so a secret that is stolen from a client's session cache is useless.
//! Clients that keep their connections, as all of ours do, do not notice the cost of full
//! handshakes.
//!
//! - [`ServerIdentity`]: the node's certificate and key, reloaded without a
//!   restart.
//! - [`CallerKey`]: the key that a handshake proved.

mod caller_key;
mod config;
mod identity;
mod pem_files;
mod reload;

pub use caller_key::CallerKey;
pub use chancery_files::IdentityFiles;
pub(crate) use config::ALPN_H2;
pub use config::{ConfigError, ServerTls};
pub use identity::{ServerIdentity, Validity};
pub use pem_files::IdentityError;
pub use reload::follow_files;
