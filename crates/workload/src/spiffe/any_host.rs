//! Accepts any `:authority` from clients. The gRPC libraries for Python, Java and other languages
//! send the socket's path as the authority. That is not a valid host name, so hyper would refuse
//! the request. The host is meaningless on a Unix socket, so this module replaces it before hyper
//! reads it. The replacement has the same length, because header compression on both ends depends
//! on the length (RFC 7541 §4.1).

use std::{
    io,
    ops::Range,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The HTTP/2 connection preface (RFC 9113 §3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The size of an HTTP/2 frame header in bytes (RFC 9113 §4.1).
pub(super) const HEAD: usize = 9;
/// The longest frame that hyper accepts, unless it is told otherwise.
const MAX_FRAME: usize = 16 * 1024;
pub(super) const HEADERS: u8 = 1;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

const NAME: &[u8] = b":authority";
/// The header name `:authority`, Huffman-coded (RFC 7541).
const CODED_NAME: &[u8] = &[0xb8, 0x3b, 0x53, 0x39, 0xec, 0x32, 0x7d, 0x7f];
/// The number of Huffman codes of each bit length, starting at 1 (RFC 7541, appendix B). Codes of
/// the same length are consecutive.
const CODES: [u32; 30] = [
    0, 0, 0, 0, 10, 26, 32, 6, 0, 5, 3, 2, 6, 2, 3, 0, 0, 0, 3, 8, 13, 26, 29, 12, 4, 15, 19, 29,
    0, 4,
];

/// A connection that rewrites `:authority`, so that hyper accepts any value.
pub(crate) struct AnyHost<S> {
    stream: S,
    received: BytesMut,
    ready: BytesMut,
    protocol: Protocol,
}

#[derive(Clone, Copy)]
enum Protocol {
    /// Too few bytes have arrived to tell HTTP/1 from HTTP/2.
    Unknown,
    Http1,
    /// HTTP/2, with the number of bytes to pass through before the next frame starts.
    Http2(usize),
}

impl<S> AnyHost<S> {
    pub(crate) fn of(stream: S) -> Self {
        Self {
            stream,
            received: BytesMut::new(),
            ready: BytesMut::new(),
            protocol: Protocol::Unknown,
        }
    }

    /// Moves received bytes to the `ready` buffer, replacing `:authority` in HTTP/2 `HEADERS`
    /// frames. An incomplete `HEADERS` frame stays buffered, and other bytes pass unchanged.
    fn advance(&mut self) {
        loop {
            let pass = match self.protocol {
                Protocol::Unknown if self.received.starts_with(PREFACE) => {
                    self.protocol = Protocol::Http2(PREFACE.len());
                    continue;
                }
                Protocol::Unknown if PREFACE.starts_with(&self.received) => return,
                Protocol::Unknown => {
                    self.protocol = Protocol::Http1;
                    continue;
                }
                Protocol::Http1 => self.received.len(),
                Protocol::Http2(0) => {
                    let Some([a, b, c, kind, ..]) = self.received.first_chunk::<HEAD>() else {
                        return;
                    };
                    let length = HEAD + u32::from_be_bytes([0, *a, *b, *c]) as usize;
                    if *kind != HEADERS || length > HEAD + MAX_FRAME {
                        self.protocol = Protocol::Http2(length);
                        continue;
                    }
                    if self.received.len() < length {
                        return;
                    }
                    let frame = self.received.split_to(length);
                    let renamed = replace_authority(&frame);
                    self.ready
                        .extend_from_slice(renamed.as_deref().unwrap_or(&frame));
                    continue;
                }
                Protocol::Http2(left) => {
                    let pass = left.min(self.received.len());
                    self.protocol = Protocol::Http2(left - pass);
                    pass
                }
            };
            if pass == 0 {
                return;
            }
            self.ready.unsplit(self.received.split_to(pass));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AnyHost<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.ready.is_empty() {
            let mut bytes = [0; 8 * 1024];
            let mut received = ReadBuf::new(&mut bytes);
            ready!(Pin::new(&mut self.stream).poll_read(context, &mut received))?;
            if received.filled().is_empty() {
                return Poll::Ready(Ok(()));
            }
            self.received.extend_from_slice(received.filled());
            self.advance();
        }
        let length = self.ready.len().min(buffer.remaining());
        buffer.put_slice(self.ready.get(..length).unwrap_or_default());
        self.ready.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AnyHost<S> {
    chancery_dial::forward_writes!(stream);
}

/// Returns the frame with its `:authority` replaced. Returns `None` if it has none or is malformed,
/// which hyper then reports.
pub(super) fn replace_authority(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = *frame.get(4)?;
    let padded = usize::from(flags & PADDED != 0);
    let priority = if flags & PRIORITY != 0 { 5 } else { 0 };
    let padding = if padded == 1 { *frame.get(HEAD)? } else { 0 };
    let begin = HEAD + padded + priority;
    let block = frame.get(begin..frame.len().checked_sub(padding.into())?)?;
    let (place, length) = host_in(block)?;

    let before = frame.get(HEAD..begin + place.start)?;
    let after = frame.get(begin + place.end..)?;
    let mut host = Vec::with_capacity(length + 4);
    write_length(length, &mut host);
    host.resize(host.len() + length, b'x');
    let payload = [before, &host, after].concat();
    if length == 0 || payload.len() > MAX_FRAME {
        return None;
    }
    let size = u32::try_from(payload.len()).ok()?.to_be_bytes();
    Some([size.get(1..)?, frame.get(3..HEAD)?, &payload].concat())
}

/// Where the value of `:authority` is among compressed headers, and how long its text is.
pub(super) fn host_in(block: &[u8]) -> Option<(Range<usize>, usize)> {
    let mut rest = block;
    while let Some(first) = rest.first() {
        // RFC 7541 §6: an indexed header field, a literal one, or a table size update.
        let bits = match first {
            0x80.. => 7,
            0x40..=0x7f => 6,
            0x20..=0x3f => 5,
            _ => 4,
        };
        let index = read_number(&mut rest, bits)?;
        if bits == 7 || bits == 5 {
            continue;
        }
        let is_host = match index {
            0 => matches!(read_text(&mut rest)?, (false, NAME) | (true, CODED_NAME)),
            // Index 1 of the static table is `:authority`.
            index => index == 1,
        };
        let begin = block.len() - rest.len();
        let (is_coded, text) = read_text(&mut rest)?;
        if is_host {
            let length = if is_coded {
                decoded_length(text)?
            } else {
                text.len()
            };
            return Some((begin..block.len() - rest.len(), length));
        }
    }
    None
}

/// Reads an HPACK integer with a prefix of `bits` bits (RFC 7541 §5.1).
fn read_number(rest: &mut &[u8], bits: u32) -> Option<usize> {
    let mask = (1_usize << bits) - 1;
    let mut number = usize::from(*rest.split_off_first()?) & mask;
    if number < mask {
        return Some(number);
    }
    for shift in [0, 7, 14] {
        let byte = usize::from(*rest.split_off_first()?);
        number += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}

/// Writes the length prefix of a string that is not Huffman-coded.
fn write_length(length: usize, into: &mut Vec<u8>) {
    let Some(mut left) = length.checked_sub(0x7f) else {
        into.extend(u8::try_from(length));
        return;
    };
    into.push(0x7f);
    while left >= 0x80 {
        into.extend(u8::try_from(left & 0x7f | 0x80));
        left >>= 7;
    }
    into.extend(u8::try_from(left));
}

/// Reads an HPACK string: whether it is Huffman-coded, and its bytes (RFC 7541 §5.2).
fn read_text<'a>(rest: &mut &'a [u8]) -> Option<(bool, &'a [u8])> {
    let is_coded = *rest.first()? & 0x80 != 0;
    let length = read_number(rest, 7)?;
    Some((is_coded, rest.split_off(..length)?))
}

/// How many characters a text in the Huffman code has.
fn decoded_length(text: &[u8]) -> Option<usize> {
    let mut characters = 0;
    // The current character's bits so far, the first code of that length, and the code counts for
    // the remaining lengths.
    let (mut code, mut first, mut lengths) = (0, 0, CODES.iter());
    for byte in text {
        for bit in (0..8).rev() {
            code = code << 1 | u32::from(byte >> bit & 1);
            first <<= 1;
            let codes = lengths.next()?;
            if code < first + codes {
                characters += 1;
                (code, first, lengths) = (0, 0, CODES.iter());
            } else {
                first += codes;
            }
        }
    }
    Some(characters)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    /// The first request of RFC 7541, appendices C.3.1 and C.4.1: `:authority` is `www.example.com`.
    const PLAIN: &[u8] = b"\x82\x86\x84\x41\x0fwww.example.com";
    const CODED: &[u8] = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
    const RENAMED: &[u8] = b"\x82\x86\x84\x41\x0fxxxxxxxxxxxxxxx";

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let length = u8::try_from(payload.len()).unwrap();
        [&[0, 0, length, kind, flags, 0, 0, 0, 1], payload].concat()
    }

    /// What hyper reads when the client's bytes come in pieces of this size.
    async fn read(sent: &[u8], piece: usize) -> Vec<u8> {
        let (mut client, server) = tokio::io::duplex(piece);
        let sent = sent.to_vec();
        tokio::spawn(async move { tokio::io::AsyncWriteExt::write_all(&mut client, &sent).await });
        let mut received = Vec::new();
        AnyHost::of(server)
            .read_to_end(&mut received)
            .await
            .unwrap();
        received
    }

    #[tokio::test]
    async fn only_the_authority_of_each_request_is_rewritten() {
        let spelled = [b"\x40\x0a:authority\x03a/b", &b"\x84"[..]].concat();
        let spelled_coded = [b"\x40\x88", CODED_NAME, b"\x03a/b"].concat();
        let padded = [&[2, 0, 0, 0, 0, 9], CODED, &[0, 0]].concat();
        let sent = [
            PREFACE,
            &frame(4, 0, b"\x00\x03\x00\x00\x00\x64"),
            &frame(HEADERS, 4, PLAIN),
            &frame(0, 1, PLAIN),
            &frame(HEADERS, 4, CODED),
            &frame(HEADERS, 4 | PADDED | PRIORITY, &padded),
            &frame(HEADERS, 4, &spelled),
            &frame(HEADERS, 4, &spelled_coded),
            &frame(HEADERS, 4, b"\x82\xbe"),
        ];
        let renamed_padded = [&[2, 0, 0, 0, 0, 9], RENAMED, &[0, 0]].concat();
        let expected = [
            PREFACE,
            &frame(4, 0, b"\x00\x03\x00\x00\x00\x64"),
            &frame(HEADERS, 4, RENAMED),
            &frame(0, 1, PLAIN),
            &frame(HEADERS, 4, RENAMED),
            &frame(HEADERS, 4 | PADDED | PRIORITY, &renamed_padded),
            &frame(HEADERS, 4, b"\x40\x0a:authority\x03xxx\x84"),
            &frame(HEADERS, 4, &[b"\x40\x88", CODED_NAME, b"\x03xxx"].concat()),
            &frame(HEADERS, 4, b"\x82\xbe"),
        ];
        for piece in [1, 7, 4_096] {
            assert_eq!(read(&sent.concat(), piece).await, expected.concat());
        }
    }

    #[tokio::test]
    async fn traffic_other_than_http2_passes_through_unchanged() {
        for text in [
            &b"POST /token HTTP/1.1\r\nhost: a\r\n\r\n"[..],
            b"PRI * HTTP/1.1\r\n",
        ] {
            assert_eq!(read(text, 3).await, text);
        }
    }

    #[test]
    fn truncated_headers_are_passed_to_hyper_unchanged() {
        for end in 0..CODED.len() {
            assert_eq!(replace_authority(&frame(HEADERS, 4, &CODED[..end])), None);
        }
        assert_eq!(
            replace_authority(&frame(HEADERS, 4 | PADDED, &[255, 0x41])),
            None
        );
    }

    #[test]
    fn hpack_string_lengths_round_trip_across_the_one_byte_boundary() {
        for length in [0x7e, 0x7f, 0x80, 300] {
            let mut written = Vec::new();
            write_length(length, &mut written);
            let mut rest = &*written;
            assert_eq!(read_number(&mut rest, 7), Some(length));
            assert!(rest.is_empty());
        }
    }
}
