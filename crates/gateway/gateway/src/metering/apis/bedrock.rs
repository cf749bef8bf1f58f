//! Amazon Bedrock's Converse and InvokeModel, and the binary framing of their streams.

use std::borrow::Cow;

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_budget::Usage;
use chancery_connection::Refusal;
use http::HeaderMap;
use memchr::memmem;
use serde::Deserialize;
use serde_json::Value;

use super::{Requested, count, list, text};
use crate::metering::object::Object;

/// An event begins with its total length, the length of its headers, and a checksum.
const PRELUDE_BYTES: usize = 12;
const CHECKSUM_BYTES: usize = 4;
/// Larger events are skipped. Those with usage are far smaller.
const MAX_EVENT_BYTES: usize = 256 << 10;

/// Whether the host is an AWS service that is not billed in tokens, such as S3. One connection can
/// cover both it and Bedrock.
pub(super) fn is_other_aws_service(host: &str) -> bool {
    // Customers run their own servers behind the last three.
    let may_serve_models = ["bedrock", "anthropic", ".execute-api.", ".elb.", ".compute"];
    chancery_connection::provider::is_aws_host(host)
        && !may_serve_models.iter().any(|part| host.contains(part))
}

/// InvokeModel passes its body to the model, and each family has its own name for the maximum.
pub(in crate::metering) fn requested(model: &str, body: &Object<'_>) -> Result<Requested, Refusal> {
    let max_output = body.largest(&[
        "inferenceConfig.maxTokens",
        "inferenceConfig.max_new_tokens",
        "textGenerationConfig.maxTokenCount",
        "max_tokens",
        "max_completion_tokens",
        "max_tokens_to_sample",
        "max_gen_len",
    ])?;
    Ok(Requested {
        model: String::new(),
        service_tier: body.string("serviceTier.type")?,
        max_output: max_output.or(model.contains("embed").then_some(0)),
        choices: body.largest(&["n", "num_generations"])?,
    })
}

/// Reads Converse's `usage`, or a stream's invocation metrics. The input count excludes the cache.
pub(super) fn usage(object: &Value) -> Option<Usage> {
    let read = |paths: &[&str]| count(object, paths).unwrap_or(0);
    let hourly = list(object, "cacheDetails")
        .iter()
        .find(|it| text(it, "ttl") == "1h");
    Some(Usage {
        input: count(object, &["inputTokens", "inputTokenCount"])?,
        cached: read(&["cacheReadInputTokens", "cacheReadInputTokenCount"]),
        cache_write: read(&["cacheWriteInputTokens", "cacheWriteInputTokenCount"]),
        cache_write_1h: hourly
            .and_then(|it| count(it, &["inputTokens"]))
            .unwrap_or(0),
        output: read(&["outputTokens", "outputTokenCount"]),
        ..Usage::default()
    })
}

/// The usage in the headers of InvokeModel's response.
pub(in crate::metering) fn usage_in_headers(headers: &HeaderMap) -> Option<Usage> {
    let read = |name: &str| headers.get(name)?.to_str().ok()?.parse::<u64>().ok();
    Some(Usage {
        input: read("x-amzn-bedrock-input-token-count")?,
        cached: read("x-amzn-bedrock-cache-read-input-token-count").unwrap_or(0),
        cache_write: read("x-amzn-bedrock-cache-write-input-token-count").unwrap_or(0),
        output: read("x-amzn-bedrock-output-token-count").unwrap_or(0),
        ..Usage::default()
    })
}

/// Splits `application/vnd.amazon.eventstream` into events. The client verifies the checksums.
#[derive(Default)]
pub(in crate::metering) struct EventStream {
    event: Vec<u8>,
    /// The bytes of an oversized event that are still to come.
    skipping: usize,
}

impl EventStream {
    /// Calls `on_event` with the JSON of each event that `data` completes.
    pub(in crate::metering) fn read(&mut self, mut data: &[u8], mut on_event: impl FnMut(&[u8])) {
        while !data.is_empty() {
            let skipped = self.skipping.min(data.len());
            self.skipping -= skipped;
            data = data.split_at(skipped).1;
            let (part, rest) = data.split_at(data.len().min(self.missing()));
            self.event.extend_from_slice(part);
            data = rest;
            match self.missing() {
                0 => on_event(&payload(&self.event).unwrap_or_default()),
                1..=MAX_EVENT_BYTES => continue,
                missing => self.skipping = missing,
            }
            self.event.clear();
        }
    }

    /// How many bytes the prelude lacks, and after that, the event.
    fn missing(&self) -> usize {
        let total = length_at(&self.event, 0).filter(|_| self.event.len() >= PRELUDE_BYTES);
        total
            .unwrap_or(PRELUDE_BYTES)
            .saturating_sub(self.event.len())
    }
}

fn length_at(event: &[u8], offset: usize) -> Option<usize> {
    u32::from_be_bytes(*event.get(offset..)?.first_chunk()?)
        .try_into()
        .ok()
}

fn payload(event: &[u8]) -> Option<Cow<'_, [u8]>> {
    /// InvokeModel wraps each of the model's own events in base64.
    #[derive(Deserialize)]
    struct Chunk {
        bytes: Option<String>,
    }
    let content = event.get(PRELUDE_BYTES..event.len().checked_sub(CHECKSUM_BYTES)?)?;
    let (headers, payload) = content.split_at_checked(length_at(event, 4)?)?;
    let has = |text: &str| memmem::find(headers, text.as_bytes()).is_some();
    if has(":exception-type") {
        return (!has("Timeout")).then_some(Cow::Borrowed(br#"{"type":"error"}"#.as_slice()));
    }
    // This event has no output, so an exception that follows it is still free.
    if has("messageStart") {
        return None;
    }
    match serde_json::from_slice::<Chunk>(payload).ok()?.bytes {
        Some(encoded) => STANDARD.decode(encoded).ok().map(Cow::Owned),
        None => Some(Cow::Borrowed(payload)),
    }
}
