//! Percent-encodes the characters of a request target that hyper rejects.
//!
//! curl, Go and Python send `?q=stars:>100` as it was typed, and servers accept it. hyper fails such a
//! request before any handler sees it, so the bytes are rewritten on their way in. Nothing is
//! decided here: hyper still parses and validates everything.

mod http1;
mod http2;

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use bytes::BytesMut;
use percent_encoding::percent_encode_byte;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use self::{http1::Line, http2::Frames};

/// As a number of bytes to pass unchanged: the rest of the connection.
const REST: u64 = u64::MAX;

/// A program's connection, whose request targets are escaped as they are read.
pub(crate) struct Escaped<S> {
    stream: S,
    escaper: Escaper,
    output: BytesMut,
}

#[derive(Default)]
pub(crate) struct Escaper {
    input: BytesMut,
    /// How many of the next bytes pass unchanged.
    unchanged: u64,
    line: Line,
    frames: Option<Frames>,
}

impl Escaper {
    /// Consumes the beginning of `bytes` that passes unchanged, without copying it, and returns its length.
    fn skip(&mut self, bytes: &[u8]) -> usize {
        let mut rest = bytes;
        while self.input.is_empty() && !rest.is_empty() {
            if self.unchanged == 0 {
                let unchanged = match &self.frames {
                    Some(frames) => frames.unchanged(rest),
                    None => self.line.skip(rest),
                };
                match unchanged {
                    Some(length) => self.unchanged = length,
                    None => break,
                }
            }
            let passed = self.unchanged.min(rest.len() as u64);
            self.unchanged -= passed;
            rest = rest.get(passed as usize..).unwrap_or_default();
        }
        bytes.len() - rest.len()
    }

    pub(crate) fn feed(&mut self, bytes: &[u8], output: &mut BytesMut) -> io::Result<()> {
        self.input.extend_from_slice(bytes);
        loop {
            let passed = self.unchanged.min(self.input.len() as u64);
            output.extend_from_slice(&self.input.split_to(passed as usize));
            self.unchanged -= passed;
            let unchanged = match self.line {
                _ if self.input.is_empty() => None,
                Line::Http2 => self
                    .frames
                    .get_or_insert_with(Frames::new)
                    .step(&mut self.input, output)?,
                _ => self.line.step(&mut self.input, output),
            };
            match unchanged {
                Some(bytes) => self.unchanged = bytes,
                None => return Ok(()),
            }
        }
    }
}

/// Escapes a target, or a request line.
fn escape(target: &[u8]) -> Vec<u8> {
    let (mut escaped, mut is_query) = (Vec::with_capacity(target.len()), false);
    let is_utf8 = str::from_utf8(target).is_ok();
    for &byte in target {
        is_query |= byte == b'?';
        match (byte, is_query, is_utf8) {
            (b'<' | b'>', ..) | (b'`', false, _) | (b'"', true, _) | (0x80.., _, false) => {
                escaped.extend_from_slice(percent_encode_byte(byte).as_bytes());
            }
            _ => escaped.push(byte),
        }
    }
    escaped
}

impl<S> Escaped<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self {
            stream,
            escaper: Escaper::default(),
            output: BytesMut::new(),
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Escaped<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let (this, start) = (self.get_mut(), buffer.filled().len());
        while this.output.is_empty() {
            ready!(Pin::new(&mut this.stream).poll_read(cx, buffer))?;
            let read = buffer.filled().get(start..).unwrap_or_default();
            let skipped = this.escaper.skip(read);
            let Some(rest @ [_, ..]) = read.get(skipped..) else {
                return Poll::Ready(Ok(()));
            };
            let fed = this.escaper.feed(rest, &mut this.output);
            buffer.set_filled(if fed.is_ok() { start + skipped } else { start });
            fed?;
            if skipped > 0 {
                break;
            }
        }
        let length = this.output.len().min(buffer.remaining());
        buffer.put_slice(&this.output.split_to(length));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Escaped<S> {
    chancery_dial::forward_writes!(stream);
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::AsyncReadExt;

    use super::*;

    fn assert_escapes(input: &[u8], expected: &[u8]) {
        for size in 1..=input.len() {
            let (mut escaper, mut output) = (Escaper::default(), BytesMut::new());
            for chunk in input.chunks(size) {
                escaper.feed(chunk, &mut output).unwrap();
            }
            assert_eq!(output, expected, "{size}");

            let (mut stream, mut output) = (Escaped::new(input), Vec::new());
            let mut buffer = vec![0; size];
            while let length @ 1.. = stream.read(&mut buffer).now_or_never().unwrap().unwrap() {
                output.extend_from_slice(&buffer[..length]);
            }
            assert_eq!(output, expected, "{size}");
        }
    }

    #[test]
    fn http2_data_is_not_copied() {
        let (mut escaper, mut output) = (Escaper::default(), BytesMut::new());
        let start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
        escaper.feed(start, &mut output).unwrap();
        let data = b"\0\0\x02\0\0\0\0\0\x01/>".repeat(3);
        let headers = b"\0\0\x01\x01\x05\0\0\0\x03\x84";
        assert_eq!(escaper.skip(&[&data[..], headers].concat()), data.len());
    }

    #[test]
    fn http1_requests_are_not_copied_until_one_needs_escaping() {
        let plain = b"PUT /a HTTP/1.1\r\nContent-Length: 3\r\n\r\n<\n>".repeat(2);
        let requests = [&plain[..], b"GET /> HTTP/1.1\r\n\r\n"].concat();
        assert_eq!(Escaper::default().skip(&requests), plain.len());
    }

    #[test]
    fn request_lines_are_escaped_and_headers_bodies_and_tunnels_are_not() {
        let requests = |target: &str| {
            format!(
                "PUT {target} HTTP/1.1\r\nA: <\r\ncontent-LENGTH: 4\r\n\r\na<\r\n\
                 PUT {target} HTTP/1.1\r\nTransfer-Encoding: chunked\r\nContent-Length: 1\r\n\r\n\
                 A;x=<\r\n\r\n\r\nGET <\n\r\n0\r\nContent-Length: 9\r\n\r\n\
                 GET {target} HTTP/1.1\r\nUpgrade: websocket\r\n\r\nGET < HTTP/1.1\r\n"
            )
        };
        assert_escapes(
            requests("/`\"é?`\">").as_bytes(),
            requests("/%60\"é?`%22%3E").as_bytes(),
        );
    }

    #[test]
    fn an_http2_path_is_escaped_also_when_it_is_repeated_from_the_table() {
        let frame = |kind, flags, stream, payload: &[u8]| {
            [
                &[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream],
                payload,
            ]
            .concat()
        };
        let (preface, data) = (
            b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(),
            frame(0, 1, 1, b"/>"),
        );
        let input = [
            preface.clone(),
            // With padding, a priority and a continuation.
            frame(1, 0x28, 1, b"\x01\0\0\0\0\x10\x44\x02\0"),
            frame(9, 4, 1, b"/>"),
            data.clone(),
            frame(1, 5, 3, b"\xbe"),
        ];
        let path = b"\0\x05:path\x04/%3E";
        assert_escapes(
            &input.concat(),
            &[preface, frame(1, 4, 1, path), data, frame(1, 5, 3, path)].concat(),
        );
    }
}
