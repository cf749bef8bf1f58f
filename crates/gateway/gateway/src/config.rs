//! The local configuration of a gateway. None of it is replicated.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use chancery_connection::Authority;
use ipnet::IpNet;

use crate::Error;

/// The configuration of a [`Gateway`](crate::Gateway). The outbound proxy comes from `HTTPS_PROXY`
/// and `NO_PROXY`.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where agents connect.
    pub listen: SocketAddr,
    /// Where `/healthz`, `/readyz` and `/metrics` are served, over plain HTTP.
    pub health_listen: Option<SocketAddr>,
    /// The directory of `KEY_ID.key` files. It is read again when a secret names an unknown key, and
    /// when the gateway is asked for its status.
    pub sealing_keys: PathBuf,
    /// The private address ranges that upstream hosts may resolve to.
    pub allow_networks: Vec<IpNet>,
    /// PEM files with root certificates that are trusted in addition to the system's.
    pub extra_roots: Vec<PathBuf>,
    /// Fixed addresses for upstream servers. They are exempt from the check of address ranges, and
    /// are reached without the outbound proxy.
    pub resolve: Vec<(Authority, SocketAddr)>,
    /// The limits on sizes, concurrency and durations.
    pub limits: Limits,
}

/// A gateway's limits on sizes, concurrency and durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The largest total size of a request's header names and values.
    pub header_bytes: usize,
    /// The largest request body that is buffered: for MCP or an AWS signature. A model request may
    /// be eight times as large. Streamed bodies have no limit.
    pub buffered_body_bytes: usize,
    /// How many requests, streams and WebSockets one agent may have open.
    pub streams_per_agent: usize,
    /// How many connections from agents may be open.
    pub connections: usize,
    /// How long a request, stream or WebSocket may stay open.
    pub stream_age: Duration,
    /// How long open streams may continue once the gateway shuts down.
    pub drain: Duration,
    /// How long a call waits for approval before it is refused.
    pub approval_wait: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            header_bytes: 32 << 10,
            buffered_body_bytes: 4 << 20,
            streams_per_agent: 256,
            connections: 10_000,
            stream_age: Duration::from_secs(3_600),
            // A model may take ten minutes to answer.
            drain: Duration::from_secs(11 * 60),
            // Many clients give up after 30 s.
            approval_wait: Duration::from_secs(25),
        }
    }
}

impl Limits {
    /// The largest model request that is buffered. Images and documents make these large.
    pub(crate) const fn model_request_bytes(&self) -> usize {
        self.buffered_body_bytes.saturating_mul(8)
    }

    /// Refuses limits that would let nothing through, or that arithmetic on them could overflow.
    pub(crate) fn check(&self) -> Result<(), Error> {
        const WEEK: Duration = Duration::from_secs(7 * 24 * 3_600);
        let problem = if !(1 << 10..=1 << 20).contains(&self.header_bytes) {
            "the header limit must be between 1 KiB and 1 MiB"
        } else if !(1..=1 << 30).contains(&self.buffered_body_bytes) {
            "the limit on buffered bodies must be between 1 byte and 1 GiB"
        } else if !(1..=1_000_000).contains(&self.streams_per_agent) {
            "the limit on streams per agent must be between 1 and 1,000,000"
        } else if !(1..=1_000_000).contains(&self.connections) {
            "the limit on connections must be between 1 and 1,000,000"
        } else if self.stream_age.is_zero() || self.stream_age > WEEK {
            "the maximum stream age must be more than zero and at most 7 days"
        } else if self.drain > WEEK {
            "the drain timeout must be at most 7 days"
        } else if self.approval_wait > Duration::from_secs(600) {
            "the wait for approval must be at most 10 minutes"
        } else {
            return Ok(());
        };
        Err(Error::Limit(problem))
    }
}
