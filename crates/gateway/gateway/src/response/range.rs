//! Range requests (RFC 9110 §14). The scrubber finds only a whole secret, so the gateway requests a
//! margin on both sides of a range, scrubs the response, and trims the margins off.

use bytes::{Buf, Bytes};
use chancery_connection::Refusal;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header, response::Parts};

use crate::refusals::UNSCRUBBABLE;

/// The second is Azure Storage's.
const RANGE_HEADERS: [&str; 2] = ["range", "x-ms-range"];
/// These would describe the bytes with their margins.
const DIGEST_HEADERS: [&str; 3] = ["content-digest", "content-md5", "x-ms-content-crc64"];

/// What the gateway did with a request's range.
pub(crate) enum RangeRequest {
    Widened {
        range: ByteRange,
        margin: u64,
        is_conditional: bool,
    },
    /// Several ranges, another unit such as `items`, or a method that may write to the range. The
    /// response must not be a range of bytes.
    Unchanged,
}

#[derive(Clone, Copy)]
pub(crate) enum ByteRange {
    /// The first byte, and the last unless the range is open.
    From(u64, Option<u64>),
    Suffix(u64),
}

/// The part of a response's body that the agent gets.
pub(crate) struct Trim {
    skip: u64,
    remaining: u64,
}

struct ContentRange {
    first: u64,
    last: u64,
    total: Option<u64>,
}

impl RangeRequest {
    /// Adds the margins to a request. Returns `None` if it has no range, or needs no margin.
    pub(crate) fn widen(method: &Method, headers: &mut HeaderMap, margin: u64) -> Option<Self> {
        let mut ranges =
            (headers.iter_mut()).filter(|(name, _)| RANGE_HEADERS.contains(&name.as_str()));
        let (_, value) = ranges.next().filter(|_| margin > 0)?;
        let is_one_read = ranges.next().is_none() && matches!(*method, Method::GET | Method::HEAD);
        let Some(range) = ByteRange::parse(value).filter(|_| is_one_read) else {
            return Some(Self::Unchanged);
        };
        // Servers read positions as signed numbers.
        let after = |position: u64| position.saturating_add(margin).min(i64::MAX as u64);
        *value = header_value(match range {
            ByteRange::From(first, None) => format!("bytes={}-", first.saturating_sub(margin)),
            ByteRange::From(first, Some(last)) => {
                format!("bytes={}-{}", first.saturating_sub(margin), after(last))
            }
            ByteRange::Suffix(length) => format!("bytes=-{}", after(length)),
        });
        Some(Self::Widened {
            range,
            margin,
            is_conditional: headers.contains_key(header::IF_RANGE),
        })
    }

    /// Makes the status and headers answer the agent's range. Returns `None` if the body needs no
    /// trimming.
    pub(crate) fn narrow(&self, head: &mut Parts) -> Result<Option<Trim>, Refusal> {
        let stated = head.headers.get(header::CONTENT_RANGE);
        let has_byte_range = match stated {
            Some(it) => {
                head.status.is_success() && it.as_bytes().to_ascii_lowercase().starts_with(b"bytes")
            }
            None => head.status == StatusCode::PARTIAL_CONTENT,
        };
        let Self::Widened {
            range,
            margin,
            is_conditional,
        } = *self
        else {
            return if has_byte_range {
                Err(unscrubbable())
            } else {
                Ok(None)
            };
        };
        let received = if has_byte_range || head.status == StatusCode::PARTIAL_CONTENT {
            stated
                .and_then(ContentRange::parse)
                .ok_or_else(unscrubbable)?
        } else if let Some(whole) = ContentRange::of_whole_file(head).filter(|_| !is_conditional)
            && range.covers(whole.last + 1, margin)
        {
            // Some servers answer 200 if a range covers the file, as the margins made this one do.
            whole
        } else {
            return Ok(None);
        };
        for name in DIGEST_HEADERS {
            head.headers.remove(name);
        }
        let total = received.total.map_or("*".to_owned(), |it| it.to_string());
        let (first, last) = range.resolve(received.total).ok_or_else(unscrubbable)?;
        let (status, positions, trim) = if received.total.is_some_and(|total| first >= total) {
            (
                StatusCode::RANGE_NOT_SATISFIABLE,
                "*".to_owned(),
                Trim {
                    skip: 0,
                    remaining: 0,
                },
            )
        } else {
            // A server may send less than was requested. Only the ends of the file need no margin.
            let is_at_end = received.total == Some(received.last + 1);
            let last_safe = received
                .last
                .checked_sub(if is_at_end { 0 } else { margin });
            let last = last.min(last_safe.ok_or_else(unscrubbable)?);
            if received.first > first.saturating_sub(margin) || last < first {
                return Err(unscrubbable());
            }
            let trim = Trim {
                skip: first - received.first,
                remaining: last - first + 1,
            };
            (StatusCode::PARTIAL_CONTENT, format!("{first}-{last}"), trim)
        };
        head.status = status;
        head.headers.remove(header::TRANSFER_ENCODING);
        head.headers.insert(
            header::CONTENT_RANGE,
            header_value(format!("bytes {positions}/{total}")),
        );
        head.headers
            .insert(header::CONTENT_LENGTH, trim.remaining.into());
        Ok(Some(trim))
    }
}

impl ByteRange {
    fn parse(value: &HeaderValue) -> Option<Self> {
        match value
            .to_str()
            .ok()?
            .strip_prefix("bytes=")?
            .trim()
            .split_once('-')?
        {
            ("", length) => number(length).filter(|it| *it > 0).map(Self::Suffix),
            (first, "") => Some(Self::From(number(first)?, None)),
            (first, last) => {
                let (first, last) = (number(first)?, number(last)?);
                (first <= last).then_some(Self::From(first, Some(last)))
            }
        }
    }

    /// The first and last position in a file of this length. They may be beyond its end.
    fn resolve(self, total: Option<u64>) -> Option<(u64, u64)> {
        Some(match self {
            Self::From(first, last) => (first, last.unwrap_or(u64::MAX)),
            Self::Suffix(length) => (total?.saturating_sub(length), u64::MAX),
        })
    }

    /// Whether the range and its margins cover a file of this length.
    fn covers(self, total: u64, margin: u64) -> bool {
        self.resolve(Some(total)).is_some_and(|(first, last)| {
            first <= margin && last.saturating_add(margin + 1) >= total
        })
    }
}

impl ContentRange {
    fn parse(value: &HeaderValue) -> Option<Self> {
        let (positions, total) = value
            .to_str()
            .ok()?
            .strip_prefix("bytes ")?
            .split_once('/')?;
        let (first, last) = positions.split_once('-')?;
        let (first, last, total) = (number(first)?, number(last)?, number(total));
        (first <= last && last < total.unwrap_or(u64::MAX)).then_some(Self { first, last, total })
    }

    /// The extent of a complete response from a server that supports ranges.
    fn of_whole_file(head: &Parts) -> Option<Self> {
        let total = number(head.headers.get(header::CONTENT_LENGTH)?.to_str().ok()?)?;
        let is_whole =
            head.status == StatusCode::OK && head.headers.get(header::ACCEPT_RANGES)? == "bytes";
        is_whole.then_some(Self {
            first: 0,
            last: total.checked_sub(1)?,
            total: Some(total),
        })
    }
}

impl Trim {
    /// Returns the part of the body's next chunk that is in the agent's range.
    pub(crate) fn apply(&mut self, mut chunk: Bytes) -> Bytes {
        let skipped = self.skip.min(chunk.len() as u64);
        chunk.advance(skipped as usize);
        self.skip -= skipped;
        chunk.truncate(self.remaining.min(chunk.len() as u64) as usize);
        self.remaining -= chunk.len() as u64;
        chunk
    }

    pub(crate) const fn remaining(&self) -> u64 {
        self.remaining
    }
}

fn number(text: &str) -> Option<u64> {
    text.trim().parse().ok()
}

fn header_value(ascii: String) -> HeaderValue {
    HeaderValue::try_from(ascii).unwrap_or(HeaderValue::from_static(""))
}

fn unscrubbable() -> Refusal {
    UNSCRUBBABLE.because(
        "the upstream server sent a partial response that the gateway cannot check for the secret: \
         use GET with one range, as in `Range: bytes=0-99`, or request the whole resource",
    )
}
