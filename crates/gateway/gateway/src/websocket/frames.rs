//! Scrubs the frames that a WebSocket server sends, in constant memory (RFC 6455 §5).
//!
//! Bytes that may begin the secret move into the message's next fragment. An intermediary may change
//! the fragmentation if no extension is in use (§5.4).

use bytes::{Buf, Bytes, BytesMut};

use chancery_connection::websocket::{
    CONTINUATION, FINAL, Header, InvalidFrame, is_control, read_header, write_header,
};

use crate::scrub::{Held, Scrubber};

/// The state of one WebSocket.
#[derive(Default)]
pub(crate) struct Frames {
    /// The data frame whose payload is arriving.
    current: Option<Header>,
    is_within_message: bool,
    held: Held,
}

/// What the server has sent, after scrubbing.
pub(crate) enum Payload {
    /// A part of a message.
    Data { part: Bytes, is_last: bool },
    /// A control frame, with its opcode.
    Control(u8, Bytes),
}

impl Frames {
    /// Whether another message can be inserted into the output here.
    pub(crate) const fn is_between_messages(&self) -> bool {
        self.current.is_none() && !self.is_within_message
    }

    /// Consumes `input`, except for an incomplete header or control frame.
    pub(crate) fn scrub(
        &mut self,
        scrubber: &Scrubber,
        input: &mut BytesMut,
        output: &mut Vec<u8>,
        mut observe: impl FnMut(Payload),
    ) -> Result<(), InvalidFrame> {
        loop {
            if let Some(frame) = &mut self.current {
                let available = input
                    .len()
                    .min(frame.length.try_into().unwrap_or(usize::MAX));
                frame.length -= available as u64;
                let is_last = frame.is_final && frame.length == 0;
                let payload =
                    scrubber.chunk(&mut self.held, input.split_to(available).freeze(), is_last);
                if !frame.is_final && (!payload.is_empty() || frame.opcode != CONTINUATION) {
                    write_header(output, frame.opcode, payload.len() as u64);
                    frame.opcode = CONTINUATION;
                }
                output.extend_from_slice(&payload);
                observe(Payload::Data {
                    part: payload,
                    is_last,
                });
                if frame.length > 0 {
                    return Ok(());
                }
                self.current = None;
            }
            let Some((frame, header_bytes)) = read_header(input)? else {
                return Ok(());
            };
            if is_control(frame.opcode) {
                let length = usize::try_from(frame.length).map_err(|_| InvalidFrame)?;
                if input.len() < header_bytes + length {
                    return Ok(());
                }
                input.advance(header_bytes);
                write_header(output, FINAL | frame.opcode, frame.length);
                let payload = scrubber.whole(input.split_to(length).freeze());
                output.extend_from_slice(&payload);
                observe(Payload::Control(frame.opcode, payload));
                continue;
            }
            if (frame.opcode == CONTINUATION) != self.is_within_message {
                return Err(InvalidFrame);
            }
            input.advance(header_bytes);
            self.is_within_message = !frame.is_final;
            if frame.is_final {
                write_header(
                    output,
                    FINAL | frame.opcode,
                    frame.length + self.held.len() as u64,
                );
            }
            self.current = Some(frame);
        }
    }
}

/// The opcode and payload of each complete message and control frame.
#[cfg(any(test, fuzzing))]
pub(crate) fn messages(mut frames: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let (mut messages, mut partial) = (Vec::new(), None);
    while let Ok(Some((header, size))) = read_header(frames) {
        let end = usize::try_from(header.length).map_or(usize::MAX, |length| size + length);
        let (Some(payload), Some(rest)) = (frames.get(size..end), frames.get(end..)) else {
            break;
        };
        frames = rest;
        if is_control(header.opcode) {
            messages.push((header.opcode, payload.to_vec()));
            continue;
        }
        let (_, message) = partial.get_or_insert((header.opcode, Vec::new()));
        message.extend_from_slice(payload);
        messages.extend(partial.take_if(|_| header.is_final));
    }
    messages
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scrubbed(frames: &[u8], chunk_bytes: usize) -> Result<Vec<u8>, InvalidFrame> {
        let (scrubber, mut state) = (Scrubber::of("SECRET"), Frames::default());
        let (mut input, mut output) = (BytesMut::new(), Vec::new());
        for chunk in frames.chunks(chunk_bytes) {
            input.extend_from_slice(chunk);
            state.scrub(&scrubber, &mut input, &mut output, drop)?;
        }
        Ok(output)
    }

    #[test]
    fn the_secret_is_found_across_fragments_and_in_control_frames() {
        let frames = b"\x01\x04a SE\x89\x06SECRET\x00\x02CR\x80\x05ET SE\x82\x00";
        for chunk_bytes in 1..=frames.len() {
            let expected = [
                (9, b"******".to_vec()),
                (1, b"a ****** SE".to_vec()),
                (2, Vec::new()),
            ];
            assert_eq!(messages(&scrubbed(frames, chunk_bytes).unwrap()), expected);
        }
    }

    #[test]
    fn an_unfragmented_message_keeps_its_frame() {
        for length in [125, 126, 0xffff, 0x1_0000] {
            let mut frame = Vec::new();
            write_header(&mut frame, FINAL | 2, length);
            frame.resize(frame.len() + length as usize, b'S');
            assert_eq!(messages(&frame)[0].1.len() as u64, length);
            assert_eq!(scrubbed(&frame, 1_000).unwrap(), frame);
        }
    }

    #[test]
    fn a_frame_that_could_hide_the_secret_is_refused() {
        let (compressed, masked, interleaved) =
            (b"\xc1\x01x", b"\x81\x81mask.", b"\x01\x01S\x81\x01E");
        for frames in [&compressed[..], masked, interleaved] {
            assert_eq!(scrubbed(frames, 1), Err(InvalidFrame));
        }
    }
}
