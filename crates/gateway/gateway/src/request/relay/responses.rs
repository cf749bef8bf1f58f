//! Relays the Responses API's WebSocket, message by message, so that each response is metered.

use std::{io, pin::pin};

use bytes::{Bytes, BytesMut};
use chancery_connection::websocket::{
    self, CLOSE, FINAL, Messages, PING, PONG, TEXT, is_control, write_header,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, BufReader},
    sync::{mpsc, watch},
    time::{sleep, timeout},
};

use super::{CLOSE_TIMEOUT, Session, read_more, write_flushed};
use crate::{
    metering::{FUNDING_INTERVAL, scanner::Scanner},
    scrub::Scrubber,
    websocket::frames::{Frames, Payload},
};

/// The status code with which the gateway closes a socket (RFC 6455 §7.4.1).
const POLICY_VIOLATION: u16 = 1008;

type Message = websocket::Message<crate::agents::Reservation>;

pub(super) async fn relay(
    agent: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    scrubber: &Scrubber,
    session: &Session,
) -> io::Result<()> {
    let (from_agent, to_agent) = tokio::io::split(agent);
    let (from_server, mut to_server) = tokio::io::split(server);
    let (replies, queued_replies) = mpsc::channel(1);
    let (progress, mut watched) = watch::channel(None);
    let down = pin!(copy_events(
        from_server,
        to_agent,
        scrubber,
        session,
        queued_replies,
        progress
    ));
    // Either peer may have gone once closing starts, so errors and timeouts from then on are ignored.
    let up = async {
        let close = copy_requests(from_agent, &mut to_server, session, &replies)
            .await
            .ok();
        if let Some(limit) = session.read_on_for() {
            // The server would stop at a close frame, so the gateway answers it for now.
            let read_on = async {
                if let Some(close) = &close {
                    let _ = replies
                        .send(Message::new(CLOSE, close.payload.clone()))
                        .await;
                }
                await_usage(&mut to_server, session, &mut watched).await
            };
            let _ = timeout(limit, read_on).await;
        }
        let closing = async {
            let _ = match close {
                Some(close) => close.send(&mut to_server).await,
                None => to_server.shutdown().await,
            };
            std::future::pending::<()>().await;
        };
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    };
    let stop = async {
        let event = session.keep_funded().await;
        let farewell = async {
            for (opcode, payload) in [
                (TEXT, event.into()),
                (CLOSE, POLICY_VIOLATION.to_be_bytes().into()),
            ] {
                let _ = replies.send(Message::new(opcode, payload)).await;
            }
            std::future::pending::<()>().await;
        };
        let _ = timeout(FUNDING_INTERVAL, farewell).await;
    };
    tokio::select! {
        copied = down => copied,
        () = stop => Ok(()),
        () = up => Ok(()),
    }
}

/// Forwards or refuses each of the agent's messages, up to its close frame, which is returned.
async fn copy_requests(
    agent: impl AsyncRead + Unpin,
    server: &mut (impl AsyncWrite + Unpin),
    session: &Session,
    replies: &mpsc::Sender<Message>,
) -> io::Result<Message> {
    let (mut agent, mut messages) = (BufReader::new(agent), Messages::default());
    loop {
        let mut message = messages
            .read(&mut agent, |memory, read, next| {
                session.buffer(memory, read, next)
            })
            .await?;
        let admitted = match &message.refusal {
            Some(refusal) => Err(session.refuse(refusal, "", session.summary())),
            None if message.opcode == CLOSE => return Ok(message),
            None if is_control(message.opcode) => Ok(()),
            None => session.admit(&mut message.payload).await,
        };
        match admitted {
            Ok(()) => message.send(server).await?,
            Err(event) => replies
                .send(Message::new(TEXT, event.into()))
                .await
                .map_err(|_| io::ErrorKind::BrokenPipe)?,
        }
    }
}

/// Answers pings in place of an agent that has left, until every response is settled.
async fn await_usage(
    server: &mut (impl AsyncWrite + Unpin),
    session: &Session,
    progress: &mut watch::Receiver<Option<Bytes>>,
) -> io::Result<()> {
    while session.read_on_for().is_some() && progress.changed().await.is_ok() {
        // Repeating a pong is allowed (RFC 6455 §5.5.3).
        let ping = progress.borrow_and_update().clone();
        if let Some(ping) = ping {
            Message::new(PONG, ping.into()).send(server).await?;
        }
    }
    Ok(())
}

/// Meters the server's events, and forwards them and the gateway's `replies` while the agent is
/// there. `progress` holds the latest ping, and is also notified when no response awaits usage.
async fn copy_events(
    mut server: impl AsyncRead + Unpin,
    mut agent: impl AsyncWrite + Unpin,
    scrubber: &Scrubber,
    session: &Session,
    mut replies: mpsc::Receiver<Message>,
    progress: watch::Sender<Option<Bytes>>,
) -> io::Result<()> {
    let (mut frames, mut input, mut scanner) =
        (Frames::default(), BytesMut::new(), Scanner::default());
    let mut has_agent = true;
    loop {
        let (mut output, mut payloads, mut is_closing) = (Vec::new(), Vec::new(), false);
        let is_paused =
            frames.is_between_messages() && (session.is_stopped() || session.is_paused());
        tokio::select! {
            () = async { sleep(FUNDING_INTERVAL / 10).await }, if is_paused => {}
            Some(reply) = replies.recv(), if frames.is_between_messages() => {
                write_header(&mut output, FINAL | reply.opcode, reply.payload.len() as u64);
                output.extend_from_slice(&reply.payload);
                is_closing = reply.opcode == CLOSE;
            }
            has_more = read_more(&mut server, &mut input), if !is_paused => if !has_more? {
                let _ = timeout(CLOSE_TIMEOUT, agent.shutdown()).await;
                return Ok(());
            }
        }
        frames
            .scrub(scrubber, &mut input, &mut output, |payload| {
                payloads.push(payload)
            })
            .map_err(io::Error::other)?;
        // A response is settled before the agent sees its end, and can request the next.
        for payload in payloads {
            match payload {
                Payload::Control(PING, ping) => drop(progress.send_replace(Some(ping))),
                Payload::Control(..) => {}
                Payload::Data { part, is_last } => {
                    let mut part: &[u8] = &part;
                    while let Some(event) = scanner.scan(&mut part) {
                        let observed = session.observe(event).await;
                        observed.map_err(|refusal| {
                            io::Error::other(session.refuse(&refusal, "", session.summary()))
                        })?;
                    }
                    if is_last {
                        scanner.reset();
                    }
                }
            }
        }
        progress.send_if_modified(|_| session.read_on_for().is_none());
        has_agent = has_agent && write_flushed(&mut agent, &output).await.is_ok() && !is_closing;
        if is_closing {
            let _ = timeout(CLOSE_TIMEOUT, agent.shutdown()).await;
            if session.is_stopped() {
                return Ok(());
            }
        }
    }
}
