//! The harmless request for each kind of API.

use chancery_client::v1;
use chancery_connection::{ApiKind, PLAIN_HTTP_PREFIX, Target, api_kind, audience};
use http::{Request, header};
use serde_json::{Value, json};

use crate::{Failure, connection::definition::hosts_of};

/// OpenAI's lowest limit.
const MAX_OUTPUT_TOKENS: u32 = 16;
/// Words in the names of small models, the cheapest first.
const SMALL: [&str; 6] = ["nano", "flash-lite", "haiku", "mini", "small", "flash"];
/// Words in the names of models that take no chat request, or cost more than their tokens.
const UNSUITABLE: [&str; 15] = [
    "audio",
    "banana",
    "codex",
    "computer",
    "dall",
    "embed",
    "guard",
    "image",
    "live",
    "moderation",
    "realtime",
    "search",
    "transcribe",
    "tts",
    "whisper",
];

pub struct Probe<'a> {
    pub spec: &'a v1::ConnectionSpec,
    pub host: String,
    pub action: Action,
}

pub enum Action {
    /// A request that every valid key may make.
    Known(Call),
    /// A request that may fail, or succeed, whatever the key is.
    Guess(Call),
    /// A short answer from this model, or else from a listed one.
    Generate(Option<String>),
}

pub struct Call {
    pub path: String,
    /// `None` for a `GET`.
    body: Option<Value>,
}

impl Call {
    fn get(path: impl Into<String>) -> Self {
        let path = path.into();
        Self { path, body: None }
    }

    fn post(path: impl Into<String>, body: Value) -> Self {
        let (path, body) = (path.into(), Some(body));
        Self { path, body }
    }

    /// The same call with the option that gateways add under a budget, if it is a chat completion.
    pub fn asking_for_usage(&self) -> Option<Self> {
        self.path.ends_with("/chat/completions").then_some(())?;
        let (mut body, options) = (self.body.clone()?, json!({ "include_usage": true }));
        body.as_object_mut()?
            .insert("stream_options".to_owned(), options);
        Some(Self::post(&self.path, body))
    }

    pub const fn method(&self) -> &'static str {
        if self.body.is_some() { "POST" } else { "GET" }
    }
}

impl<'a> Probe<'a> {
    pub fn of(
        spec: &'a v1::ConnectionSpec,
        model: Option<&str>,
        path: Option<&str>,
    ) -> Result<Self, Failure> {
        let host = hosts_of(spec).into_iter().next().unwrap_or_default();
        let host = host.trim_start_matches(PLAIN_HTTP_PREFIX).to_owned();
        let action = match (api_kind(spec), path) {
            (ApiKind::Mcp, Some(_)) => {
                return Err(Failure::usage("an MCP server has one path").next("leave out --path"));
            }
            (_, Some(path)) => {
                Target::parse(path).map_err(|why| {
                    Failure::usage(format_args!("--path is invalid: {why}"))
                        .next("give a path that begins with a slash, such as /v1/me")
                })?;
                Action::Known(Call::get(path))
            }
            (ApiKind::Bedrock, _) if model.is_none() => {
                return Err(
                    Failure::usage("Bedrock's runtime API does not list its models")
                        .next("name one that you may use, as in --model us.amazon.nova-micro-v1:0"),
                );
            }
            (ApiKind::OpenAi | ApiKind::Anthropic | ApiKind::Gemini | ApiKind::Bedrock, _) => {
                Action::Generate(model.map(str::to_owned))
            }
            _ if model.is_some() => {
                return Err(
                    Failure::usage("the test knows no model request for this kind of API")
                        .next("leave out --model"),
                );
            }
            (ApiKind::Mcp, _) => {
                let client = json!({ "name": "chancery", "version": env!("CARGO_PKG_VERSION") });
                let params = json!({ "protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": client });
                let body =
                    json!({ "jsonrpc": "2.0", "id": 1, "method": "initialize", "params": params });
                Action::Known(Call::post(&spec.mcp_path, body))
            }
            (ApiKind::GitHub, _) if host.starts_with("api.") => {
                Action::Known(Call::get("/rate_limit"))
            }
            (ApiKind::GitHub, _) => Action::Guess(Call::get("/api/v3/rate_limit")),
            (ApiKind::Slack, _) => Action::Known(Call::post("/api/auth.test", json!({}))),
            (ApiKind::Aws | ApiKind::Http | ApiKind::Model, _) => {
                let base = spec.base_url_path.trim_end_matches('/');
                Action::Guess(Call::get(format!("{base}/")))
            }
        };
        Ok(Self { spec, host, action })
    }

    /// The temporary agent's grant. Only this command has that agent's key.
    pub fn grant(&self) -> String {
        let rules = match &self.action {
            _ if api_kind(self.spec) == ApiKind::Mcp => "tool=connection-test",
            Action::Known(call) | Action::Guess(call) if call.body.is_none() => "GET /",
            _ => "GET,POST /",
        };
        format!("{} {rules}", audience(&self.spec.name))
    }

    fn is_azure(&self) -> bool {
        self.spec.base_url_variable == "AZURE_OPENAI_ENDPOINT" || self.host.ends_with(".azure.com")
    }

    /// The part of a model API's paths before `/models`.
    fn base(&self) -> String {
        let own = self.spec.base_url_path.trim_end_matches('/');
        match api_kind(self.spec) {
            ApiKind::Gemini if own.is_empty() => "/v1beta".to_owned(),
            ApiKind::OpenAi if self.is_azure() && !own.ends_with("/v1") => "/openai/v1".to_owned(),
            ApiKind::Anthropic if !own.ends_with("/v1") => format!("{own}/v1"),
            _ if own.is_empty() => "/v1".to_owned(),
            _ => own.to_owned(),
        }
    }

    pub fn list_models(&self) -> Call {
        Call::get(format!("{}/models", self.base()))
    }

    /// The answer is streamed, as agents request it: some servers report usage only otherwise.
    pub fn generate(&self, model: &str) -> Call {
        let (base, prompt, limit) = (self.base(), "Say OK.", MAX_OUTPUT_TOKENS);
        let segment = String::from_iter(form_urlencoded::byte_serialize(model.as_bytes()));
        let messages = json!([{ "role": "user", "content": prompt }]);
        let chat =
            |key: &str| json!({ "model": model, "messages": messages, "stream": true, key: limit });
        match api_kind(self.spec) {
            ApiKind::Anthropic => Call::post(format!("{base}/messages"), chat("max_tokens")),
            ApiKind::Gemini => Call::post(
                format!("{base}/models/{segment}:streamGenerateContent?alt=sse"),
                json!({
                    "contents": [{ "role": "user", "parts": [{ "text": prompt }] }],
                    "generationConfig": { "maxOutputTokens": limit },
                }),
            ),
            ApiKind::Bedrock => Call::post(
                format!("/model/{segment}/converse"),
                json!({
                    "messages": [{ "role": "user", "content": [{ "text": prompt }] }],
                    "inferenceConfig": { "maxTokens": limit },
                }),
            ),
            // OpenAI's newer models refuse the older name, and some other servers the newer one.
            _ if self.is_azure() || self.host.ends_with(".openai.com") => Call::post(
                format!("{base}/chat/completions"),
                chat("max_completion_tokens"),
            ),
            _ => Call::post(format!("{base}/chat/completions"), chat("max_tokens")),
        }
    }

    pub fn request(&self, call: &Call) -> http::Result<Request<Vec<u8>>> {
        let mut request = Request::builder()
            .method(call.method())
            .uri(format!("/{}/{}{}", self.spec.name, self.host, call.path))
            .header(header::ACCEPT, "application/json, text/event-stream")
            .header(header::USER_AGENT, "chancery-connection-test");
        if api_kind(self.spec) == ApiKind::Anthropic {
            request = request.header("anthropic-version", "2023-06-01");
        }
        match &call.body {
            Some(body) => (request.header(header::CONTENT_TYPE, "application/json"))
                .body(body.to_string().into_bytes()),
            None => request.body(Vec::new()),
        }
    }
}

/// A cheap chat model from a list in the format of OpenAI, Anthropic or Gemini.
pub fn small_model(list: &[u8]) -> Option<String> {
    let list: Value = serde_json::from_slice(list).ok()?;
    let models = list.get("data").or(list.get("models"))?.as_array()?;
    let names = (models.iter())
        .filter_map(|it| it.get("id").or(it.get("name"))?.as_str())
        .map(|it| it.trim_start_matches("models/"))
        .filter(|name| !UNSUITABLE.iter().any(|it| name.contains(it)));
    let rank = |name: &&str| {
        let words = format!("-{}-", name.replace(['/', '.', ':'], "-"));
        let size = SMALL
            .iter()
            .position(|it| words.contains(&format!("-{it}-")));
        size.unwrap_or(SMALL.len())
    };
    names.min_by_key(rank).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_chat_model_is_chosen() {
        for (names, expected) in [
            ("gpt-5 gpt-4o-mini-tts gpt-5-mini", Some("gpt-5-mini")),
            (
                "models/gemini-3-pro models/gemini-3-flash",
                Some("gemini-3-flash"),
            ),
            ("text-embedding-3-small llama qwen", Some("llama")),
            ("whisper-1", None),
        ] {
            let models = Vec::from_iter(names.split(' ').map(|it| json!({ "id": it })));
            let list = json!({ "data": models }).to_string();
            assert_eq!(small_model(list.as_bytes()).as_deref(), expected);
        }
    }
}
