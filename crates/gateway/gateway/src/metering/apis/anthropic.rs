//! Anthropic's Messages API, also on Vertex AI.

use chancery_budget::Usage;
use chancery_connection::Refusal;
use serde_json::Value;

use super::{Requested, count, list, text};
use crate::metering::object::Object;

/// Fast mode has its own prices, so it is treated as a service tier.
const FAST: &str = "fast";

pub(in crate::metering) fn requested(body: &Object<'_>) -> Result<Requested, Refusal> {
    Ok(Requested {
        model: body.string("model")?,
        service_tier: Some(body.string("speed")?)
            .filter(|speed| speed == FAST)
            .unwrap_or_default(),
        max_output: body.largest(&["max_tokens"])?,
        choices: None,
    })
}

/// The input count excludes the cache. The top-level counts omit some iterations, such as
/// compaction, which are billed too.
pub(super) fn usage(object: &Value) -> Option<Usage> {
    count(object, &["input_tokens", "output_tokens"])?;
    let iterations = list(object, "iterations");
    let sum = |path: &str| {
        let counts = iterations.iter().filter_map(|it| count(it, &[path]));
        counts.fold(0, u64::saturating_add)
    };
    let read = |path: &str| sum(path).max(count(object, &[path]).unwrap_or(0));
    let mut usage = tokens(read);
    // The iterations are priced separately only if they account for every token.
    if usage == tokens(sum) {
        let each = iterations.iter().map(|it| Usage {
            model: text(it, "model").to_owned(),
            ..tokens(|path| count(it, &[path]).unwrap_or(0))
        });
        usage.iterations = each.collect();
    }
    let tier = match text(object, "speed") {
        FAST => FAST,
        _ => text(object, "service_tier"),
    };
    Some(Usage {
        service_tier: tier.to_owned(),
        web_searches: read("server_tool_use.web_search_requests"),
        // Anthropic's price list adds a tenth for inference in the United States only.
        surcharge_percent: if text(object, "inference_geo") == "us" {
            10
        } else {
            0
        },
        ..usage
    })
}

fn tokens(read: impl Fn(&str) -> u64) -> Usage {
    Usage {
        input: read("input_tokens"),
        cached: read("cache_read_input_tokens"),
        cache_write: read("cache_creation_input_tokens"),
        cache_write_1h: read("cache_creation.ephemeral_1h_input_tokens"),
        output: read("output_tokens"),
        ..Usage::default()
    }
}
