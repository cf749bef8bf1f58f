//! The Gemini API, also on Vertex AI. Requests may spell each name in camel case or snake case.

use chancery_budget::Usage;
use chancery_connection::Refusal;
use http::HeaderMap;
use serde_json::Value;

use super::{Api, Endpoint, Kind, Requested, count, list, text};
use crate::{
    hygiene::parameter_name,
    metering::{object::Object, uncountable},
};

pub(super) fn endpoint<'a>(path: &[&'a str]) -> Option<Endpoint<'a>> {
    let last = match path {
        [.., "v1" | "v1beta", "interactions"] => {
            return Some(Endpoint::countable(Api::Gemini, Kind::Generation, ""));
        }
        [.., "models" | "tunedModels" | "endpoints", last] => *last,
        _ => return None,
    };
    let (model, method) = last.rsplit_once(':').or_else(|| last.rsplit_once("%3A"))?;
    let kind = match method {
        "generateContent" | "streamGenerateContent" => Kind::Generation,
        "embedContent" | "batchEmbedContents" => Kind::Embedding,
        "countTokens" | "computeTokens" => return Some(Endpoint::Free),
        _ => return None,
    };
    Some(Endpoint::countable(Api::Gemini, kind, model))
}

/// Refuses Google's system parameters that would remove the usage from the response, or encode it.
pub(in crate::metering) fn check_response_format(
    query: Option<&str>,
    headers: &HeaderMap,
) -> Result<(), Refusal> {
    let mut parameters = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    let hides_usage = parameters.any(|(name, value)| match parameter_name(&name).as_str() {
        "alt" => !matches!(value.split(';').next(), Some("json" | "sse")),
        name => matches!(name, "fields" | "ct" | "httpheaders"),
    });
    let hiding_headers = ["x-goog-fieldmask", "x-goog-encode-response-if-executable"];
    match hides_usage
        || hiding_headers
            .iter()
            .any(|name| headers.contains_key(*name))
    {
        true => Err(uncountable(
            "the response must be complete JSON: remove the field mask or the response format",
        )),
        false => Ok(()),
    }
}

pub(in crate::metering) fn requested(body: &Object<'_>) -> Result<Requested, Refusal> {
    let mut requested = Requested {
        model: body.string("model")?,
        service_tier: tier(
            &body
                .string("serviceTier")?
                .max(body.string("service_tier")?),
        ),
        ..Requested::default()
    };
    for key in ["generationConfig", "generation_config"] {
        let config = Object::parse(body.raw(key)?.unwrap_or(b"{}"))?;
        requested.max_output = requested
            .max_output
            .max(config.largest(&["maxOutputTokens", "max_output_tokens"])?);
        requested.choices = requested
            .choices
            .max(config.largest(&["candidateCount", "candidate_count"])?);
    }
    Ok(requested)
}

/// Reads `usageMetadata`, or an interaction's `usage`. The prompt includes the cache, but not the
/// results of built-in tools. The candidates exclude thinking.
pub(super) fn usage(object: &Value) -> Option<Usage> {
    let prompt = count(object, &["promptTokenCount", "total_input_tokens"])?;
    let read = |paths: &[&str]| count(object, paths).unwrap_or(0);
    let share = |details: &str, modality: &str| {
        let entry = list(object, details)
            .iter()
            .find(|it| text(it, "modality") == modality);
        entry.and_then(|it| count(it, &["tokenCount"])).unwrap_or(0)
    };
    let cached = read(&["cachedContentTokenCount", "total_cached_tokens"]);
    let tools = read(&["toolUsePromptTokenCount", "total_tool_use_tokens"]);
    let thoughts = read(&["thoughtsTokenCount", "total_thought_tokens"]);
    let vertex_tier = text(object, "trafficType").strip_prefix("ON_DEMAND_");
    Some(Usage {
        service_tier: tier(vertex_tier.unwrap_or(text(object, "serviceTier"))),
        input: prompt.saturating_sub(cached).saturating_add(tools),
        cached,
        output: read(&["candidatesTokenCount", "total_output_tokens"]).saturating_add(thoughts),
        input_audio: share("promptTokensDetails", "AUDIO")
            .saturating_sub(share("cacheTokensDetails", "AUDIO")),
        output_audio: share("candidatesTokensDetails", "AUDIO"),
        output_image: share("candidatesTokensDetails", "IMAGE"),
        ..Usage::default()
    })
}

fn tier(name: &str) -> String {
    name.trim_start_matches("SERVICE_TIER_")
        .to_ascii_lowercase()
}
