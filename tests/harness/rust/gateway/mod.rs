//! Gateways in tests: their processes, an upstream server on loopback, and clients that call a
//! gateway directly.

mod approver;
mod behaviour;
mod caller;
mod deployment;
mod process;
mod program;
mod socket;
mod upstream;
mod websocket;

pub use approver::Approver;
pub use caller::{Answer, Caller, next_chunk, read_to_end, text_body};
pub use chancery_testing::Process;
pub use deployment::{CONNECTION, Deployment, HOST, SECRET};
pub use process::{Gateway, GatewayStatus};
pub use program::Program;
pub use upstream::{NAMES, Received, Seen, Upstream};
pub use websocket::WebSocket;
