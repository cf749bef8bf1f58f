//! The Rust programs of the conformance suite: see `../README.md`.

use std::{collections::HashMap, error::Error, future::poll_fn, sync::Arc, time::Duration};

use axum::{
    Extension, Json, Router,
    extract::{RawQuery, State},
    http::StatusCode,
    routing::{any, post},
};
use chancery_client::{
    Accepted, Client, Hold, Protect, TokenPolicy, TokenSource, ToolCall, Verifier, VerifierConfig,
    v1,
};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream},
    sync::Mutex,
};

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome<()> {
    let client = Client::from_profile(std::env::var("CHANCERY_PROFILE")?)?;
    let (app, port) = match &Vec::from_iter(std::env::args())[..] {
        [_, _, audience, port] => (service(&client, audience).await?, port.parse()?),
        [_, _, port] => (caller(client), port.parse()?),
        _ => return Err("usage: conformance service AUDIENCE PORT | client PORT".into()),
    };
    Ok(axum::serve(TcpListener::bind(("127.0.0.1", port)).await?, app).await?)
}

async fn service(client: &Client, audience: &str) -> Outcome<Router> {
    let verifier = Verifier::follow(client, VerifierConfig::default());
    verifier.ready(Duration::from_secs(30)).await?;
    let protect = Protect::new(verifier.clone(), audience.parse()?).with_scopes("read".parse()?);
    let describe = async |Extension(token): Extension<Accepted>| {
        let owners = Vec::from_iter(token.own.iter().map(ToString::to_string));
        Json(json!({ "subject": token.sub.as_str(), "owners": owners }))
    };
    let routes = Router::new()
        .route("/work", any(work))
        .route("/hold", any(hold))
        .route("/claims", any(claims))
        .route("/tool", post(tool));
    Ok((routes.fallback(describe).with_state(verifier)).layer(protect))
}

async fn claims(Extension(token): Extension<Accepted>) -> Json<Value> {
    Json(
        json!({ "tenant": token.tenant(), "policy": token.claim("policy"), "groups": token.claim("groups") }),
    )
}

async fn until_ended(mut hold: Hold, query: Option<String>) {
    let id = query.unwrap_or_default().replace("id=", "");
    println!("began {id}");
    poll_fn(|cx| hold.poll_ended(cx)).await;
    println!("ended {id}");
}

async fn work(
    State(verifier): State<Verifier>,
    Extension(token): Extension<Accepted>,
    RawQuery(query): RawQuery,
) -> StatusCode {
    if let Ok(hold) = verifier.hold(&token) {
        until_ended(hold, query).await;
    }
    StatusCode::FORBIDDEN
}

async fn hold(
    State(verifier): State<Verifier>,
    Extension(token): Extension<Accepted>,
    RawQuery(query): RawQuery,
) -> StatusCode {
    verifier.hold(&token).map_or(StatusCode::FORBIDDEN, |hold| {
        tokio::spawn(until_ended(hold, query));
        StatusCode::ACCEPTED
    })
}

#[derive(Deserialize)]
struct Call {
    tool: String,
    arguments: Map<String, Value>,
    action: Option<String>,
    location: Option<String>,
}

async fn tool(Extension(token): Extension<Accepted>, Json(call): Json<Call>) -> StatusCode {
    let checked = token.check_tool_call(&ToolCall {
        tool: &call.tool,
        action: call.action.as_deref(),
        location: call.location.as_deref(),
        arguments: &call.arguments,
    });
    checked.map_or(StatusCode::FORBIDDEN, |()| StatusCode::OK)
}

fn caller(client: Client) -> Router {
    let sources = Arc::new(Mutex::new(HashMap::new()));
    Router::new().fallback(async move |RawQuery(query): RawQuery| {
        let query = (query.unwrap_or_default().replace("%3A", ":")).replace("%2F", "/");
        let query: HashMap<_, _> = (query.split('&').filter_map(|it| it.split_once('='))).collect();
        let request = v1::MintRequest {
            audience: query["audience"].to_owned(),
            scopes: vec!["read".to_owned()],
            bearer: true,
            ..v1::MintRequest::default()
        };
        let (method, url, tenant) = (query["method"], query["url"], query.get("tenant"));
        let client = tenant.map_or_else(|| client.clone(), |it| client.for_tenant(it));
        let status = if let Some(subject) = query.get("subject_token") {
            async { send(&client.exchange(subject, request).await?.token, method, url).await }.await
        } else {
            let key = format!("{} {tenant:?}", request.audience);
            let tokens = (sources.lock().await.entry(key))
                .or_insert_with(|| TokenSource::new(client, request, TokenPolicy::default()))
                .clone();
            call(&tokens, method, url).await
        };
        status.unwrap_or_else(|error| match error.downcast_ref() {
            Some(chancery_client::Error::Refused(refusal)) => {
                let is_stop = refusal.is_stop();
                if is_stop { "stopped" } else { "refused" }.to_owned()
            }
            _ => "unavailable".to_owned(),
        })
    })
}

async fn call(tokens: &TokenSource, method: &str, url: &str) -> Outcome<String> {
    let token = tokens.token().await?;
    let status = send(&token.token, method, url).await?;
    if status == "401" {
        tokens.refused(&token);
    }
    Ok(status)
}

/// Sends an HTTP request with the token, and returns the response's status code.
async fn send(token: &str, method: &str, url: &str) -> Outcome<String> {
    let url = url.trim_start_matches("http://");
    let (address, path) = url.split_once('/').ok_or("the URL has no path")?;
    let (mut tcp, mut response) = (TcpStream::connect(address).await?, String::new());
    let header = format!("Authorization: Bearer {token}");
    let request = format!("{method} /{path} HTTP/1.0\r\n{header}\r\n\r\n");
    tcp.write_all(request.as_bytes()).await?;
    tcp.read_to_string(&mut response).await?;
    let status = response.split(' ').nth(1).unwrap_or_default();
    Ok(status.to_owned())
}
