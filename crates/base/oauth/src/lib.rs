//! The OAuth client code that connections' accounts, gateways, and the logins of people and
//! operators share. It builds token requests, parses their responses, and describes how well-known
//! providers deviate from the standards. The caller sends the requests.

#![forbid(unsafe_code)]

mod client;
pub mod providers;
mod response;

pub use self::{
    client::{Field, Grant, OAuthClient},
    response::{Reply, error_code, is_error_code, token_object},
};
