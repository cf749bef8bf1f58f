//! The OAuth client of accounts, people, operators and gateways: token requests, their responses, and
//! how well-known providers differ. The caller sends the requests.

#![forbid(unsafe_code)]

mod client;
pub mod providers;
mod response;

pub use self::{
    client::{Field, Grant, OAuthClient},
    response::{Reply, error_code, is_error_code, token_object},
};
