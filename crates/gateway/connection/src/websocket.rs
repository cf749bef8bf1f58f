//! The frames of the WebSocket protocol, and a client's whole messages (RFC 6455 §5).

use std::io;

use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::Refusal;

/// The bit that marks a message's last frame.
pub const FINAL: u8 = 0x80;
/// The opcode of every frame of a message but the first.
pub const CONTINUATION: u8 = 0;
/// The opcode of a text message.
pub const TEXT: u8 = 1;
/// The opcode of a close frame.
pub const CLOSE: u8 = 8;
/// The opcode of a ping.
pub const PING: u8 = 9;
/// The opcode of a pong.
pub const PONG: u8 = 10;
const MAX_CONTROL_BYTES: u64 = 125;

/// A frame that is malformed, or that uses an extension.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("the server sent an invalid WebSocket frame")]
pub struct InvalidFrame;

/// A frame's header.
pub struct Header {
    /// Whether the frame ends its message.
    pub is_final: bool,
    /// The kind of frame.
    pub opcode: u8,
    /// The bytes of payload that are still to come.
    pub length: u64,
}

/// Whether such a frame may arrive within a message.
#[must_use]
pub const fn is_control(opcode: u8) -> bool {
    opcode >= 8
}

/// The header of a server's frame and its size, or `None` if it is incomplete.
///
/// # Errors
/// [`InvalidFrame`].
pub fn read_header(input: &[u8]) -> Result<Option<(Header, usize)>, InvalidFrame> {
    let [first, second, rest @ ..] = input else {
        return Ok(None);
    };
    let (length, size) = match *second {
        // A server never masks.
        128.. => return Err(InvalidFrame),
        127 => (rest.first_chunk().map(|it| u64::from_be_bytes(*it)), 10),
        126 => (
            rest.first_chunk().map(|it| u16::from_be_bytes(*it).into()),
            4,
        ),
        length => (Some(length.into()), 2),
    };
    let Some(length) = length else {
        return Ok(None);
    };
    // The reserved bits count as part of the opcode, so any of them makes it unknown.
    let (is_final, opcode) = (first & FINAL != 0, first & !FINAL);
    let is_valid = match opcode {
        0..=2 => length < 1 << 62,
        8..=10 => is_final && length <= MAX_CONTROL_BYTES,
        _ => false,
    };
    let header = Header {
        is_final,
        opcode,
        length,
    };
    is_valid.then_some(Some((header, size))).ok_or(InvalidFrame)
}

/// Appends the header of an unmasked frame. `first` is the opcode and the [`FINAL`] bit.
pub fn write_header(output: &mut Vec<u8>, first: u8, length: u64) {
    output.push(first);
    match length {
        0..=125 => output.push(length as u8),
        126..=0xffff => {
            output.push(126);
            output.extend((length as u16).to_be_bytes());
        }
        _ => {
            output.push(127);
            output.extend(length.to_be_bytes());
        }
    }
}

const MASKED: u8 = 0x80;

/// A data message or a control frame, unmasked. `M` accounts for its memory.
#[derive(Default)]
pub struct Message<M> {
    /// The opcode of its first frame.
    pub opcode: u8,
    /// Its content.
    pub payload: Vec<u8>,
    /// Why the payload was discarded.
    pub refusal: Option<Refusal>,
    memory: M,
}

/// Reassembles fragments, between which control frames may arrive.
#[derive(Default)]
pub struct Messages<M> {
    partial: Option<Message<M>>,
}

impl<M: Default> Messages<M> {
    /// `admit` gets a data message's memory, its length so far and that of its next frame. It may wait
    /// for more memory, or refuse the message.
    ///
    /// # Errors
    /// The stream has ended, or a frame is invalid.
    pub async fn read<F: Future<Output = Result<M, Refusal>>>(
        &mut self,
        agent: &mut (impl AsyncBufRead + Unpin),
        admit: impl Fn(M, usize, usize) -> F,
    ) -> io::Result<Message<M>> {
        loop {
            let (frame, key) = read_masked_header(agent).await?;
            let mut message = match frame.opcode {
                CONTINUATION => self.partial.take().ok_or(io::ErrorKind::InvalidData)?,
                opcode if is_control(opcode) || self.partial.is_none() => {
                    Message::new(opcode, Vec::new())
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            };
            if message.refusal.is_none() && !is_control(frame.opcode) {
                let length = usize::try_from(frame.length).unwrap_or(usize::MAX);
                match admit(
                    std::mem::take(&mut message.memory),
                    message.payload.len(),
                    length,
                )
                .await
                {
                    Ok(memory) => message.memory = memory,
                    Err(refusal) => {
                        (message.payload, message.refusal) = (Vec::new(), Some(refusal))
                    }
                }
            }
            let start = message.payload.len();
            let mut payload = (&mut *agent).take(frame.length);
            while payload.limit() > 0 {
                let part = payload.fill_buf().await?;
                let length = part.len();
                if length == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                if message.refusal.is_none() {
                    message.payload.extend_from_slice(part);
                }
                payload.consume(length);
            }
            mask(message.payload.get_mut(start..).unwrap_or_default(), key);
            if frame.is_final {
                return Ok(message);
            }
            self.partial = Some(message);
        }
    }
}

impl<M: Default> Message<M> {
    /// A message that holds no reservation.
    #[must_use]
    pub fn new(opcode: u8, payload: Vec<u8>) -> Self {
        Self {
            opcode,
            payload,
            ..Self::default()
        }
    }

    /// Sends the message to a server, as one masked frame.
    ///
    /// # Errors
    /// Writing has failed.
    pub async fn send(mut self, server: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
        let (mut header, mut key) = (Vec::new(), [0; 4]);
        aws_lc_rs::rand::fill(&mut key).map_err(|_| io::ErrorKind::Other)?;
        write_header(&mut header, FINAL | self.opcode, self.payload.len() as u64);
        if let Some(second) = header.get_mut(1) {
            *second |= MASKED;
        }
        header.extend(key);
        mask(&mut self.payload, key);
        server.write_all(&header).await?;
        server.write_all(&self.payload).await?;
        server.flush().await
    }
}

async fn read_masked_header(
    agent: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<(Header, [u8; 4])> {
    // With the mask bit inverted, a client's valid header is a server's valid header.
    let [first, second] = agent.read_u16().await?.to_be_bytes();
    let mut bytes = vec![first, second ^ MASKED];
    loop {
        let header = read_header(&bytes).map_err(|_| io::ErrorKind::InvalidData)?;
        match header {
            Some((header, _)) => return Ok((header, agent.read_u32().await?.to_be_bytes())),
            None => bytes.push(agent.read_u8().await?),
        }
    }
}

fn mask(payload: &mut [u8], key: [u8; 4]) {
    let (words, rest) = payload.as_chunks_mut::<4>();
    for word in words {
        *word = (u32::from_ne_bytes(*word) ^ u32::from_ne_bytes(key)).to_ne_bytes();
    }
    rest.iter_mut()
        .zip(key)
        .for_each(|(byte, key)| *byte ^= key);
}
