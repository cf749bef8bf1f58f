//! Checks that a model request can be counted, and estimates what it will use.

use chancery_budget::{BYTES_PER_TOKEN, Usage};
use chancery_connection::{
    Refusal, Target,
    operations::{
        Operation,
        models::{Format, Metered, Metering},
        multipart_text,
    },
};
use http::{HeaderMap, header};
use memchr::memmem;
use percent_encoding::percent_decode_str;

use super::{
    apis::{Requested, anthropic, bedrock, bills_after_disconnect, gemini, openai, requested_tier},
    object::{LazyObject, Member, Object},
};
use crate::{
    budgets::{Caching, Estimate},
    hygiene::has_only,
    refusals::NOT_METERED,
};

/// Inline files have far fewer tokens for their size than text, so it is divided by this.
const FILE_DIVISOR: usize = 100;
/// The rule `Requested` reserves this for a request that sets no maximum output.
const REQUESTED_OUTPUT: u64 = 4_096;
/// The name under which an image tool is priced if the request names no model for it.
const IMAGE_TOOL: &str = "image_generation";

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
        body: &LazyObject<'_>,
    ) -> Result<Self, Refusal> {
        let content_type = readable_content_type(headers)?;
        if operation.format == Format::Gemini {
            gemini::check_response_format(target.query(), headers)?;
        }
        if content_type.to_ascii_lowercase().starts_with("multipart/") {
            if !is_media(operation) {
                return Err(uncountable(
                    "this endpoint takes JSON: send `Content-Type: application/json`",
                ));
            }
            let model = multipart_text(content_type, body.text, "model")
                .map_err(|why| uncountable(&why))?;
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
        let body = body.get()?;
        let mut estimate = Self::of_object(operation, body)?;
        if let Some(tier) = requested_tier(operation.format, headers) {
            estimate.usage.service_tier = tier;
        }
        let is_stream = match operation.format {
            Format::OpenAi | Format::Anthropic => matches!(body.flag("stream"), Ok(Some(true))),
            // Google and AWS bill a stream that is closed.
            Format::Gemini | Format::Bedrock => false,
        };
        estimate.can_be_cut = is_stream && estimate.can_stream_at(host);
        Ok(estimate)
    }

    /// Whether a stream of this call could be cut.
    pub(crate) fn can_stream_at(&self, host: &str) -> bool {
        matches!(
            self.metering,
            Some(Metering::Generation | Metering::Completion)
        ) && !bills_after_disconnect(host)
    }

    /// The estimate of a request whose body has not been read. It is only for the record.
    pub(crate) fn of_unread(operation: Metered<'_>) -> Self {
        Self::new(operation, Requested::default(), 0)
    }

    /// Adds what the host and the request's operations show.
    pub(crate) fn add_context(
        &mut self,
        host: &str,
        operations: &[Operation],
        provider_operations: &[Operation],
    ) {
        let mut models = operations
            .iter()
            .filter_map(|it| it.arguments.get("model")?.as_str());
        if self.usage.model.is_empty() {
            models
                .clone()
                .next()
                .unwrap_or_default()
                .clone_into(&mut self.usage.model);
        }
        self.image_model = models
            .find(|it| it.contains("image") && *it != self.usage.model)
            .map(str::to_owned);
        let has = |name: &str| provider_operations.iter().any(|it| it.name == name);
        self.has_tools |= operations.len() > 1 || !provider_operations.is_empty();
        // The search models of chat completions search once in every call.
        self.always_searches = self.metering == Some(Metering::Search)
            || self.metering == Some(Metering::Completion)
                && (has("provider.search") || self.usage.model.contains("-search-"));
        self.may_run_code = has("provider.code");
        self.is_routed = openai::states_cost(host);
    }

    /// The estimate of a response that the server starts by itself, after this one.
    pub(crate) fn continued(&self) -> Self {
        Self {
            is_bounded: false,
            has_hidden_input: true,
            ..self.clone()
        }
    }

    /// The name under which the image tool's tokens are priced.
    pub(super) fn image_tool(&self) -> &str {
        self.image_model.as_deref().unwrap_or(IMAGE_TOOL)
    }

    fn of_object(operation: Metered<'_>, body: &Object<'_>) -> Result<Self, Refusal> {
        // In an image request, `background` describes the picture.
        if !is_media(operation) && body.flag("background")? == Some(true) {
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
        estimate.has_hidden_input =
            file_bytes > 0 || body.members.iter().any(refers_to_stored_input);
        estimate.has_tools = body.members.iter().any(|it| it.has_provider_tool);
        let has = |text: &str| memmem::find(body.text, text.as_bytes()).is_some();
        estimate.caching = match operation.format {
            Format::Gemini => Caching::None,
            Format::OpenAi if has("\"12h\"") => Caching::Hours,
            _ if !has("\"cache_control\"")
                && (operation.format != Format::Bedrock || !has("\"cachePoint\"")) =>
            {
                Caching::None
            }
            _ if has("\"1h\"") => Caching::Hours,
            _ => Caching::Minutes,
        };
        Ok(estimate)
    }

    fn new(operation: Metered<'_>, requested: Requested, input_bytes: usize) -> Self {
        let each = match operation.metering {
            Metering::Embedding | Metering::Search => 0,
            _ => requested.max_output.unwrap_or(REQUESTED_OUTPUT),
        };
        let is_search = operation.metering == Metering::Search;
        // Some servers take a maximum of 0 for no limit.
        let may_ignore_zero =
            operation.metering == Metering::Completion || operation.format == Format::Gemini;
        Self {
            usage: Usage {
                model: match operation.model {
                    "" => requested.model,
                    in_path => percent_decode_str(in_path).decode_utf8_lossy().into_owned(),
                },
                service_tier: requested.service_tier,
                input: match is_search {
                    true => 0,
                    false => (input_bytes as u64).div_ceil(BYTES_PER_TOKEN).max(1),
                },
                web_searches: is_search.into(),
                output: each.saturating_mul(requested.choices.unwrap_or(1).max(1)),
                ..Usage::default()
            },
            is_bounded: requested.max_output.is_some() && each > 0,
            has_hidden_input: true,
            metering: Some(operation.metering),
            max_output: [
                requested
                    .max_output
                    .filter(|it| *it > 0 || !may_ignore_zero),
                None,
            ],
            choices: requested.choices.unwrap_or(1),
            ..Self::default()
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

const fn is_media(operation: Metered<'_>) -> bool {
    matches!(operation.metering, Metering::Image | Metering::Media)
}

/// Whether a member may bring in more input than its own text.
fn refers_to_stored_input(member: &Member<'_>) -> bool {
    match &*member.key {
        "previous_response_id" | "previous_interaction_id" | "conversation" | "container" => {
            member.value != b"null"
        }
        // An item that has only an id stands for a stored one.
        "input" if memmem::find(member.value, b"\"id\"").is_some() => true,
        "prompt" => !member.value.starts_with(b"\""),
        // The keys in a tool's schema are the program's own.
        "tools" => false,
        _ => member.has_reference,
    }
}
