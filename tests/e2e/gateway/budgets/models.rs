//! Requests and responses of model APIs, in the shapes that their providers document:
//!
//! - <https://platform.openai.com/docs/api-reference/chat> and `/chat-streaming`
//! - <https://platform.openai.com/docs/api-reference/responses> and `/responses-streaming`
//! - <https://docs.anthropic.com/en/api/messages> and `/messages-streaming`

use serde_json::{Value, json};

/// The input tokens that every response reports, if it reports any.
const INPUT: u64 = 90;
/// The size to which request bodies are padded, so that each reserves the same number of tokens.
const BODY_BYTES: usize = 300;
const MAX_OUTPUT: u64 = 400;
pub const RESERVATION: u64 = BODY_BYTES as u64 / 3 + MAX_OUTPUT;

#[derive(Clone, Copy, Debug)]
pub enum Api {
    ChatCompletions,
    Responses,
    Messages,
}

impl Api {
    pub const ALL: [Self; 3] = [Self::ChatCompletions, Self::Responses, Self::Messages];

    pub const fn path(self) -> &'static str {
        match self {
            Self::ChatCompletions => "/v1/chat/completions",
            Self::Responses => "/v1/responses",
            Self::Messages => "/v1/messages",
        }
    }

    pub fn request(self, stream: bool) -> String {
        let messages = json!([{ "role": "user", "content": "Hello" }]);
        let mut body = match self {
            Self::ChatCompletions if stream => json!({
                "messages": messages,
                "max_completion_tokens": MAX_OUTPUT,
                "stream_options": { "include_usage": true },
            }),
            Self::Responses => json!({ "input": messages, "max_output_tokens": MAX_OUTPUT }),
            _ => json!({ "messages": messages, "max_tokens": MAX_OUTPUT }),
        };
        body["model"] = json!("model");
        body["stream"] = json!(stream);
        format!("{:BODY_BYTES$}", body.to_string())
    }

    /// A whole response that reports `total` tokens, or no usage.
    pub fn response(self, total: Option<u64>) -> Value {
        let body = match self {
            Self::ChatCompletions => json!({
                "object": "chat.completion",
                "choices": [{ "index": 0, "message": { "role": "assistant", "content": "Hi" } }],
            }),
            Self::Responses => json!({
                "object": "response",
                "status": "completed",
                "output": [{ "type": "message", "content": [{ "type": "output_text", "text": "Hi" }] }],
            }),
            Self::Messages => json!({
                "type": "message",
                "role": "assistant",
                "content": [{ "type": "text", "text": "Hi" }],
            }),
        };
        with_usage(body, total.map(|total| self.usage(total)))
    }

    /// A response as server-sent events, which report `total` tokens or no usage.
    pub fn events(self, total: Option<u64>) -> Vec<String> {
        let named = |data: Value| {
            let name = data["type"].as_str().unwrap();
            format!("event: {name}\ndata: {data}\n\n")
        };
        match self {
            Self::ChatCompletions => {
                let chunk = |choices: Value| json!({ "object": "chat.completion.chunk", "choices": choices, "usage": null });
                let text = chunk(json!([{ "index": 0, "delta": { "content": "Hi" } }]));
                let last = with_usage(chunk(json!([])), total.map(|total| self.usage(total)));
                let data = [text.to_string(), last.to_string(), "[DONE]".to_owned()];
                data.map(|data| format!("data: {data}\n\n")).into()
            }
            Self::Responses => {
                let begun = json!({ "object": "response", "status": "in_progress", "usage": null });
                vec![
                    named(json!({ "type": "response.created", "response": begun })),
                    named(json!({ "type": "response.output_text.delta", "delta": "Hi" })),
                    named(
                        json!({ "type": "response.completed", "response": self.response(total) }),
                    ),
                ]
            }
            Self::Messages => {
                // The output count of `message_delta` includes that of `message_start`.
                let begun = self.response(total.map(|_| INPUT + 1));
                let text = json!({ "type": "text_delta", "text": "Hi" });
                let end =
                    json!({ "type": "message_delta", "delta": { "stop_reason": "end_turn" } });
                let output = total.map(|total| json!({ "output_tokens": total - INPUT }));
                vec![
                    named(json!({ "type": "message_start", "message": begun })),
                    named(json!({ "type": "content_block_delta", "index": 0, "delta": text })),
                    named(with_usage(end, output)),
                    named(json!({ "type": "message_stop" })),
                ]
            }
        }
    }

    /// The API's `usage` object for `total` tokens. Its `*_details` counts are included in the
    /// totals.
    fn usage(self, total: u64) -> Value {
        match self {
            Self::ChatCompletions => json!({
                "prompt_tokens": INPUT,
                "completion_tokens": total - INPUT,
                "total_tokens": total,
                "prompt_tokens_details": { "cached_tokens": 30 },
                "completion_tokens_details": { "reasoning_tokens": 20 },
            }),
            Self::Responses => json!({
                "input_tokens": INPUT,
                "input_tokens_details": { "cached_tokens": 30 },
                "output_tokens": total - INPUT,
                "output_tokens_details": { "reasoning_tokens": 20 },
                "total_tokens": total,
            }),
            Self::Messages => json!({
                "input_tokens": INPUT,
                "cache_creation_input_tokens": 0,
                "cache_read_input_tokens": 0,
                "output_tokens": total - INPUT,
            }),
        }
    }
}

fn with_usage(mut object: Value, usage: Option<Value>) -> Value {
    if let Some(usage) = usage {
        object["usage"] = usage;
    }
    object
}
