//! Finds the ends of length-prefixed messages, where the scrubber must hold nothing back, and
//! decompresses gRPC messages for it.

use std::io;

use bytes::Bytes;
use http::{HeaderMap, header};

use crate::inflate::{Coding, Inflater};

const PREFIX_BYTES: usize = 5;
const COMPRESSED: u8 = 1;

pub(crate) struct Messages {
    /// An AWS event begins with its whole length. A message of gRPC, gRPC-Web or Connect begins with
    /// flags and the length of its payload.
    is_aws: bool,
    coding: Option<Coding>,
    max_inflated_bytes: usize,
    /// The part of the next prefix that has arrived.
    prefix: Vec<u8>,
    /// The bytes of the current message that have not arrived.
    remaining: usize,
    /// A compressed message's flags, and its payload so far.
    compressed: Option<(u8, Inflater, Vec<u8>)>,
}

impl Messages {
    /// Returns `None` unless these response headers announce streamed or compressed messages.
    pub(crate) fn of(headers: &HeaderMap, max_inflated_bytes: usize) -> Option<Self> {
        let content_type = headers.get(header::CONTENT_TYPE)?.as_bytes();
        let subtype = content_type.strip_prefix(b"application/")?;
        let is_aws = match subtype.split(|byte| b"+;".contains(byte)).next()? {
            b"grpc" | b"grpc-web" | b"connect" => false,
            b"vnd.amazon.eventstream" => true,
            _ => return None,
        };
        let coding = headers
            .get("grpc-encoding")
            .or_else(|| headers.get("connect-content-encoding"));
        (coding.is_some() || !headers.contains_key(header::CONTENT_LENGTH)).then(|| Self {
            is_aws,
            coding: coding.and_then(|it| Coding::named(it.as_bytes())),
            max_inflated_bytes,
            prefix: Vec::new(),
            remaining: 0,
            compressed: None,
        })
    }

    pub(crate) const fn is_between_messages(&self) -> bool {
        self.remaining == 0 && self.prefix.is_empty()
    }

    /// Consumes `input` up to the end of the first compressed message, and returns the output.
    pub(crate) fn step(&mut self, input: &mut Bytes) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        while !input.is_empty() {
            if self.remaining == 0 {
                self.read_prefix(input, &mut output)?;
                continue;
            }
            let mut part = input.split_to(self.remaining.min(input.len()));
            self.remaining -= part.len();
            let Some((flags, inflater, payload)) = &mut self.compressed else {
                output.extend_from_slice(&part);
                continue;
            };
            while !part.is_empty() {
                payload.extend(inflater.step(&mut part)?);
                if payload.len() > self.max_inflated_bytes {
                    return Err(io::Error::other(
                        "a compressed message exceeds `--max-buffered-body-bytes`",
                    ));
                }
            }
            if self.remaining == 0 {
                inflater.finish()?;
                output.push(*flags & !COMPRESSED);
                output.extend(
                    u32::try_from(payload.len())
                        .map_err(io::Error::other)?
                        .to_be_bytes(),
                );
                output.append(payload);
                self.compressed = None;
                break;
            }
        }
        Ok(output)
    }

    fn read_prefix(&mut self, input: &mut Bytes, output: &mut Vec<u8>) -> io::Result<()> {
        let missing = PREFIX_BYTES - self.prefix.len();
        self.prefix
            .extend_from_slice(&input.split_to(missing.min(input.len())));
        let [first, a, b, c, d] = *self.prefix.as_slice() else {
            return Ok(());
        };
        self.remaining = match self.is_aws {
            true => (u32::from_be_bytes([first, a, b, c]) as usize).saturating_sub(PREFIX_BYTES),
            false => u32::from_be_bytes([a, b, c, d]) as usize,
        };
        if !self.is_aws && first & COMPRESSED != 0 && self.remaining > 0 {
            let coding = self.coding.ok_or_else(|| {
                io::Error::other("a message has a compression other than gzip or deflate")
            })?;
            self.compressed = Some((first, Inflater::new(coding), Vec::new()));
            self.prefix.clear();
        }
        output.append(&mut self.prefix);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compressed_messages_are_recognized_whatever_bytes_the_content_types_parameters_have() {
        let mut headers = HeaderMap::new();
        headers.insert("grpc-encoding", "gzip".parse().unwrap());
        let content_type = "application/grpc; name=Zoë".as_bytes();
        headers.insert(header::CONTENT_TYPE, content_type.try_into().unwrap());
        assert!(Messages::of(&headers, 1_024).is_some());
    }
}
