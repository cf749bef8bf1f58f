//! A Tokio runtime that is independent of the running test.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Runtime};

/// Runs mock servers, relays and HTTP requests, so that they make progress while a test blocks.
pub(crate) static BACKGROUND: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
});
