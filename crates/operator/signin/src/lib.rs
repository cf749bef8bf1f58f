//! Signs in at OAuth providers: the logins of people and operators, and connections' accounts.

#![forbid(unsafe_code)]

pub mod account;
pub mod browser;
pub mod login;
mod metadata;
mod redirect;
