//! Reads whole messages from an agent, and writes them to the server (RFC 6455 §5).

use std::io;

use chancery_connection::Refusal;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::frames::{CONTINUATION, FINAL, Header, is_control, read_header, write_header};
use crate::agents::Reservation;

const MASKED: u8 = 0x80;

/// A data message or a control frame, unmasked.
#[derive(Default)]
pub(crate) struct Message {
    pub(crate) opcode: u8,
    pub(crate) payload: Vec<u8>,
    /// Why the payload was discarded.
    pub(crate) refusal: Option<Refusal>,
    memory: Reservation,
}

/// Reassembles fragments, between which control frames may arrive.
#[derive(Default)]
pub(crate) struct Messages {
    partial: Option<Message>,
}

impl Messages {
    /// `admit` gets a data message's length so far and that of its next part, and may refuse it.
    pub(crate) async fn read(
        &mut self,
        agent: &mut (impl AsyncBufRead + Unpin),
        admit: impl Fn(&mut Reservation, usize, usize) -> Result<(), Refusal>,
    ) -> io::Result<Message> {
        loop {
            let (frame, key) = read_masked_header(agent).await?;
            let mut message = match frame.opcode {
                CONTINUATION => self.partial.take().ok_or(io::ErrorKind::InvalidData)?,
                opcode if is_control(opcode) || self.partial.is_none() => {
                    Message::new(opcode, Vec::new())
                }
                _ => return Err(io::ErrorKind::InvalidData.into()),
            };
            let start = message.payload.len();
            let mut payload = (&mut *agent).take(frame.length);
            while payload.limit() > 0 {
                let part = payload.fill_buf().await?;
                let length = part.len();
                if length == 0 {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
                if message.refusal.is_none() && !is_control(frame.opcode) {
                    message.refusal =
                        admit(&mut message.memory, message.payload.len(), length).err();
                }
                match message.refusal {
                    None => message.payload.extend_from_slice(part),
                    Some(_) => (message.payload, message.memory) = Default::default(),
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

impl Message {
    pub(crate) fn new(opcode: u8, payload: Vec<u8>) -> Self {
        Self {
            opcode,
            payload,
            ..Self::default()
        }
    }

    /// Sends the message to a server, as one masked frame.
    pub(crate) async fn send(mut self, server: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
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
