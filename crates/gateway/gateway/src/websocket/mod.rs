//! Relays a WebSocket (RFC 6455). The agent's messages pass unchanged, and the server's are scrubbed.

pub(crate) mod frames;
pub(crate) mod messages;
mod responses;
mod rules;
mod session;

use std::{io, pin::pin, sync::Arc, time::Duration};

use bytes::BytesMut;
use chancery_connection::Refusal;
use http::{HeaderMap, HeaderValue, Method, Version, header, request::Parts};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::{sleep_until, timeout},
};

use self::frames::Frames;
pub(crate) use self::{rules::MessageRules, session::Session};
use crate::{
    body::{Cut, Stream},
    hygiene::{has_only, members},
    refusals::{UNSCRUBBABLE, UPGRADE},
    scrub::Scrubber,
    upstream::Lease,
};

const BUFFER_BYTES: usize = 8 << 10;
/// How long the server may go on after the agent has closed its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the request opens a WebSocket. Any other upgrade is refused.
pub(crate) fn is_handshake(request: &Parts, has_body: bool) -> Result<bool, Refusal> {
    if !request.headers.contains_key(header::UPGRADE) {
        return Ok(false);
    }
    let mut options = members(&request.headers, &header::CONNECTION);
    let is_valid = is_websocket(&request.headers)
        && options.any(|option| option.eq_ignore_ascii_case(b"upgrade"))
        && (&request.method, request.version) == (&Method::GET, Version::HTTP_11)
        && !has_body;
    match is_valid {
        true => Ok(true),
        false => Err(UPGRADE
            .because("the only upgrade that is forwarded is a WebSocket handshake over HTTP/1.1")),
    }
}

/// Checks the headers of a server's `101`. An extension would hide the secret from the scrubber.
pub(crate) fn check_response(headers: &HeaderMap) -> Result<(), Refusal> {
    match is_websocket(headers) && !headers.contains_key(header::SEC_WEBSOCKET_EXTENSIONS) {
        true => Ok(()),
        false => Err(unrequested()),
    }
}

pub(crate) fn unrequested() -> Refusal {
    UNSCRUBBABLE
        .because("the upstream server switched to a protocol or extension that was not requested")
}

/// Adds the hop-by-hop headers of the handshake.
pub(crate) fn announce(headers: &mut HeaderMap) {
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
}

fn is_websocket(headers: &HeaderMap) -> bool {
    members(headers, &header::UPGRADE).next().is_some()
        && has_only(headers, &header::UPGRADE, "websocket")
}

/// Relays until either side closes. If the relay is cut, the agent's socket is reset without a
/// close frame, which its client reports as an abnormal closure.
pub(crate) async fn relay(
    agent: OnUpgrade,
    server: OnUpgrade,
    lease: Lease,
    stream: Arc<Stream>,
    session: Session,
) {
    let copy = async {
        let (agent, server) = tokio::try_join!(agent, server).map_err(io::Error::other)?;
        let (agent, server) = (TokioIo::new(agent), TokioIo::new(server));
        match session.has_responses {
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
