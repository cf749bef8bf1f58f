//! Request ids. Each request's id is in its response and in all of its log lines, so an operator
//! can find the lines for a caller's report.

use std::fmt::Write as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{HeaderMap, HeaderName};

/// The header that carries the request ID, in both requests and responses.
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");

/// The longest id that is accepted from a caller, in bytes.
const MAX_REQUEST_ID: usize = 64;

/// Accepts the ids of callers, or makes new ones. An id identifies a request; it authorizes
/// nothing and need not be hard to guess.
#[derive(Debug)]
pub(super) struct RequestIds {
    prefix: String,
    next: AtomicU64,
}

impl RequestIds {
    /// `process` is a number that no other process has.
    pub(super) fn new(process: u64) -> Self {
        Self {
            prefix: format!("{process:016x}-"),
            next: AtomicU64::new(0),
        }
    }

    /// The caller's own id, if it is 1 to 64 of `[A-Za-z0-9._-]`, else a new one.
    pub(super) fn get_or_make(&self, headers: &HeaderMap) -> Arc<str> {
        headers
            .get(REQUEST_ID)
            .and_then(|value| value.to_str().ok())
            .filter(|id| (1..=MAX_REQUEST_ID).contains(&id.len()) && id.bytes().all(is_plain))
            .map_or_else(|| self.make(), Arc::from)
    }

    fn make(&self) -> Arc<str> {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        let mut id = String::with_capacity(MAX_REQUEST_ID);
        id.push_str(&self.prefix);
        // Writing to a string cannot fail.
        let _ = write!(id, "{number:x}");
        Arc::from(id)
    }
}

fn is_plain(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-')
}

#[cfg(test)]
mod tests {
    use super::*;
    use http::HeaderValue;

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
    fn generated_request_ids_are_unique() {
        let ids = RequestIds::new(7);
        assert_ne!(
            ids.get_or_make(&HeaderMap::new()),
            ids.get_or_make(&HeaderMap::new())
        );
    }
}
