//! Rewrites the header blocks of an HTTP/2 connection (RFC 9113 §4.3). A longer path would put the
//! two compression tables out of step, so every field is written again as a literal.

use std::io;

use bytes::BytesMut;
use loona_hpack::{Decoder, encoder::encode_integer};

use super::escape;
use crate::gateways::MAX_HEADER_BYTES;

const HEAD_BYTES: usize = 9;
const MAX_FRAME_BYTES: usize = 16 << 10;
const MAX_TABLE_BYTES: usize = 4 << 10;
/// Above hyper's limit, at which only the request fails instead of the connection.
const MAX_BLOCK_BYTES: usize = 2 * MAX_HEADER_BYTES as usize;
const HEADERS: u8 = 1;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 0x01;
const END_HEADERS: u8 = 0x04;
const PADDED: u8 = 0x08;
const PRIORITY: u8 = 0x20;

pub(super) struct Frames {
    decoder: Decoder<'static>,
    /// The block that awaits a `CONTINUATION` frame.
    open: Option<Block>,
}

struct Block {
    stream: [u8; 4],
    flags: u8,
    fields: Vec<u8>,
}

impl Frames {
    pub(super) fn new() -> Self {
        let mut decoder = Decoder::new();
        decoder.set_max_allowed_table_size(MAX_TABLE_BYTES);
        Self {
            decoder,
            open: None,
        }
    }

    /// The length of the frame with which `input` begins, if it is known to pass unchanged.
    pub(super) fn unchanged(&self, input: &[u8]) -> Option<u64> {
        let &[a, b, c, kind, ..] = input.first_chunk::<HEAD_BYTES>()?;
        let length = HEAD_BYTES as u64 + u64::from(u32::from_be_bytes([0, a, b, c]));
        (kind != HEADERS && self.open.is_none()).then_some(length)
    }

    /// Consumes a frame of a header block, or returns the length of another frame, which passes
    /// unchanged. Returns `None` if it needs more input.
    pub(super) fn step(
        &mut self,
        input: &mut BytesMut,
        output: &mut BytesMut,
    ) -> io::Result<Option<u64>> {
        if let Some(length) = self.unchanged(input) {
            return Ok(Some(length));
        }
        let Some(&[a, b, c, kind, flags, ref stream @ ..]) = input.first_chunk::<HEAD_BYTES>()
        else {
            return Ok(None);
        };
        let (stream, length) = (*stream, u32::from_be_bytes([0, a, b, c]) as usize);
        if length + self.open.as_ref().map_or(0, |it| it.fields.len()) > MAX_BLOCK_BYTES {
            return Err(invalid());
        }
        if input.len() < HEAD_BYTES + length {
            return Ok(None);
        }
        let payload = input.split_to(HEAD_BYTES + length).split_off(HEAD_BYTES);
        let block = match self.open.take() {
            None => Block {
                stream,
                flags: flags & END_STREAM,
                fields: fragment(&payload, flags).ok_or_else(invalid)?.to_vec(),
            },
            Some(mut block) if kind == CONTINUATION && block.stream == stream => {
                block.fields.extend_from_slice(&payload);
                block
            }
            Some(_) => return Err(invalid()),
        };
        match flags & END_HEADERS {
            0 => self.open = Some(block),
            _ => self.write(&block, output)?,
        }
        Ok(Some(0))
    }

    fn write(&mut self, block: &Block, output: &mut BytesMut) -> io::Result<()> {
        let mut fields = Vec::new();
        let decoded = self.decoder.decode_with_cb(&block.fields, |name, value| {
            let path = (*name == *b":path").then(|| escape(&value));
            if fields.len() <= MAX_BLOCK_BYTES {
                // A literal without indexing (RFC 7541 §6.2.2).
                fields.push(0);
                for text in [&*name, path.as_deref().unwrap_or(&value)] {
                    fields.extend(encode_integer(text.len(), 7));
                    fields.extend_from_slice(text);
                }
            }
        });
        if decoded.is_err() || fields.len() > MAX_BLOCK_BYTES {
            return Err(invalid());
        }
        let (mut kind, mut flags, mut unwritten) = (HEADERS, block.flags, fields.as_slice());
        loop {
            let (payload, rest) = unwritten.split_at(unwritten.len().min(MAX_FRAME_BYTES));
            let [.., a, b, c] = payload.len().to_be_bytes();
            let end = if rest.is_empty() { END_HEADERS } else { 0 };
            output.extend_from_slice(&[a, b, c, kind, flags | end]);
            output.extend_from_slice(&block.stream);
            output.extend_from_slice(payload);
            if rest.is_empty() {
                return Ok(());
            }
            (kind, flags, unwritten) = (CONTINUATION, 0, rest);
        }
    }
}

/// The payload of a `HEADERS` frame, without its padding and its priority, which hyper ignores.
fn fragment(mut payload: &[u8], flags: u8) -> Option<&[u8]> {
    if flags & PADDED != 0 {
        let (padding, rest) = payload.split_first()?;
        payload = rest.get(..rest.len().checked_sub(usize::from(*padding))?)?;
    }
    payload.get(if flags & PRIORITY == 0 { 0 } else { 5 }..)
}

fn invalid() -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        "an HTTP/2 header block is invalid or too large",
    )
}
