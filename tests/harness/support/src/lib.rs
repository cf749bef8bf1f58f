//! Test support for every crate: child processes, machine-wide locks and ports, reports of skipped
//! tests, and generated pages of the manual. It depends on no other Chancery crate.

mod child;
mod dev;
mod generated;
mod lease;
mod process;
mod programs;
mod skip;

pub use child::Process;
pub use dev::Dev;
pub use generated::{
    assert_generated_file, assert_generated_section, markdown_line, markdown_table, repository_path,
};
pub use lease::{Lease, free_port, free_port_pair};
pub use process::in_own_process;
pub use programs::{chancery_binary, example_binary, profile_directory};
pub use skip::skip;

/// The name of the running test, which the test harness gives to its thread.
fn test_name() -> String {
    let thread = std::thread::current();
    thread.name().unwrap_or("a test").to_owned()
}
