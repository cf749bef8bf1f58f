//! Size limits for the traffic between peers. Each is well above what an honest peer sends, so
//! reaching one is an error and not a slow path.

/// The maximum size of a gRPC message. An append carries at most [`MAX_APPEND_BYTES`] of entries,
/// or one entry, which is at most [`MAX_COMMAND_BYTES`].
pub(crate) const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

/// The entries of one append, by their bytes in the log.
pub(crate) const MAX_APPEND_BYTES: usize = 4 * 1024 * 1024;

/// The maximum size of an encoded command, far above the largest message that a client can send.
pub(crate) const MAX_COMMAND_BYTES: usize = 1024 * 1024;

/// The commands that are forwarded in one call, and the size of each. A longer one has a call of its own.
pub(crate) const MAX_GROUP_COMMANDS: usize = 64;
pub(crate) const MAX_GROUPED_BYTES: usize = 2 * 1024;

/// The rows of one chunk of a snapshot, by their bytes; one row may go beyond.
pub(crate) const MAX_CHUNK_BYTES: usize = 1024 * 1024;

/// The HTTP/2 flow-control window (RFC 9113 §6.9): the bytes that can be sent before the receiver
/// has read any.
pub(crate) const STREAM_WINDOW: u32 = 8 * 1024 * 1024;

/// Streams that one connection of a peer may have open.
pub(crate) const MAX_STREAMS: u32 = 256;
