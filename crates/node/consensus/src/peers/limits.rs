//! Limits for the traffic between peers. Each is well above what an honest peer needs, so exceeding
//! one is treated as an error.

use std::time::Duration;

/// How long sent bytes may go unacknowledged before the kernel closes the connection
/// (`TCP_USER_TIMEOUT`). This detects a dead link regardless of its bandwidth. It also avoids
/// waiting for TCP's retransmission backoff after the link recovers.
pub(crate) const UNACKNOWLEDGED_LIMIT: Duration = Duration::from_secs(5);

/// How long a connection that carries bulk data may go without an answer to a ping. It is long,
/// because on a slow link a ping waits behind earlier data.
pub(crate) const BULK_PING_LIMIT: Duration = Duration::from_secs(120);

/// How long a TLS handshake may take. It needs one round trip and one signature.
pub(crate) const HANDSHAKE_LIMIT: Duration = Duration::from_secs(3);

/// The maximum size of a gRPC message. An append carries at most [`MAX_APPEND_BYTES`] of entries,
/// or one entry, which is at most [`MAX_COMMAND_BYTES`].
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

/// The maximum total size of the entries in one append.
pub(crate) const MAX_APPEND_BYTES: usize = 1024 * 1024;

/// The maximum size of an encoded command, far above the largest message that a client can send.
pub(crate) const MAX_COMMAND_BYTES: usize = 1024 * 1024;

/// The maximum number of commands that are forwarded to the leader in one call. A command larger
/// than `MAX_GROUPED_BYTES` is sent alone.
pub(crate) const MAX_GROUP_COMMANDS: usize = 64;
pub(crate) const MAX_GROUPED_BYTES: usize = 2 * 1024;

/// The size limit of a snapshot chunk, which its last row may exceed.
pub(crate) const MAX_CHUNK_BYTES: usize = 1024 * 1024;

/// The maximum size of a snapshot chunk that is sent to a peer. It is small because the peer gives
/// up if no complete chunk arrives in time, even on a slow link.
pub(crate) const MAX_SENT_CHUNK_BYTES: usize = 256 * 1024;

/// The HTTP/2 flow-control window (RFC 9113 §6.9): the bytes that can be sent before the receiver
/// has read any.
pub(crate) const STREAM_WINDOW: u32 = 8 * 1024 * 1024;

/// Streams that one connection of a peer may have open.
pub(crate) const MAX_STREAMS: u32 = 256;
