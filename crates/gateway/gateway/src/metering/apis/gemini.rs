//! The Gemini API, also on Vertex AI. Requests may spell each name in camel case or snake case.

use std::collections::BTreeSet;

use chancery_budget::Usage;
use chancery_connection::Refusal;
use http::HeaderMap;
use serde_json::Value;

use super::{Requested, count, list, text};
use crate::{
    hygiene::parameter_name,
    metering::{object::Object, uncountable},
};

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
    let share = |lists: &[&str], modality: &str| {
        lists
            .iter()
            .flat_map(|name| list(object, name))
            .filter(|it| text(it, "modality").eq_ignore_ascii_case(modality))
            .filter_map(|it| count(it, &["tokenCount", "tokens"]))
            .fold(0, u64::saturating_add)
    };
    let inputs = [
        "promptTokensDetails",
        "toolUsePromptTokensDetails",
        "input_tokens_by_modality",
        "tool_use_tokens_by_modality",
    ];
    let caches = ["cacheTokensDetails", "cached_tokens_by_modality"];
    let outputs = ["candidatesTokensDetails", "output_tokens_by_modality"];
    let uncached = |modality| share(&inputs, modality).saturating_sub(share(&caches, modality));
    let searches = list(object, "grounding_tool_count")
        .iter()
        .find(|it| text(it, "type") == "google_search");
    let cached = read(&["cachedContentTokenCount", "total_cached_tokens"]);
    let tools = read(&["toolUsePromptTokenCount", "total_tool_use_tokens"]);
    let thoughts = read(&["thoughtsTokenCount", "total_thought_tokens"]);
    let vertex_tier = match text(object, "trafficType") {
        "ON_DEMAND" => Some("standard"),
        other => other.strip_prefix("ON_DEMAND_"),
    };
    Some(Usage {
        service_tier: tier(vertex_tier.unwrap_or(text(object, "serviceTier"))),
        input: prompt.saturating_sub(cached).saturating_add(tools),
        cached,
        output: read(&["candidatesTokenCount", "total_output_tokens"]).saturating_add(thoughts),
        input_audio: uncached("audio"),
        input_image: uncached("image").saturating_add(uncached("document")),
        input_video: uncached("video"),
        cached_audio: share(&caches, "audio"),
        cached_image: ["image", "document", "video"]
            .map(|it| share(&caches, it))
            .into_iter()
            .fold(0, u64::saturating_add),
        output_video: share(&outputs, "video"),
        is_partial: list(object, "grounding_tool_count")
            .iter()
            .any(|it| text(it, "type") != "google_search" && count(it, &["count"]) > Some(0)),
        output_audio: share(&outputs, "audio"),
        output_image: share(&outputs, "image").saturating_add(share(&outputs, "document")),
        web_searches: searches.and_then(|it| count(it, &["count"])).unwrap_or(0),
        ..Usage::default()
    })
}

/// The billed searches in a candidate's `webSearchQueries`. Before Gemini 3, a prompt is billed once.
pub(in crate::metering) fn web_searches(queries: &[u8], model: &str) -> u64 {
    let count = match serde_json::from_slice::<BTreeSet<String>>(queries) {
        Ok(queries) => queries.iter().filter(|query| !query.is_empty()).count(),
        // The scanner cuts a long list short. Each query that it has kept has two quotes.
        Err(_) => memchr::memchr_iter(b'"', queries).count().div_ceil(2),
    };
    match model.contains("gemini-2.") {
        true => u64::from(count > 0),
        false => count as u64,
    }
}

fn tier(name: &str) -> String {
    name.trim_start_matches("SERVICE_TIER_")
        .to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_searches_that_was_cut_short_is_still_billed() {
        let cut = br#"["first", "second", "thi"#;
        assert_eq!(web_searches(cut, "gemini-3-pro"), 3);
        assert_eq!(web_searches(cut, "gemini-2.5-pro"), 1);
        assert_eq!(web_searches(b"", "gemini-3-pro"), 0);
    }
}
