//! What the tests of any crate need to run side by side, as threads (`cargo test`) or as processes
//! (nextest), and to report that they cannot run. It has no dependencies.

mod lease;
mod process;
mod skip;

pub use lease::{Lease, free_port};
pub use process::in_own_process;
pub use skip::skip;

/// The name of the running test, which the test harness gives to its thread.
fn test_name() -> String {
    let thread = std::thread::current();
    thread.name().unwrap_or("a test").to_owned()
}
