//! OpenAI's API, which Azure OpenAI and many other servers also implement.

use chancery_budget::Usage;
use chancery_connection::{Refusal, operations::models::Metering};
use serde_json::Value;

use super::{Requested, count};
use crate::metering::object::Object;

/// Whether a server's streams have usage without `stream_options`, so that its clients expect it.
pub(in crate::metering) fn always_streams_usage(host: &str) -> bool {
    host == "openrouter.ai" || host.ends_with(".mistral.ai")
}

/// Whether a server chooses among models, and states the cost of each call.
pub(in crate::metering) fn states_cost(host: &str) -> bool {
    host == "openrouter.ai" || host.ends_with(".openrouter.ai")
}

pub(in crate::metering) fn requested(
    metering: Metering,
    body: &Object<'_>,
) -> Result<Requested, Refusal> {
    let max_output = match metering {
        Metering::Completion => body.largest(&["max_tokens", "max_completion_tokens"])?,
        // A WebSocket's warm-up request.
        Metering::Generation if body.flag("generate")? == Some(false) => Some(0),
        Metering::Generation => body.largest(&["max_output_tokens"])?,
        _ => None,
    };
    Ok(Requested {
        model: body.string("model")?,
        service_tier: body.string("service_tier")?,
        max_output,
        choices: body.largest(&["n", "best_of"])?,
    })
}

/// The input count includes the cached tokens, even if Anthropic's names for those are added.
pub(super) fn usage(object: &Value) -> Option<Usage> {
    let markers = [
        "prompt_tokens",
        "input_tokens_details",
        "input_token_details",
    ];
    markers.iter().find_map(|key| object.get(key))?;
    let prompt = count(object, &["prompt_tokens", "input_tokens"])?;
    let read = |paths: &[&str]| count(object, paths).unwrap_or(0);
    let cached = read(&[
        "prompt_tokens_details.cached_tokens",
        "input_tokens_details.cached_tokens",
        "cache_read_input_tokens",
        "prompt_cache_hit_tokens",
        "cached_tokens",
    ]);
    let cache_write = read(&[
        "prompt_tokens_details.cache_write_tokens",
        "input_tokens_details.cache_write_tokens",
        "cache_creation_input_tokens",
    ]);
    // A count that is less than the cached tokens cannot include them.
    let input = prompt
        .checked_sub(cached.saturating_add(cache_write))
        .unwrap_or(prompt);
    let input_audio = read(&[
        "prompt_tokens_details.audio_tokens",
        "input_token_details.audio_tokens",
    ])
    .min(input);
    let cached_image = read(&["cached_tokens_details.cached_image_tokens"]);
    let images = read(&[
        "prompt_tokens_details.image_tokens",
        "input_tokens_details.image_tokens",
    ]);
    Some(Usage {
        input,
        cached,
        cached_image,
        cache_write,
        cache_write_1h: read(&[
            "input_tokens_details.cache_write_tokens_details.ttl_12h_tokens",
            "prompt_tokens_details.cache_write_tokens_details.ttl_12h_tokens",
        ])
        .min(cache_write),
        input_image: images.saturating_sub(cached_image).min(input - input_audio),
        output: read(&["completion_tokens", "output_tokens"]),
        input_audio,
        output_audio: read(&["completion_tokens_details.audio_tokens"]),
        output_image: read(&[
            "completion_tokens_details.image_tokens",
            "output_tokens_details.image_tokens",
        ]),
        web_searches: read(&["server_tool_use.web_search_requests"]),
        ..Usage::default()
    })
}

/// The usage of an image model. Without a breakdown, all of its output is the image.
pub(in crate::metering) fn as_image(mut usage: Usage, object: &Value) -> Usage {
    if count(object, &["output_tokens_details.image_tokens"]).is_none() {
        usage.output_image = usage.output;
    }
    usage
}
