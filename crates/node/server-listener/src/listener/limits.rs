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
    /// How long a handshake may take.
    pub handshake_time: Duration,
    /// How long a principal's connection may be without a request; it is closed after one to
    /// two times as long.
    pub idle: Duration,
    /// The idle timeout of an unauthenticated connection. It must be longer than a load balancer's,
    /// or the balancer may send a request just as the node closes the connection.
    pub unauthenticated_idle: Duration,
    /// After about this time, a client is asked to open a new connection, which a load balancer can
    /// send to another node. Requests and streams in progress continue.
    pub max_age: Option<Duration>,
    /// How long a part of a response may wait for its client to read; the connection is closed
    /// after one to two times as long.
    pub send_time: Duration,
    /// How long a connection that is being closed may take to finish its requests.
    pub linger: Duration,
    /// How long connections may take to finish their requests when the node stops.
    pub drain: Duration,
    /// How long a stopping node still waits for handshakes to finish, and for one more request on
    /// each HTTP/1.1 connection. That request is needed because HTTP/1.1 can tell a client that the
    /// connection is closing only in a response.
    pub drain_grace: Duration,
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
            ..Self::default()
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 22_000,
            handshakes: 1024,
            handshake_time: Duration::from_secs(5),
            idle: Duration::from_secs(15 * 60),
            // Longer than the idle timeouts of load balancers: 60 seconds for most, and 600 for
            // Google Cloud's.
            unauthenticated_idle: Duration::from_secs(620),
            max_age: None,
            send_time: Duration::from_secs(30),
            linger: Duration::from_secs(5),
            drain: Duration::from_secs(10),
            drain_grace: Duration::from_secs(2),
            streams: 128,
            // The `baggage` header of distributed tracing alone may take 8 KiB.
            header_bytes: 32 * 1024,
            frame_bytes: 16 * 1024,
            stream_window: 128 * 1024,
            connection_window: 512 * 1024,
            send_buffer: 64 * 1024,
            // Twice `streams`: a client may cancel all its streams, and then cancel their retries.
            pending_accept_resets: 256,
            local_error_resets: 1024,
            ping_every: Duration::from_secs(20),
            ping_time: Duration::from_secs(10),
        }
    }
}
