//! The responses of [`super::Upstream::start`].

use std::{io, sync::Arc};

use axum::{
    Json,
    body::Body,
    response::{IntoResponse, Redirect, Response},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::{Request, StatusCode, Uri};
use serde_json::{Map, Value, json};
use tokio_stream::wrappers::WatchStream;

use super::{upstream::State, websocket::WebSocket};

const EVENT: &str = "data: tick\n\n";
const EVENT_STREAM: [(&str, &str); 1] = [("content-type", "text/event-stream")];
static BLOCK: [u8; 65_536] = [b'x'; 65_536];

/// The decoded value of a query parameter.
pub(super) fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let mut pairs = form_urlencoded::parse(uri.query()?.as_bytes());
    pairs.find(|pair| pair.0 == name).map(|pair| pair.1.into())
}

pub(super) async fn respond(state: Arc<State>, label: String, request: Request<Body>) -> Response {
    let uri = request.uri().clone();
    let segment = uri.path().rsplit('/').next().unwrap_or_default();
    if segment == "small" {
        return ([("content-type", "application/json")], r#"{"ok":true}"#).into_response();
    }
    // Subscribes first, so that a test that has seen the request can end the stream.
    let changes = WatchStream::from_changes(state.finished.subscribe());
    let position = state.record(&label, &request);
    let first_event = stream::iter([io::Result::Ok(EVENT)]);
    match segment {
        "sse" => {
            let ticks = changes.take_while(|finished| std::future::ready(!finished));
            let events = first_event.chain(ticks.map(|_| Ok(EVENT)));
            (EVENT_STREAM, Body::from_stream(events)).into_response()
        }
        "cut" => {
            let failure = changes.map(|_| Err(io::Error::other("cut")));
            (EVENT_STREAM, Body::from_stream(first_event.chain(failure))).into_response()
        }
        "upload" => {
            let mut length = 0;
            read(&state, &label, request, |chunk| length += chunk.len()).await;
            length.to_string().into_response()
        }
        "download" => {
            let bytes: usize = parameter(&uri, "bytes").unwrap().parse().unwrap();
            let blocks = (0..bytes).step_by(BLOCK.len()).map(move |sent| {
                io::Result::Ok(Bytes::from_static(&BLOCK[..BLOCK.len().min(bytes - sent)]))
            });
            let length = [("content-length", bytes.to_string())];
            (length, Body::from_stream(stream::iter(blocks))).into_response()
        }
        "redirect" => Redirect::temporary(&parameter(&uri, "to").unwrap()).into_response(),
        "reflect" => {
            let text = credentials(&request);
            let chunks = text.as_bytes().chunks(5).map(Bytes::copy_from_slice);
            let chunks = stream::iter(chunks.collect::<Vec<_>>()).then(|chunk| async {
                tokio::task::yield_now().await;
                io::Result::Ok(chunk)
            });
            ([("x-reflected", text)], Body::from_stream(chunks)).into_response()
        }
        "ws" => websocket(state, label, request),
        "responses" if request.headers().contains_key("upgrade") => {
            websocket(state, label, request)
        }
        _ => echo(&state, &label, position, request).await,
    }
}

/// Joins the request's `Authorization` header, decoded Basic credentials, `x-api-key` header and
/// query into one string.
fn credentials(request: &Request<Body>) -> String {
    let header = |name| {
        let value = request.headers().get(name);
        value.map_or("", |value| value.to_str().unwrap())
    };
    let (authorization, key) = (header("authorization"), header("x-api-key"));
    let basic = authorization.strip_prefix("Basic ").unwrap_or_default();
    let basic = String::from_utf8(STANDARD.decode(basic).unwrap()).unwrap();
    let query = request.uri().query().unwrap_or_default();
    format!("begin {authorization} {basic} {key} {query} end")
}

async fn read(state: &State, label: &str, request: Request<Body>, mut visit: impl FnMut(&[u8])) {
    let mut chunks = request.into_body().into_data_stream();
    while let Some(Ok(chunk)) = chunks.next().await {
        state.count(label, |seen| seen.body_bytes += chunk.len() as u64);
        visit(&chunk);
    }
}

async fn echo(state: &State, label: &str, position: usize, request: Request<Body>) -> Response {
    let version = format!("{:?}", request.version());
    let mut body = Vec::new();
    read(state, label, request, |chunk| body.extend(chunk)).await;
    let received = &mut state.requests.lock()[position];
    received.body = body.into();
    let headers = received.headers.iter().map(|(name, value)| {
        let value = String::from_utf8_lossy(value.as_bytes());
        (name.to_string(), Value::from(value))
    });
    Json(json!({
        "method": received.method.as_str(),
        "version": version,
        "host": received.host,
        "target": received.target,
        "headers": headers.collect::<Map<_, _>>(),
        "body": String::from_utf8_lossy(&received.body),
    }))
    .into_response()
}

fn websocket(state: Arc<State>, label: String, request: Request<Body>) -> Response {
    if !request.headers().contains_key("sec-websocket-key") {
        return StatusCode::UPGRADE_REQUIRED.into_response();
    }
    let greeting = parameter(request.uri(), "reflect").map(|_| credentials(&request));
    let (response, socket) = WebSocket::accept(request);
    tokio::spawn(async move {
        let mut socket = socket.await?;
        if let Some(greeting) = greeting {
            socket.send(greeting.as_bytes()).await.ok()?;
        }
        while let Ok(message) = socket.receive().await {
            state.count(&label, |seen| seen.body_bytes += message.len() as u64);
            socket.send(&message).await.ok()?;
        }
        Some(())
    });
    response
}
