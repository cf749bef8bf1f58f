//! Helpers that run programs and access files outside the sandbox, without trusting anything that
//! an agent could have written.

mod home_file;
mod programs;
mod writable;

pub use self::{home_file::HomeFile, programs::first_line, writable::Writable};
pub use crate::{git::http_url, hiding::matches, paths::read_regular};
