//! Checks that a model request can be counted, and estimates what it will use.

use chancery_budget::Usage;
use chancery_connection::{
    Refusal, Target,
    operations::{
        models::{Format, Metered, Metering},
        multipart_text,
    },
};
use http::{HeaderMap, header};
use percent_encoding::percent_decode_str;

use super::{
    apis::{Requested, anthropic, bedrock, gemini, openai, requested_tier},
    object::{Member, Object},
    stream_usage,
};
use crate::{hygiene::has_only, refusals::NOT_METERED};

/// English text has about four bytes in a token, and code about three.
const BYTES_PER_TOKEN: u64 = 3;
/// Inline files have far fewer tokens for their size than text, so it is divided by this.
const FILE_DIVISOR: usize = 100;
/// Reserved for the output of a request that sets no maximum.
const DEFAULT_OUTPUT: u64 = 4_096;

#[derive(Clone, Debug, Default)]
pub(crate) struct Estimate {
    /// What the call reserves.
    pub(crate) usage: Usage,
    /// Whether the request limits its output, and contains all of its input as text.
    pub(crate) is_bounded: bool,
    /// A body to send instead of the agent's, which asks for usage.
    pub(crate) replacement: Option<Vec<u8>>,
}

/// The refusal of a request that a budget could not count.
pub(crate) fn uncountable(why: &str) -> Refusal {
    NOT_METERED.because(format!("under a token or money budget, {why}"))
}

impl Estimate {
    pub(crate) fn of_request(
        operation: Metered<'_>,
        host: &str,
        target: Target<'_>,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<Self, Refusal> {
        let content_type = readable_content_type(headers)?;
        if operation.format == Format::Gemini {
            gemini::check_response_format(target.query(), headers)?;
        }
        if content_type.to_ascii_lowercase().starts_with("multipart/") {
            if operation.metering != Metering::Media {
                return Err(uncountable(
                    "this endpoint takes JSON: send `Content-Type: application/json`",
                ));
            }
            let model =
                multipart_text(content_type, body, "model").map_err(|why| uncountable(&why))?;
            // The size of a file says little about its tokens.
            return Ok(Self::new(
                operation,
                Requested {
                    model,
                    ..Requested::default()
                },
                0,
            ));
        }
        let body = Object::parse(if body.is_empty() { b"{}" } else { body })?;
        let mut estimate = Self::of_object(operation, &body)?;
        if let Some(tier) = requested_tier(operation.format, headers) {
            estimate.usage.service_tier = tier;
        }
        if stream_usage::is_opt_in(operation, host) {
            estimate.replacement = stream_usage::request(&body)?;
        }
        Ok(estimate)
    }

    pub(crate) fn of_object(operation: Metered<'_>, body: &Object<'_>) -> Result<Self, Refusal> {
        // In an image request, `background` describes the picture.
        if operation.metering != Metering::Media && body.flag("background")? == Some(true) {
            return Err(uncountable(
                "a background response cannot be counted: make an ordinary call",
            ));
        }
        let requested = match operation.format {
            Format::OpenAi => openai::requested(operation.metering, body)?,
            Format::Anthropic => anthropic::requested(body)?,
            Format::Gemini => gemini::requested(body)?,
            Format::Bedrock => bedrock::requested(operation.model, body)?,
        };
        let file_bytes: usize = body.members.iter().map(|it| it.file_bytes).sum();
        let input_bytes = body.text.len() - file_bytes + file_bytes / FILE_DIVISOR;
        let mut estimate = Self::new(operation, requested, input_bytes);
        estimate.is_bounded &= file_bytes == 0 && body.members.iter().all(adds_no_hidden_cost);
        Ok(estimate)
    }

    fn new(operation: Metered<'_>, requested: Requested, input_bytes: usize) -> Self {
        let each = match operation.metering {
            Metering::Embedding => 0,
            _ => requested.max_output.unwrap_or(DEFAULT_OUTPUT),
        };
        Self {
            usage: Usage {
                model: match operation.model {
                    "" => requested.model,
                    in_path => percent_decode_str(in_path).decode_utf8_lossy().into_owned(),
                },
                service_tier: requested.service_tier,
                input: (input_bytes as u64).div_ceil(BYTES_PER_TOKEN).max(1),
                output: each.saturating_mul(requested.choices.unwrap_or(1).max(1)),
                ..Usage::default()
            },
            // Some servers take a maximum of 0 for no limit.
            is_bounded: requested.max_output.is_some() && each > 0,
            replacement: None,
        }
    }
}

/// Refuses a body that the server would decode into other text than the gateway reads.
fn readable_content_type(headers: &HeaderMap) -> Result<&str, Refusal> {
    if !has_only(headers, &header::CONTENT_ENCODING, "identity") {
        return Err(uncountable(
            "a model request cannot be compressed: turn off request compression",
        ));
    }
    let is_utf8 = |value: &&str| {
        let value = value.to_ascii_lowercase();
        let mut charsets = value.split(';').filter(|part| part.contains("charset"));
        charsets.all(|part| {
            matches!(
                &*part.replace([' ', '"'], ""),
                "charset=utf-8" | "charset=utf8"
            )
        })
    };
    let mut values = headers.get_all(header::CONTENT_TYPE).iter();
    let Some(first) = values.next() else {
        return Ok("");
    };
    match first.to_str().ok().filter(is_utf8) {
        Some(value) if values.all(|other| other == first) => Ok(value),
        _ => Err(uncountable(
            "a model request must have one content type, and be in UTF-8",
        )),
    }
}

/// Whether a member is known to bring in no files, stored conversations or server-side tools.
fn adds_no_hidden_cost(member: &Member<'_>) -> bool {
    match &*member.key {
        "messages" | "input" | "contents" | "system" | "instructions" | "systemInstruction" => {
            member.is_text
        }
        // Each prompt in a list gets an output of its own.
        "prompt" => member.value.starts_with(b"\""),
        "model"
        | "type"
        | "stream"
        | "stream_options"
        | "service_tier"
        | "user"
        | "metadata"
        | "store"
        | "max_tokens"
        | "max_completion_tokens"
        | "max_output_tokens"
        | "n"
        | "temperature"
        | "top_p"
        | "top_k"
        | "seed"
        | "stop"
        | "stop_sequences"
        | "frequency_penalty"
        | "presence_penalty"
        | "response_format"
        | "reasoning_effort"
        | "thinking"
        | "anthropic_version"
        | "generationConfig"
        | "inferenceConfig" => true,
        _ => member.value == b"null",
    }
}
