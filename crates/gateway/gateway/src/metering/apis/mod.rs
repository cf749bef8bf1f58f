//! The formats of the model APIs. `chancery_connection::operations::models` lists their endpoints.

pub(super) mod anthropic;
pub(super) mod bedrock;
pub(super) mod gemini;
pub(super) mod openai;

use std::{collections::HashSet, sync::LazyLock};

use chancery_budget::Usage;
use chancery_connection::operations::{
    Api,
    models::{Format, Metered, Metering},
};
use http::{HeaderMap, Method};
use serde_json::Value;

use crate::hygiene::decoded;

/// How a token or money budget treats a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint<'a> {
    /// It runs a model, and its response reports the usage.
    Countable(Metered<'a>),
    /// The Responses API over a WebSocket, in which each response is counted.
    ResponsesSocket,
    /// It uses no model tokens.
    Free,
    /// It may use tokens that no response reports, so it is refused.
    Uncountable,
}

/// The settings of a request that decide its cost.
#[derive(Default)]
pub(super) struct Requested {
    pub(super) model: String,
    pub(super) service_tier: String,
    pub(super) max_output: Option<u64>,
    pub(super) choices: Option<u64>,
}

impl<'a> Endpoint<'a> {
    /// A message of the Responses API that starts a response.
    pub(crate) const RESPONSE: Metered<'static> = Metered {
        format: Format::OpenAi,
        metering: Metering::Generation,
        model: "",
        has_socket: true,
    };

    pub(crate) fn of(
        api: &Api,
        method: &Method,
        host: &str,
        path: &'a str,
        is_websocket: bool,
    ) -> Self {
        if !is_websocket
            && matches!(
                *method,
                Method::GET | Method::HEAD | Method::OPTIONS | Method::DELETE
            )
        {
            return Self::Free;
        }
        // Some servers end the path at one of these, and would serve another endpoint.
        let is_ambiguous =
            path.contains([';', '%']) && decoded(path).contains([';', '?', '#', '\0']);
        match api.metering(host, path).filter(|_| !is_ambiguous) {
            Some(call) if is_websocket && call.has_socket => Self::ResponsesSocket,
            Some(call) if !is_websocket && call.metering == Metering::Free => Self::Free,
            Some(call) if !is_websocket && method == Method::POST => Self::Countable(call),
            _ if bedrock::is_other_aws_service(host) => Self::Free,
            _ => Self::Uncountable,
        }
    }
}

/// Reads a usage object in any API's format. Its names decide which, because servers that translate
/// between APIs mix them. `None` if it has no count of tokens.
pub(super) fn usage(object: &Value) -> Option<Usage> {
    let total = count(object, &["total_tokens", "totalTokens", "totalTokenCount"]);
    let mut usage = openai::usage(object)
        .or_else(|| anthropic::usage(object))
        .or_else(|| gemini::usage(object))
        .or_else(|| bedrock::usage(object))
        .or_else(|| {
            total.map(|input| Usage {
                input,
                ..Usage::default()
            })
        })?;
    // Some servers include reasoning only in the total.
    usage.output += total.unwrap_or(0).saturating_sub(usage.tokens());
    usage.billed = billed(object);
    usage.is_partial |= has_unknown_count("", object);
    Some(usage)
}

/// What the provider says that it bills, in nanodollars. Another server's `cost` may not be in dollars.
fn billed(object: &Value) -> Option<u64> {
    if let Some(ticks) = count(object, &["cost_in_usd_ticks"]) {
        return Some(ticks.div_ceil(10));
    }
    // Only OpenRouter sends these members. With the user's own key, its cost is only its fee.
    object.get("is_byok").or(object.get("cost_details"))?;
    let upstream = match object.get("is_byok").and_then(Value::as_bool) {
        Some(true) => object
            .pointer("/cost_details/upstream_inference_cost")?
            .as_f64()?,
        _ => 0.0,
    };
    let dollars = object.get("cost")?.as_f64().filter(|it| *it >= 0.0)? + upstream;
    Some((dollars * 1e9).round() as u64)
}

/// The counts that are charged, that are a part of another count, or that cost nothing.
const KNOWN_COUNTS: &str = "
    accepted_prediction_tokens audio_tokens cache_creation_input_tokens cache_read_input_tokens
    cache_write_tokens cached_image_tokens cached_text_tokens cached_tokens code_execution_requests
    completion_tokens ephemeral_1h_input_tokens ephemeral_5m_input_tokens image_tokens input_tokens
    output_tokens prompt_cache_hit_tokens prompt_cache_miss_tokens prompt_tokens reasoning_tokens
    rejected_prediction_tokens text_tokens thinking_tokens total_tokens ttl_12h_tokens ttl_30m_tokens
    web_fetch_requests web_search_requests
    cachedContentTokenCount candidatesTokenCount count promptTokenCount thoughtsTokenCount tokenCount
    tokens toolUsePromptTokenCount totalTokenCount total_cached_tokens total_input_tokens
    total_output_tokens total_thought_tokens total_tool_use_tokens
    cacheReadInputTokenCount cacheReadInputTokens cacheWriteInputTokenCount cacheWriteInputTokens
    firstByteLatency inputTokenCount inputTokens invocationLatency outputTokenCount outputTokens totalTokens";

/// Whether a usage object counts something that may be billed, and that no format reads.
fn has_unknown_count(key: &str, value: &Value) -> bool {
    static KNOWN: LazyLock<HashSet<&str>> =
        LazyLock::new(|| KNOWN_COUNTS.split_whitespace().collect());
    match value {
        Value::Object(members) => members
            .iter()
            .any(|(key, value)| has_unknown_count(key, value)),
        Value::Array(items) => items.iter().any(|item| has_unknown_count(key, item)),
        Value::Number(number) => {
            number.as_f64() != Some(0.0)
                && !KNOWN.contains(key)
                && !key.ends_with("_time")
                && !key.contains("cost")
        }
        _ => false,
    }
}

/// Whether a provider finishes and bills a stream that is closed. The source is the list in OpenRouter's
/// guide to streaming. OpenRouter itself may route to any of them.
pub(super) fn bills_after_disconnect(host: &str) -> bool {
    const DOMAINS: [&str; 17] = [
        "ai21.com",
        "aliyuncs.com",
        "amazonaws.com",
        "api.aws",
        "featherless.ai",
        "googleapis.com",
        "groq.com",
        "huggingface.co",
        "minimax.io",
        "minimaxi.com",
        "mistral.ai",
        "modal.run",
        "nebius.com",
        "openrouter.ai",
        "perplexity.ai",
        "replicate.com",
        "sambanova.ai",
    ];
    DOMAINS
        .iter()
        .filter_map(|domain| host.strip_suffix(domain))
        .any(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// The service tier that a request asks for in a header.
pub(super) fn requested_tier(format: Format, headers: &HeaderMap) -> Option<String> {
    match format {
        Format::Bedrock => tier_in(headers, "x-amzn-bedrock-service-tier"),
        Format::Gemini => tier_in(headers, "x-vertex-ai-llm-shared-request-type")
            // The Gemini API ignores this header of Vertex AI, so it must not lower the price.
            .filter(|tier| tier == "priority"),
        Format::OpenAi | Format::Anthropic => None,
    }
}

/// The service tier that a response reports in a header.
pub(super) fn billed_tier(headers: &HeaderMap) -> Option<String> {
    tier_in(headers, "x-amzn-bedrock-service-tier")
        .or_else(|| tier_in(headers, "x-gemini-service-tier"))
}

/// A value that is not ASCII names no tier, so no provider bills it as one.
fn tier_in(headers: &HeaderMap, name: &str) -> Option<String> {
    Some(headers.get(name)?.to_str().ok()?.to_ascii_lowercase())
}

/// The largest count at these dotted paths, which are names for the same thing.
pub(super) fn count(object: &Value, paths: &[&str]) -> Option<u64> {
    let at = |path: &&str| {
        path.split('.')
            .try_fold(object, |value, key| value.get(key))?
            .as_u64()
    };
    paths.iter().filter_map(at).max()
}

fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn list<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    object
        .get(key)
        .and_then(Value::as_array)
        .map(Vec::as_slice)
        .unwrap_or_default()
}
