//! Gateways in tests: their processes, an upstream server on loopback, and clients that call a
//! gateway directly.

mod behaviour;
mod caller;
mod deployment;
mod process;
mod program;
mod socket;
mod upstream;
mod websocket;

use std::sync::LazyLock;

pub use caller::{Answer, Caller, next_chunk, read_to_end, text_body};
pub use deployment::{CONNECTION, Deployment, HOST, SECRET};
pub use process::{Gateway, GatewayStatus};
pub use program::{Program, Running};
use tokio::runtime::{Builder, Runtime};
pub use upstream::{NAMES, Received, Seen, Upstream};
pub use websocket::WebSocket;

/// Runs upstream servers and relays, so that they keep serving while a test blocks on a command.
static BACKGROUND: LazyLock<Runtime> = LazyLock::new(|| {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(2).enable_all().build().unwrap()
});
