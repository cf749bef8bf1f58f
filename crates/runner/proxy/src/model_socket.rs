//! Relays an isolated program's WebSocket to a model API, and checks each of its messages.

use std::{io, sync::Arc};

use bytes::{Buf, BytesMut};
use chancery_client::reasons::ReasonCode;
use chancery_connection::{
    Authority, Call, Decision, HttpCall, Refusal, Target, WEBSOCKET, decide,
    operations::Request,
    websocket::{FINAL, Messages, TEXT, is_control, read_header, write_header},
};
use chancery_credential::ToolCalls;
use http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use serde::Deserialize;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    sync::mpsc,
};
use tokio_util::io::InspectReader;

use crate::{
    Shared,
    forward::{invalid_target, unknown_host},
    hosted::ModelCall,
    inspections::MAX_BODY_BYTES,
    record::record_refused,
};

const BUFFER_BYTES: usize = 16 << 10;

/// What the messages inherit from the handshake.
#[derive(Clone)]
pub(crate) struct ModelSocket {
    pub(crate) connection: String,
    pub(crate) upstream: Authority,
    pub(crate) target: String,
    /// The rules of the handshake's token.
    pub(crate) rules: Vec<ToolCalls>,
}

impl ModelSocket {
    pub(crate) async fn relay(self, shared: Arc<Shared>, program: OnUpgrade, gateway: OnUpgrade) {
        let Ok((program, gateway)) = tokio::try_join!(program, gateway) else {
            return;
        };
        let (from_program, mut to_program) = tokio::io::split(TokioIo::new(program));
        let (from_gateway, mut to_gateway) = tokio::io::split(TokioIo::new(gateway));
        let from_gateway = InspectReader::new(from_gateway, |it: &[u8]| {
            shared.refusals.inspect_websocket(it)
        });
        let (replies, queued) = mpsc::channel(1);
        let up = async {
            let _ = self
                .copy_messages(&shared, from_program, &mut to_gateway, replies)
                .await;
            to_gateway.shutdown().await
        };
        let down = async {
            copy_frames(from_gateway, &mut to_program, queued).await?;
            to_program.shutdown().await
        };
        let _ = tokio::try_join!(up, down);
    }

    /// Forwards or refuses each message, until either side fails or closes.
    async fn copy_messages(
        &self,
        shared: &Shared,
        program: impl AsyncRead + Unpin,
        gateway: &mut (impl AsyncWrite + Unpin),
        replies: mpsc::Sender<String>,
    ) -> io::Result<()> {
        let (mut program, mut messages) = (BufReader::new(program), Messages::<()>::default());
        let admit = |(), read: usize, next: usize| {
            std::future::ready(match read.saturating_add(next) <= MAX_BODY_BYTES {
                true => Ok(()),
                false => Err(Refusal::new(
                    StatusCode::PAYLOAD_TOO_LARGE,
                    ReasonCode::BODY_TOO_LARGE,
                    format!(
                        "in an isolated run, a message may have at most {MAX_BODY_BYTES} bytes"
                    ),
                )),
            })
        };
        loop {
            let mut message = messages.read(&mut program, admit).await?;
            let checked = match message.refusal.take() {
                Some(refusal) => Err(refusal),
                None if is_control(message.opcode) => Ok(()),
                None => self.check(shared, &message.payload).await,
            };
            match checked {
                Ok(()) => message.send(gateway).await?,
                Err(refusal) => {
                    shared.refusals.count_and_report(&refusal);
                    let event = error_event(&refusal, &message.payload);
                    replies.send(event).await.map_err(io::Error::other)?;
                }
            }
        }
    }

    async fn check(&self, shared: &Shared, payload: &[u8]) -> Result<(), Refusal> {
        let http = HttpCall {
            method: "POST",
            upstream: &self.upstream,
            target: Target::parse(&self.target).map_err(invalid_target)?,
        };
        let headers = HeaderMap::from_iter([(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        )]);
        let mut is_fresh = false;
        loop {
            let table = shared.catalog.table();
            let connection = table
                .connections
                .iter()
                .find(|it| it.spec.name == self.connection);
            let Some(connection) = connection else {
                return Err(unknown_host(&self.upstream));
            };
            let call = ModelCall::new(
                connection,
                http,
                Request::new(http, &headers, payload, true),
            );
            if call.needs_grant() && !std::mem::replace(&mut is_fresh, true) {
                shared.catalog.refresh().await;
                continue;
            }
            // A path rule for the handshake allows every message.
            let handshake = Call::Http(HttpCall {
                method: WEBSOCKET,
                ..http
            });
            let is_limited = matches!(decide(&self.rules, &handshake), Decision::Deny(_));
            if let Err(refused) = call.check(&table, is_limited.then_some(&self.rules)) {
                record_refused(
                    &table,
                    &shared.refusals.traffic,
                    &Method::POST,
                    http,
                    connection,
                    &refused.operation,
                )
                .await;
                return Err(refused.refusal);
            }
            return Ok(());
        }
    }
}

/// A refusal as an `error` event of the Responses and Realtime APIs.
fn error_event(refusal: &Refusal, message: &[u8]) -> String {
    #[derive(Deserialize)]
    struct Envelope {
        stream_id: String,
    }
    let stream_id =
        serde_json::from_slice(message).map_or(String::new(), |it: Envelope| it.stream_id);
    refusal.socket_event(refusal.status.as_u16(), "invalid_request_error", &stream_id)
}

/// Copies the gateway's frames, and inserts each of `replies` between two messages.
async fn copy_frames(
    mut gateway: impl AsyncRead + Unpin,
    program: &mut (impl AsyncWrite + Unpin),
    mut replies: mpsc::Receiver<String>,
) -> io::Result<()> {
    // `unsent` counts the bytes of the current frame that have yet to be copied.
    let (mut input, mut unsent, mut is_within_message) = (BytesMut::new(), 0_u64, false);
    loop {
        input.reserve(BUFFER_BYTES);
        let mut output = Vec::new();
        tokio::select! {
            Some(reply) = replies.recv(), if unsent == 0 && !is_within_message => {
                write_header(&mut output, FINAL | TEXT, reply.len() as u64);
                output.extend_from_slice(reply.as_bytes());
            }
            read = gateway.read_buf(&mut input) => if read? == 0 {
                return Ok(());
            }
        }
        while !input.is_empty() {
            if unsent == 0 {
                let Some((frame, size)) = read_header(&input).map_err(io::Error::other)? else {
                    break;
                };
                unsent = frame.length + size as u64;
                if !is_control(frame.opcode) {
                    is_within_message = !frame.is_final;
                }
            }
            let length = input.len().min(unsent.try_into().unwrap_or(usize::MAX));
            output.extend(input.iter().take(length));
            input.advance(length);
            unsent -= length as u64;
        }
        program.write_all(&output).await?;
        program.flush().await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_reply_waits_for_the_end_of_a_fragmented_message() {
        let ((mut gateway, incoming), (mut outgoing, mut program)) =
            (tokio::io::duplex(64), tokio::io::duplex(64));
        let (replies, queued) = mpsc::channel(1);
        tokio::spawn(async move { copy_frames(incoming, &mut outgoing, queued).await });
        let mut received = [0; 13];
        gateway.write_all(b"\x01\x02a").await.unwrap();
        program.read_exact(&mut received[..3]).await.unwrap();
        replies.send("!".to_owned()).await.unwrap();
        tokio::task::yield_now().await;
        gateway.write_all(b"b\x89\x00").await.unwrap();
        program.read_exact(&mut received[3..6]).await.unwrap();
        gateway.write_all(b"\x80\x02cd").await.unwrap();
        program.read_exact(&mut received[6..]).await.unwrap();
        assert_eq!(&received, b"\x01\x02ab\x89\x00\x80\x02cd\x81\x01!");
    }
}
