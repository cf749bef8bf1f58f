//! Makes git behave inside as it does outside, and keeps the program from harming the user through it.

pub(crate) mod config;
mod files;
mod guard;
mod hooks;
mod pointers;
mod program;
mod remotes;
mod settings;
mod worktrees;

pub use self::remotes::http_url;
pub(crate) use self::{
    guard::{Baseline, Guard},
    pointers::outside_directory,
    program::Git,
    settings::Settings,
};
