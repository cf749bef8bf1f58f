//! Mocks of the providers' APIs. Each requires the real secret, where the provider expects it.

use std::{
    io,
    path::{Path, PathBuf},
    process::Stdio,
};

use axum::{
    Json, Router,
    body::{Body, Bytes},
    extract::{Request, State},
    middleware::{Next, from_fn},
    response::{IntoResponse, Response},
    routing::{any, get, post},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use http::{HeaderMap, Method, StatusCode, Uri};
use serde_json::{Value, json};
use tokio::{io::AsyncWriteExt, process::Command};

pub const OPENAI_KEY: &str = "sk-proj-9d41c7e2b6a85f30-openai-secret";
pub const ANTHROPIC_KEY: &str = "sk-ant-api03-5b8e02f7c1d94a63-anthropic-secret";
pub const GITHUB_TOKEN: &str = "ghp_7c3fa9e15d0b4826GitHubSecret0123456789";
pub const SLACK_TOKEN: &str = "xoxb-2e6d8b04a7f3c951-slack-secret";

/// The credentials of Git over HTTPS, as they appear in the `Authorization` header.
pub fn git_credentials() -> String {
    STANDARD.encode(format!("x-access-token:{GITHUB_TOKEN}"))
}

/// Creates the bare repository `acme/app.git` with one commit.
pub fn create_repository(directory: &Path) {
    let script = "git init --quiet --initial-branch main work && cd work &&
        echo 'Hello, agent' >README && git add README &&
        git -c user.name=a -c user.email=a@example.org commit --quiet --message First &&
        git clone --quiet --bare . ../acme/app.git";
    let mut shell = std::process::Command::new("sh");
    shell.args(["-c", script]).current_dir(directory);
    assert!(shell.status().unwrap().success());
}

/// Serves all providers. The Git repositories are in `repositories`.
pub fn router(repositories: &Path) -> Router {
    apis(repositories).layer(from_fn(authenticate))
}

/// Serves the mock provider APIs without authentication.
pub fn apis(repositories: &Path) -> Router {
    let issues = json!([{ "number": 1, "title": "Hello, agent" }]);
    Router::new()
        .route("/v1/chat/completions", post(chat_completion))
        .route("/v1/messages", post(message))
        .route("/api/chat.postMessage", post(post_message))
        // https://docs.github.com/en/rest/issues/issues#list-repository-issues
        .route(
            "/repos/acme/app/issues",
            get(Json(issues)).post(StatusCode::CREATED),
        )
        .route("/repos/acme/headers", get(headers))
        .route("/acme/app.git/{*rest}", any(git_http_backend))
        .with_state(repositories.to_owned())
}

async fn authenticate(request: Request, next: Next) -> Response {
    let host = request
        .headers()
        .get("host")
        .map(|value| value.to_str().unwrap());
    let (name, expected) = match request.uri().host().or(host) {
        Some("api.openai.com") => ("authorization", format!("Bearer {OPENAI_KEY}")),
        Some("api.anthropic.com") => ("x-api-key", ANTHROPIC_KEY.to_owned()),
        Some("api.github.com") => ("authorization", format!("Bearer {GITHUB_TOKEN}")),
        Some("github.com") => ("authorization", format!("Basic {}", git_credentials())),
        Some("slack.com") => ("authorization", format!("Bearer {SLACK_TOKEN}")),
        _ => return StatusCode::MISDIRECTED_REQUEST.into_response(),
    };
    if request
        .headers()
        .get(name)
        .is_none_or(|value| *value != expected)
    {
        return StatusCode::UNAUTHORIZED.into_response();
    }
    next.run(request).await
}

/// A careless endpoint that returns the request's headers.
async fn headers(headers: HeaderMap) -> String {
    format!("{headers:?}")
}

fn event_stream(events: Vec<String>) -> Response {
    let body = Body::from_stream(futures::stream::iter(
        events.into_iter().map(io::Result::Ok),
    ));
    ([("content-type", "text/event-stream")], body).into_response()
}

/// Mocks the chat completions API, following `types/chat/chat_completion.py`,
/// `chat_completion_chunk.py` and `_streaming.py` in openai-python.
async fn chat_completion(Json(request): Json<Value>) -> Response {
    let with = |object, choice| json!({ "id": "1", "object": object, "created": 1, "model": "test", "choices": [choice] });
    if request["stream"] != true {
        let message = json!({ "role": "assistant", "content": "Hello, agent" });
        let choice = json!({ "index": 0, "message": message, "finish_reason": "stop" });
        return Json(with("chat.completion", choice)).into_response();
    }
    let chunks = ["Hello, ", "agent"].map(|text| {
        let choice = json!({ "index": 0, "delta": { "content": text } });
        format!("data: {}\n\n", with("chat.completion.chunk", choice))
    });
    event_stream([&chunks[..], &["data: [DONE]\n\n".to_owned()]].concat())
}

/// Mocks Anthropic's Messages API, following `types/message.py`, `types/raw_*_event.py` and the
/// event order of `lib/streaming/_messages.py` in anthropic-sdk-python.
async fn message(headers: HeaderMap, Json(request): Json<Value>) -> Response {
    if !headers.contains_key("anthropic-version") {
        return StatusCode::BAD_REQUEST.into_response();
    }
    let usage = json!({ "input_tokens": 1, "output_tokens": 2 });
    let mut message = json!({
        "id": "1", "type": "message", "role": "assistant", "model": "test", "content": [],
        "usage": usage,
    });
    let text = |text| json!({ "type": "text", "text": text });
    if request["stream"] != true {
        message["content"] = json!([text("Hello, agent")]);
        return Json(message).into_response();
    }
    let delta = |text| {
        let delta = json!({ "type": "text_delta", "text": text });
        json!({ "type": "content_block_delta", "index": 0, "delta": delta })
    };
    let events = [
        json!({ "type": "message_start", "message": message }),
        json!({ "type": "content_block_start", "index": 0, "content_block": text("") }),
        delta("Hello, "),
        delta("agent"),
        json!({ "type": "content_block_stop", "index": 0 }),
        json!({ "type": "message_delta", "delta": { "stop_reason": "end_turn" }, "usage": usage }),
        json!({ "type": "message_stop" }),
    ];
    let frame = |event: Value| {
        let name = event["type"].as_str().unwrap();
        format!("event: {name}\ndata: {event}\n\n")
    };
    event_stream(events.map(frame).into())
}

/// Mocks Slack's `chat.postMessage`. `web/slack_response.py` in `slack_sdk` requires status 200 and
/// `ok`.
async fn post_message(Json(request): Json<Value>) -> Json<Value> {
    let message = json!({ "text": request["text"] });
    Json(json!({ "ok": true, "channel": request["channel"], "ts": "1", "message": message }))
}

/// Runs Git's own server as a CGI program (git-http-backend(1), RFC 3875). It accepts pushes.
async fn git_http_backend(
    State(repositories): State<PathBuf>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let header = |name| {
        headers
            .get(name)
            .map_or("", |value| value.to_str().unwrap())
    };
    let mut backend = Command::new("git")
        .arg("http-backend")
        .env("GIT_PROJECT_ROOT", repositories)
        .envs([
            ("GIT_HTTP_EXPORT_ALL", "1"),
            ("REMOTE_USER", "customer"),
            ("REQUEST_METHOD", method.as_str()),
            ("PATH_INFO", uri.path()),
            ("QUERY_STRING", uri.query().unwrap_or_default()),
            ("CONTENT_TYPE", header("content-type")),
            ("HTTP_CONTENT_ENCODING", header("content-encoding")),
            ("HTTP_GIT_PROTOCOL", header("git-protocol")),
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = backend.stdin.take().unwrap();
    input.write_all(&body).await.unwrap();
    drop(input);
    let mut head = backend.wait_with_output().await.unwrap().stdout;
    let end = head
        .windows(4)
        .position(|window| window == b"\r\n\r\n")
        .unwrap();
    let body = head.split_off(end + 4);
    let mut response = Response::builder();
    for line in std::str::from_utf8(&head).unwrap().trim_end().lines() {
        response = match line.split_once(": ").unwrap() {
            ("Status", status) => response.status(&status[..3]),
            (name, value) => response.header(name, value),
        };
    }
    response.body(body.into()).unwrap()
}
