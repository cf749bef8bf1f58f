//! Request ids. Each request's id is in its response and in all of its log lines, so an operator
//! can find the lines for a caller's report.

use std::cell::Cell;
use std::fmt;
use std::io::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{HeaderMap, HeaderName, HeaderValue};

use crate::per_thread::PerThread;

/// The header that carries the request ID, in both requests and responses.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The longest id that is accepted from a caller, in bytes.
const MAX_REQUEST_ID: usize = 64;

/// How many numbers a thread reserves at once.
const BLOCK: u64 = 1 << 12;

/// Identifies a request. It authorizes nothing, and need not be hard to guess.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RequestId {
    Sent(Box<str>),
    Made { process: u64, number: u64 },
}

impl RequestId {
    pub(super) fn header_value(&self) -> Option<HeaderValue> {
        let mut text = [0; MAX_REQUEST_ID];
        let mut rest = text.as_mut_slice();
        write!(rest, "{self}").ok()?;
        let length = MAX_REQUEST_ID - rest.len();
        HeaderValue::from_bytes(text.get(..length)?).ok()
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Sent(id) => f.write_str(id),
            Self::Made { process, number } => write!(f, "{process:016x}-{number:x}"),
        }
    }
}

/// Accepts the ids of callers, or makes new ones.
pub(super) struct RequestIds {
    process: u64,
    next_block: AtomicU64,
    next: PerThread<Cell<u64>>,
}

impl RequestIds {
    /// `process` is a number that no other process has.
    pub(super) fn new(process: u64) -> Self {
        Self {
            process,
            next_block: AtomicU64::new(0),
            next: PerThread::default(),
        }
    }

    /// The caller's own id, if it is 1 to 64 of `[A-Za-z0-9._-]`, else a new one.
    pub(super) fn get_or_make(&self, headers: &HeaderMap) -> RequestId {
        headers
            .get(REQUEST_ID)
            .and_then(|value| value.to_str().ok())
            .filter(|id| (1..=MAX_REQUEST_ID).contains(&id.len()) && id.bytes().all(is_plain))
            .map_or_else(|| self.make(), |id| RequestId::Sent(id.into()))
    }

    fn make(&self) -> RequestId {
        let (process, next) = (self.process, self.next.own());
        if next.get().is_multiple_of(BLOCK) {
            next.set(self.next_block.fetch_add(BLOCK, Ordering::Relaxed));
        }
        let number = next.replace(next.get() + 1);
        RequestId::Made { process, number }
    }
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(value: &[u8]) -> String {
        let mut headers = HeaderMap::new();
        headers.insert(REQUEST_ID, HeaderValue::from_bytes(value).unwrap());
        RequestIds::new(7).get_or_make(&headers).to_string()
    }

    #[test]
    fn a_plain_id_is_kept_and_any_other_replaced() {
        assert_eq!(of(b"0189-ab.C_d"), "0189-ab.C_d");
        for bad in [&b""[..], b"a b", b"a\"b", b"\xff", &[b'a'; 65]] {
            assert_eq!(of(bad), "0000000000000007-0", "{bad:?}");
        }
    }

    #[test]
    fn generated_request_ids_are_unique_across_threads() {
        let ids = RequestIds::new(7);
        let make = || Vec::from_iter((0..=BLOCK).map(|_| ids.make().to_string()));
        let made = [
            make(),
            std::thread::scope(|it| it.spawn(make).join()).unwrap(),
            make(),
        ];
        let distinct = std::collections::BTreeSet::from_iter(made.iter().flatten());
        assert_eq!(distinct.len() as u64, 3 * (BLOCK + 1));
    }
}
