//! Relays a WebSocket (RFC 6455). The agent's frames pass unchanged, and the server's are scrubbed.

pub(crate) mod frames;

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
pub(crate) async fn relay(agent: OnUpgrade, server: OnUpgrade, lease: Lease, stream: Arc<Stream>) {
    let copy = async {
        let (agent, server) = tokio::try_join!(agent, server).map_err(io::Error::other)?;
        let (mut from_agent, mut to_agent) = tokio::io::split(TokioIo::new(agent));
        let (mut from_server, mut to_server) = tokio::io::split(TokioIo::new(server));
        {
            let mut down = pin!(copy_frames(
                &mut from_server,
                &mut to_agent,
                stream.scrubber()
            ));
            tokio::select! {
                copied = &mut down => copied?,
                // If the agent disconnects, even with an error, the stream is not counted as cut.
                _ = tokio::io::copy(&mut from_agent, &mut to_server) => {
                    let close = async { tokio::join!(to_server.shutdown(), down).1 };
                    if !matches!(timeout(CLOSE_TIMEOUT, close).await, Ok(Ok(()))) {
                        return Ok(());
                    }
                }
            }
        }
        let _ = timeout(CLOSE_TIMEOUT, to_agent.shutdown()).await;
        io::Result::Ok(())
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

async fn copy_frames(
    server: &mut (impl AsyncRead + Unpin),
    agent: &mut (impl AsyncWrite + Unpin),
    scrubber: &Scrubber,
) -> io::Result<()> {
    let (mut frames, mut input) = (Frames::default(), BytesMut::new());
    loop {
        input.reserve(BUFFER_BYTES / 2);
        match server.read_buf(&mut input).await {
            Ok(1..) => {}
            // Many servers omit TLS's `close_notify`. The close frame says whether all was sent.
            Ok(0) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(()),
            Err(error) => return Err(error),
        }
        let mut output = Vec::with_capacity(input.len());
        frames
            .scrub(scrubber, &mut input, &mut output)
            .map_err(io::Error::other)?;
        agent.write_all(&output).await?;
        agent.flush().await?;
    }
}
