//! The requests of the benchmark, and the model server that answers them.

use std::{convert::Infallible, time::Duration};

use axum::{
    Json, Router,
    body::{Body, Bytes},
    response::IntoResponse,
    routing::post,
};
use chancery_tests::gateway::Upstream;
use futures::{StreamExt, stream};
use serde_json::{Value, json};

pub const PATH: &str = "/v1/chat/completions";
pub const MODEL: &str = "gpt-5";
pub const PROMPT_BYTES: usize = 400_000;
/// The input and output tokens of each call.
pub const TOKENS: usize = INPUT_TOKENS + EVENTS;
/// The text with which every answer ends.
pub const LAST_WORD: &str = " finished";
const EVENTS: usize = 300;
const EVENT_INTERVAL: Duration = Duration::from_millis(2);
const INPUT_TOKENS: usize = 1_000;
/// Like the conversation of a coding agent, the prompt has quotes and line breaks to escape.
const PARAGRAPH: &str = "The build fails because the settings are read before the directory exists. This is the function:\n\
    fn load(directory: &Path) -> Result<Settings> {\n    let text = fs::read_to_string(directory.join(\"settings.toml\"))?;\n    \
    Ok(toml::from_str(&text)?)\n}\n";

/// A line of source code that is repeated to fill a prompt. Inside a JSON string, the line takes 47
/// bytes and has three escape sequences.
const SOURCE_LINE: &str = "    let total = counts.get(\"items\").copy();\n";

/// Builds a streaming request with [`PROMPT_BYTES`] of source code, split into `messages` messages.
/// The mock server answers it with only the last events of a stream.
pub fn source_code(messages: usize) -> Bytes {
    let content = SOURCE_LINE.repeat(PROMPT_BYTES / 47 / messages);
    let message = json!({ "role": "user", "content": content });
    let body = json!({ "messages": vec![message; messages], "model": MODEL, "stream": true });
    body.to_string().into()
}

/// A streamed request does not ask for usage, so the gateway also has to filter its events.
pub fn request(bytes: usize, is_streamed: bool) -> Bytes {
    let message = json!({ "role": "user", "content": PARAGRAPH.repeat(8) });
    let count = bytes.div_ceil(message.to_string().len());
    let body = json!({ "model": MODEL, "stream": is_streamed, "messages": vec![message; count] });
    body.to_string().into()
}

pub fn server() -> Upstream {
    let completion = |object: &str, choices: Value, usage: &Value| {
        json!({
            "id": "chatcmpl-0123456789abcdefghijklmnopqrs", "object": object,
            "created": 1_800_000_000, "model": MODEL, "service_tier": "default",
            "choices": choices, "usage": usage,
        })
    };
    let event = |choices, usage| {
        let chunk = completion("chat.completion.chunk", choices, usage);
        format!("data: {chunk}\n\n")
    };
    let usage = json!({ "prompt_tokens": INPUT_TOKENS, "completion_tokens": EVENTS, "total_tokens": TOKENS });
    // The words differ, because LiteLLM ends a stream that repeats a chunk.
    let words = (1..EVENTS).map(|number| (format!(" word{number}"), None));
    let words = words.chain([(LAST_WORD.to_owned(), Some("stop"))]);
    let mut events = Vec::from_iter(words.map(|(word, reason)| {
        let choice = json!({ "index": 0, "delta": { "content": word }, "finish_reason": reason });
        Bytes::from(event(json!([choice]), &Value::Null))
    }));
    events.push((event(json!([]), &usage) + "data: [DONE]\n\n").into());
    let message = json!({ "role": "assistant", "content": LAST_WORD });
    let choice = json!({ "index": 0, "message": message, "finish_reason": "stop" });
    let whole = completion("chat.completion", json!([choice]), &usage);
    let respond = move |request: Bytes| async move {
        let headers = [("content-type", "text/event-stream")];
        // Choose the response from the request's size and first bytes, without parsing the JSON. A
        // large request that contains `SOURCE_LINE` gets only the end of the stream. Any other
        // large request gets a non-streamed response.
        if request.len() > PROMPT_BYTES / 2 {
            return match request[..100].windows(9).any(|it| it == b"let total") {
                true => (headers, events[EVENTS - 1..].concat()).into_response(),
                false => Json(whole).into_response(),
            };
        }
        let paced = stream::iter(events).then(|event| async move {
            tokio::time::sleep(EVENT_INTERVAL).await;
            Ok::<_, Infallible>(event)
        });
        (headers, Body::from_stream(paced)).into_response()
    };
    Upstream::serving(Router::new().route(PATH, post(respond)))
}
