//! The `chancery` binary as users and programs see it: its output, its exit codes, the files that
//! it writes, and a node's health and metrics.

mod applying;
mod bench;
mod changing;
mod copied_key;
mod dev;
mod dev_detach;
mod environment;
mod exit_codes;
mod expiry;
mod file_readers;
mod health;
mod hostile_text;
mod kubernetes;
mod logging;
mod mistakes;
mod newcomer;
mod private_files;
mod probe;
mod quickstart;
mod reading;
mod renewal;
mod revoked_credentials;
mod saved_files;
mod shared_actions;
mod shell;
mod signals;
mod verbs;
mod watching;
mod workload;
mod wrapped_program;
