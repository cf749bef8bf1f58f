//! Relays a request with a whole URL to a host that belongs to no connection, as any HTTP proxy does.

use std::{
    io::{self, ErrorKind},
    pin::Pin,
    task::{Context, Poll},
};

use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt;
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWrite;

use crate::{
    BoxError,
    body::{Body, Relayed, Upload},
    egress::gate::Permit,
    forward::relay,
    tunnel::Tunnels,
};

pub(crate) async fn send(
    tunnels: &Tunnels,
    mut request: Request<Incoming>,
    permit: Option<Permit>,
) -> Result<Response<Body>, BoxError> {
    let upgrade = hyper::upgrade::on(&mut request);
    let (mut head, body) = request.into_parts();
    let body = Upload::new(body, head.version);
    if permit.is_some() {
        // The permit is for the URL's host, and not for others at the same address.
        head.headers.remove(header::HOST);
    }
    let (stream, outer) = tunnels.open_url(&head.uri, permit).await?;
    head.headers.remove(header::PROXY_AUTHORIZATION);
    head.headers.remove("proxy-connection");
    let host = head
        .uri
        .authority()
        .and_then(|it| it.as_str().rsplit('@').next());
    head.headers
        .entry(header::HOST)
        .or_insert(HeaderValue::from_str(host.unwrap_or_default())?);
    match outer {
        Some(outer) => head.headers.extend(
            outer
                .basic_auth()
                .map(|it| (header::PROXY_AUTHORIZATION, it.clone())),
        ),
        None => {
            head.uri = head
                .uri
                .path_and_query()
                .cloned()
                .map(Uri::from)
                .unwrap_or_default()
        }
    }
    let (reader, writer) = tokio::io::split(stream);
    let stream = tokio::io::join(reader, DiscardAfterClose(writer));
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection.with_upgrades());
    let mut response = sender.send_request(Request::from_parts(head, body)).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        tokio::spawn(relay(upgrade, hyper::upgrade::on(&mut response), |_| {}));
    }
    Ok(response.map(|body| Relayed::new(body, Version::HTTP_11, None).boxed_unsync()))
}

/// A server may respond and close during an upload. hyper would give up at the failed write, without
/// reading that response.
struct DiscardAfterClose<W>(W);

fn ignore_close<T>(written: Poll<io::Result<T>>, discarded: T) -> Poll<io::Result<T>> {
    let closed = [ErrorKind::BrokenPipe, ErrorKind::ConnectionReset];
    match written {
        Poll::Ready(Err(error)) if closed.contains(&error.kind()) => Poll::Ready(Ok(discarded)),
        written => written,
    }
}

impl<W: AsyncWrite + Unpin> AsyncWrite for DiscardAfterClose<W> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        ignore_close(Pin::new(&mut self.0).poll_write(cx, data), data.len())
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ignore_close(Pin::new(&mut self.0).poll_flush(cx), ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
