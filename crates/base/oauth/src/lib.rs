//! Shared OAuth client code. It builds token requests, parses their responses, and describes how
//! well-known providers deviate from the standards. The caller sends the requests.
//!
//! Gateways use it to get tokens. The command line uses it to link a connection to an OAuth
//! account, and to log in people and operators.

#![forbid(unsafe_code)]

mod client;
pub mod providers;
mod response;

pub use self::{
    client::{Field, Grant, OAuthClient},
    response::{Reply, error_code, is_error_code, token_object},
};
