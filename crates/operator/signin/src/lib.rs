//! OAuth sign-in, both for the logins of people and operators and for the accounts that connections
//! use at outside APIs.

#![forbid(unsafe_code)]

pub mod account;
pub mod browser;
pub mod login;
mod metadata;
mod redirect;
