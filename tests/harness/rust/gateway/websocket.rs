//! Both ends of a WebSocket (RFC 6455), for unfragmented binary messages.

use std::io;

use aws_lc_rs::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use axum::{
    extract::Request,
    response::{IntoResponse, Response},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::StatusCode;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const FINAL_BINARY: u8 = 0x82;
const CLOSE: u8 = 0x8;
const MASKED: u8 = 0x80;

/// The `Sec-WebSocket-Accept` for a `Sec-WebSocket-Key` (§4.2.2).
pub(super) fn accept_key(key: &[u8]) -> String {
    let text = [key, b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"].concat();
    STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, &text))
}

/// An open WebSocket.
#[derive(Debug)]
pub struct WebSocket {
    stream: TokioIo<Upgraded>,
    mask: Option<[u8; 4]>,
}

impl WebSocket {
    pub(super) const fn client(stream: TokioIo<Upgraded>) -> Self {
        let mask = Some([0x37, 0xfa, 0x21, 0x3d]);
        Self { stream, mask }
    }

    /// The response to a handshake, and the server's end, which opens once that has been sent.
    pub fn accept(request: Request) -> (Response, impl Future<Output = Option<Self>>) {
        let accept = accept_key(request.headers()["sec-websocket-key"].as_bytes());
        let headers = [
            ("connection", "upgrade"),
            ("upgrade", "websocket"),
            ("sec-websocket-accept", &accept),
        ];
        let socket = async move {
            let stream = TokioIo::new(hyper::upgrade::on(request).await.ok()?);
            Some(Self { stream, mask: None })
        };
        (
            (StatusCode::SWITCHING_PROTOCOLS, headers).into_response(),
            socket,
        )
    }

    /// Sends a message.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn send(&mut self, message: &[u8]) -> io::Result<()> {
        let mut frame = vec![FINAL_BINARY];
        let masked = self.mask.map_or(0, |_| MASKED);
        match u16::try_from(message.len()) {
            Ok(length @ ..126) => frame.push(masked | length as u8),
            Ok(length) => {
                frame.push(masked | 126);
                frame.extend(length.to_be_bytes());
            }
            Err(_) => {
                frame.push(masked | 127);
                frame.extend((message.len() as u64).to_be_bytes());
            }
        }
        frame.extend(self.mask.iter().flatten());
        frame.extend(apply(self.mask.unwrap_or_default(), message));
        self.stream.write_all(&frame).await?;
        self.stream.flush().await
    }

    /// Receives a message.
    ///
    /// # Errors
    /// The connection has ended, or the peer has sent a close frame.
    pub async fn receive(&mut self) -> io::Result<Vec<u8>> {
        let [first, second] = self.stream.read_u16().await?.to_be_bytes();
        let length = match second & !MASKED {
            126 => self.stream.read_u16().await?.into(),
            127 => self.stream.read_u64().await?,
            length => length.into(),
        };
        let mut mask = [0; 4];
        if second & MASKED != 0 {
            self.stream.read_exact(&mut mask).await?;
        }
        let mut message = vec![0; usize::try_from(length).unwrap()];
        self.stream.read_exact(&mut message).await?;
        match first & 0xf {
            CLOSE => Err(io::Error::other("the peer sent a close frame")),
            _ => Ok(apply(mask, &message)),
        }
    }
}

fn apply(mask: [u8; 4], bytes: &[u8]) -> Vec<u8> {
    let pairs = bytes.iter().zip(mask.iter().cycle());
    pairs.map(|(byte, mask)| byte ^ mask).collect()
}
