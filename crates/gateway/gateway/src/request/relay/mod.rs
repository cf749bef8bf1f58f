//! Relays a WebSocket. The agent's messages pass unchanged, and the server's are scrubbed.

mod responses;
mod session;

use std::{io, pin::pin, time::Duration};

use bytes::BytesMut;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{sleep_until, timeout},
};

use self::session::Session;
use super::stages::Upgraded;
use crate::{body::Cut, scrub::Scrubber, websocket::frames::Frames};

const BUFFER_BYTES: usize = 8 << 10;
/// How long the server may go on after the agent has closed its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Relays until either side closes. If the relay is cut, the agent's socket is reset without a
/// close frame, which its client reports as an abnormal closure.
pub(super) async fn run(upgraded: Upgraded) {
    let Upgraded {
        socket,
        agent,
        server,
        lease,
    } = upgraded;
    let stream = socket.stream.clone();
    let session = Session::new(socket);
    let copy = async {
        let (agent, server) = tokio::try_join!(agent, server).map_err(io::Error::other)?;
        let (agent, server) = (TokioIo::new(agent), TokioIo::new(server));
        match session.socket.has_responses {
            true => Box::pin(responses::relay(agent, server, stream.scrubber(), &session)).await,
            false => relay_unmetered(agent, server, stream.scrubber(), &session).await,
        }
    };
    let cut = tokio::select! {
        biased;
        copied = copy => copied.err().map(|_| Cut::Failed),
        () = lease.socket().closed() => Some(Cut::Failed),
        () = sleep_until(stream.deadline) => Some(Cut::TooOld),
    };
    if let Some(cut) = lease.socket().ended().map(Cut::Ended).or(cut) {
        stream.count(&cut);
    }
}

/// Relays without reading the messages, until a token or money budget forbids that.
async fn relay_unmetered(
    agent: impl AsyncRead + AsyncWrite,
    server: impl AsyncRead + AsyncWrite,
    scrubber: &Scrubber,
    session: &Session,
) -> io::Result<()> {
    let (mut from_agent, mut to_agent) = tokio::io::split(agent);
    let (mut from_server, mut to_server) = tokio::io::split(server);
    {
        let mut down = pin!(copy_frames(
            &mut from_server,
            &mut to_agent,
            scrubber,
            session
        ));
        tokio::select! {
            copied = &mut down => copied?,
            // If the agent disconnects, even with an error, the stream is not counted as cut.
            _ = copy_bytes(&mut from_agent, &mut to_server, session) => {
                session.check_countable()?;
                let close = async { tokio::join!(to_server.shutdown(), down).1 };
                if !matches!(timeout(CLOSE_TIMEOUT, close).await, Ok(Ok(()))) {
                    return Ok(());
                }
            }
        }
    }
    // The relay is complete, so a failed shutdown loses nothing.
    let _ = timeout(CLOSE_TIMEOUT, to_agent.shutdown()).await;
    Ok(())
}

async fn copy_bytes(
    agent: &mut (impl AsyncRead + Unpin),
    server: &mut (impl AsyncWrite + Unpin),
    session: &Session,
) -> io::Result<()> {
    let mut input = BytesMut::with_capacity(BUFFER_BYTES);
    while read_more(agent, &mut input).await? {
        session.check_countable()?;
        write_flushed(server, &input).await?;
        input.clear();
    }
    Ok(())
}

async fn copy_frames(
    server: &mut (impl AsyncRead + Unpin),
    agent: &mut (impl AsyncWrite + Unpin),
    scrubber: &Scrubber,
    session: &Session,
) -> io::Result<()> {
    let (mut frames, mut input) = (Frames::default(), BytesMut::new());
    while read_more(server, &mut input).await? {
        session.check_countable()?;
        let mut output = Vec::with_capacity(input.len());
        frames
            .scrub(scrubber, &mut input, &mut output, drop)
            .map_err(io::Error::other)?;
        write_flushed(agent, &output).await?;
    }
    Ok(())
}

/// Appends to `input`. Returns `false` at the end of the stream.
async fn read_more(from: &mut (impl AsyncRead + Unpin), input: &mut BytesMut) -> io::Result<bool> {
    input.reserve(BUFFER_BYTES / 2);
    match from.read_buf(input).await {
        // Many peers omit TLS's `close_notify`. The close frame says whether all was sent.
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        read => Ok(read? > 0),
    }
}

async fn write_flushed(to: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    to.write_all(bytes).await?;
    to.flush().await
}
