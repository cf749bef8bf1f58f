//! Relays a request with a whole URL to a host that belongs to no connection, as any HTTP proxy does.

use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use http_body_util::BodyExt;
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;

use crate::{
    BoxError,
    body::{Body, Relayed, Upload},
    forward::relay,
    tunnel::Tunnels,
};

pub(crate) async fn send(
    tunnels: &Tunnels,
    mut request: Request<Incoming>,
) -> Result<Response<Body>, BoxError> {
    let upgrade = hyper::upgrade::on(&mut request);
    let (mut head, body) = request.into_parts();
    let body = Upload::new(body, head.version);
    let (stream, outer) = tunnels.open_url(&head.uri).await?;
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
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection.with_upgrades());
    let mut response = sender.send_request(Request::from_parts(head, body)).await?;
    if response.status() == StatusCode::SWITCHING_PROTOCOLS {
        tokio::spawn(relay(upgrade, hyper::upgrade::on(&mut response), |_| {}));
    }
    Ok(response.map(|body| Relayed::new(body, Version::HTTP_11, None).boxed_unsync()))
}
