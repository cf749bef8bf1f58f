//! Finds the request lines of an HTTP/1.1 connection (RFC 9112). After anything unexpected, the rest
//! of the connection passes unchanged.

use bytes::BytesMut;

use super::{REST, escape};
use crate::gateways::MAX_HEADER_BYTES;

/// The kind of line that comes next.
#[derive(Clone, Copy, Default)]
pub(super) enum Line {
    #[default]
    Request,
    Header(Framing),
    ChunkSize,
    Trailer,
    /// The connection has sent the HTTP/2 preface.
    Http2,
}

/// What follows the headers. A later variant overrides an earlier one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Framing {
    Length(u64),
    Chunked,
    Opaque,
}

const fn may_begin_request(byte: u8) -> bool {
    matches!(byte, b'A'..=b'Z' | b'\r' | b'\n')
}

impl Line {
    /// Moves one line to `output`, and returns how many bytes after it pass unchanged. Returns `None`
    /// if the line is incomplete.
    pub(super) fn step(&mut self, input: &mut BytesMut, output: &mut BytesMut) -> Option<u64> {
        let is_request = matches!(self, Self::Request);
        if is_request && !may_begin_request(*input.first()?) {
            return Some(REST);
        }
        let Some(end) = input.iter().position(|byte| *byte == b'\n') else {
            return (input.len() > MAX_HEADER_BYTES as usize).then_some(REST);
        };
        let line = input.split_to(end + 1);
        match is_request {
            true => output.extend_from_slice(&escape(&line)),
            false => output.extend_from_slice(&line),
        }
        Some(self.advance(&line))
    }

    /// Passes over the first line of `input` if it is complete and needs no change. Returns how many
    /// bytes pass unchanged, including that line.
    pub(super) fn skip(&mut self, input: &[u8]) -> Option<u64> {
        let is_request = matches!(self, Self::Request);
        if matches!(self, Self::Http2) || is_request && !may_begin_request(*input.first()?) {
            return None;
        }
        let line = input.get(..=input.iter().position(|byte| *byte == b'\n')?)?;
        let is_unchanged = !is_request || escape(line) == line;
        is_unchanged.then(|| self.advance(line).saturating_add(line.len() as u64))
    }

    fn advance(&mut self, line: &[u8]) -> u64 {
        let (next, unchanged) = self.after(String::from_utf8_lossy(line).trim_ascii_end());
        *self = next;
        unchanged
    }

    fn after(self, line: &str) -> (Self, u64) {
        match (self, line) {
            (Self::Request | Self::Trailer, "") => (Self::Request, 0),
            (Self::Request, "PRI * HTTP/2.0") => (Self::Http2, b"\r\nSM\r\n\r\n".len() as u64),
            (Self::Request, _) if line.starts_with("CONNECT ") => (self, REST),
            (Self::Request, _) => (Self::Header(Framing::Length(0)), 0),
            (Self::Header(Framing::Length(bytes)), "") => (Self::Request, bytes),
            (Self::Header(Framing::Chunked), "") => (Self::ChunkSize, 0),
            (Self::Header(Framing::Opaque), _) => (self, REST),
            (Self::Header(framing), _) => {
                let (name, value) = line.split_once(':').unwrap_or_default();
                let stated = match &*name.to_ascii_lowercase() {
                    "content-length" => value
                        .trim()
                        .parse()
                        .map_or(Framing::Opaque, Framing::Length),
                    "transfer-encoding" => Framing::Chunked,
                    "upgrade" => Framing::Opaque,
                    _ => framing,
                };
                (Self::Header(framing.max(stated)), 0)
            }
            (Self::ChunkSize, _) => {
                match u64::from_str_radix(line.split(';').next().unwrap_or_default(), 16) {
                    Ok(0) => (Self::Trailer, 0),
                    Ok(bytes) => (self, bytes.saturating_add(2)),
                    Err(_) => (self, REST),
                }
            }
            (Self::Trailer | Self::Http2, _) => (self, 0),
        }
    }
}
