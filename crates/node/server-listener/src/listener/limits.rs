//! The limits of the listener.

use std::time::Duration;

/// How much a node serves at a time, and how long it waits for clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Connections at a time. One more is closed as soon as it is accepted, so
    /// that its client goes to another node at once.
    pub connections: usize,
    /// The maximum number of concurrent handshakes. At the limit, the oldest handshake of the
    /// busiest address is aborted, so that slow clients do not block others.
    pub handshakes: usize,
    /// The maximum number of concurrent handshakes from one address (one /64 for IPv6). At the
    /// limit, the oldest is aborted.
    pub handshakes_per_address: usize,
    /// How long a handshake may take.
    pub handshake_time: Duration,
    /// How long a principal's connection may be without a request; it is closed after one to
    /// two times as long.
    pub idle: Duration,
    /// The idle timeout of an unauthenticated connection.
    pub unauthenticated_idle: Duration,
    /// How long a part of a response may wait for its client to read; the connection is closed
    /// after one to two times as long.
    pub send_time: Duration,
    /// How long a connection that is being closed may take to finish its requests.
    pub linger: Duration,
    /// How long connections may take to finish their requests when the node stops.
    pub drain: Duration,
    /// HTTP/2 streams at a time, for each connection.
    pub streams: u32,
    /// All headers of a request together, in bytes, each counted with 32 more (RFC 9113 §6.5.2).
    pub header_bytes: u32,
    /// The maximum payload of an HTTP/2 frame, in bytes.
    pub frame_bytes: u32,
    /// What a client may send on a stream before it is read, in bytes.
    pub stream_window: u32,
    /// The HTTP/2 flow-control window of a connection, in bytes.
    pub connection_window: u32,
    /// What is buffered for a client that does not read, in bytes per stream.
    pub send_buffer: usize,
    /// The limit on streams that a client resets before the node accepts them (CVE-2023-44487).
    /// Exceeding it closes the connection.
    pub pending_accept_resets: usize,
    /// The limit on streams that the node resets because of a client's errors (CVE-2025-8671).
    /// Exceeding it closes the connection.
    pub local_error_resets: usize,
    /// How often a connection is checked with a ping.
    pub ping_every: Duration,
    /// How long the response to a ping may take.
    pub ping_time: Duration,
    /// How long an HTTP/1.1 client may take to send the head of a request.
    pub http1_head_time: Duration,
}

impl Limits {
    /// The longest message that a gRPC service decodes, in bytes. To be given to every generated
    /// server (`max_decoding_message_size`).
    pub const MESSAGE_BYTES: usize = 64 * 1024;
    /// The maximum size of a batch of checks, in bytes: enough for a thousand tokens.
    pub const BATCH_BYTES: usize = 1024 * 1024;

    /// Limits for a port with few clients and little traffic.
    #[must_use]
    pub fn low_traffic() -> Self {
        Self {
            connections: 256,
            handshakes: 64,
            handshakes_per_address: 16,
            ..Self::default()
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 22_000,
            handshakes: 1024,
            handshakes_per_address: 256,
            handshake_time: Duration::from_secs(5),
            idle: Duration::from_secs(15 * 60),
            unauthenticated_idle: Duration::from_secs(30),
            send_time: Duration::from_secs(30),
            linger: Duration::from_secs(5),
            drain: Duration::from_secs(10),
            streams: 128,
            header_bytes: 8 * 1024,
            frame_bytes: 16 * 1024,
            stream_window: 128 * 1024,
            connection_window: 512 * 1024,
            send_buffer: 64 * 1024,
            pending_accept_resets: 20,
            local_error_resets: 1024,
            ping_every: Duration::from_secs(20),
            ping_time: Duration::from_secs(10),
            http1_head_time: Duration::from_secs(5),
        }
    }
}
