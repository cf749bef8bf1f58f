//! Collects what one response says about its usage, and decides what the call costs.

use chancery_budget::Usage;
use chancery_connection::operations::models::Metering;
use http::{HeaderMap, StatusCode};
use serde_json::{Map, Value};

use super::{
    Estimate,
    apis::{self, bedrock, openai},
    scanner::{Document, Field},
    tools::Tools,
};

const MAX_USAGE_MEMBERS: usize = 64;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    Exactly(Usage),
    /// The usage is incomplete.
    AtLeast(Usage),
    /// The provider reported an error, and no usage.
    Nothing,
}

#[derive(Default)]
pub(crate) struct Report {
    /// The latest value of each member of the usage. The counts in a stream are cumulative.
    members: Map<String, Value>,
    progress: Progress,
    /// Bedrock's counts, for the models that report none themselves.
    invocation: Option<Usage>,
    model: Option<String>,
    service_tier: Option<String>,
    /// The tier in the headers, which overrides that in the body.
    billed_tier: Option<String>,
    pub(super) tools: Tools,
    /// The bytes of answer and of reasoning that have not been taken yet.
    new_output: (u64, u64),
    /// Whether the latest document had the final usage, and no output.
    is_over: bool,
    /// Whether a usage had more members than are kept.
    is_truncated: bool,
    /// The events that carry output. Nearly every one has at least one token.
    output_events: u64,
    status: StatusCode,
    has_error_event: bool,
    is_complete: bool,
}

/// How much of the call the latest usage covers.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Progress {
    /// At most the input.
    #[default]
    Started,
    /// Everything so far, which is everything once the response is complete.
    Running,
    Final,
}

impl Report {
    pub(super) fn read_head(&mut self, status: StatusCode, headers: &HeaderMap) {
        self.status = status;
        self.invocation = bedrock::usage_in_headers(headers);
        self.billed_tier = apis::billed_tier(headers);
    }

    pub(crate) fn read(&mut self, document: &Document) {
        let kind = document.kind();
        if matches!(kind, b"error" | b"response.failed")
            || document.raw(Field::Error).starts_with(b"{")
        {
            self.has_error_event = true;
        } else if kind.is_empty() || kind.ends_with(b"delta") || kind.ends_with(b"item.added") {
            self.output_events += 1;
            self.add_output(document);
        } else if kind == b"message" {
            self.add_output(document);
        }
        let object = |field| {
            let text = Some(document.raw(field)).filter(|it| it.starts_with(b"{"))?;
            serde_json::from_slice::<Map<String, Value>>(text).ok()
        };
        if let Some(metrics) = object(Field::InvocationMetrics) {
            self.invocation = apis::usage(&Value::Object(metrics));
        }
        self.tools.read(document);
        let Some(usage) = object(Field::Usage).or_else(|| object(Field::UsageMetadata)) else {
            return;
        };
        let has_tokens = usage.values().any(|count| count.as_u64() > Some(0));
        self.progress = match kind {
            b"message_start"
            | b"response.created"
            | b"response.in_progress"
            | b"interaction.created" => Progress::Started,
            b"step.stop" | b"interaction.status_update" => Progress::Running,
            _ if has_tokens && document.raw(Field::UsageMetadata).is_empty() => Progress::Final,
            _ => Progress::Running,
        };
        self.is_over = self.progress == Progress::Final
            && (document.counts.answer_bytes == 0 || kind.starts_with(b"response."));
        for (key, value) in usage {
            // Later events give null or 0 for the counts that they do not repeat.
            let is_known = self.members.contains_key(&key);
            let is_placeholder = value.is_null() || is_known && value.as_u64() == Some(0);
            let fits = is_known || self.members.len() < MAX_USAGE_MEMBERS;
            self.is_truncated |= !fits;
            if !is_placeholder && fits {
                self.members.insert(key, value);
            }
        }
        let converse_tier = || {
            Some(
                object(Field::ServiceTier)?
                    .get("type")?
                    .as_str()?
                    .to_owned(),
            )
        };
        let tier = document.string(Field::ServiceTier).or_else(converse_tier);
        self.service_tier = tier.or(self.service_tier.take());
        self.model = document.string(Field::Model).or(self.model.take());
    }

    fn add_output(&mut self, document: &Document) {
        let (answer, reasoning) = (
            document.counts.answer_bytes,
            document.counts.reasoning_bytes,
        );
        let kind = document.kind();
        self.new_output.1 += reasoning;
        match answer {
            0 => return,
            _ if kind.starts_with(b"response.reasoning") => self.new_output.1 += answer,
            // Every event with text has at least one token.
            _ => self.new_output.0 += answer.max(chancery_budget::BYTES_PER_TOKEN),
        }
        self.is_over = false;
    }

    /// The bytes of answer and of reasoning since the last call.
    pub(super) fn take_output(&mut self) -> (u64, u64) {
        std::mem::take(&mut self.new_output)
    }

    /// Whether the model has finished, although the response may not have ended.
    pub(super) const fn is_over(&self) -> bool {
        self.is_over || self.is_complete
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Whether the provider reported an error under status 200.
    pub(super) fn has_failed(&self) -> bool {
        self.has_error_event && self.status == StatusCode::OK
    }

    /// The usage so far, once that includes the input.
    pub(super) fn so_far(&self) -> Option<Usage> {
        let members = Some(&self.members).filter(|it| !it.is_empty())?;
        apis::usage(&Value::Object(members.clone())).filter(|usage| usage.context() > 0)
    }

    /// Notes that the response has ended without being cut.
    pub(crate) const fn complete(&mut self) {
        self.is_complete = true;
    }

    pub(super) fn is_final(&self) -> bool {
        self.progress == Progress::Final || self.progress == Progress::Running && self.is_complete
    }

    /// Whether the provider has failed or redirected the call without running the model. After a
    /// timeout, or a failure of a proxy in front of it, the model may have run.
    fn is_rejected(&self) -> bool {
        match self.status.as_u16() {
            408 => false,
            301 | 307 | 308 | 400..=501 | 503 | 529 => true,
            200 => self.has_error_event && self.output_events == 0,
            _ => false,
        }
    }

    /// `request` says how to read what the usage leaves open.
    pub(crate) fn cost(self, request: &Estimate) -> Cost {
        let (is_final, is_rejected) = (self.is_final(), self.is_rejected());
        let members = Value::Object(self.members);
        let (mut usage, is_exact) = match (apis::usage(&members), self.invocation) {
            (Some(own), Some(billed)) if billed.tokens() <= own.tokens() => (own, true),
            (_, Some(billed)) => (billed, true),
            (Some(own), None) => (own, is_final || is_rejected),
            (None, None) if is_rejected => return Cost::Nothing,
            // The response to a search reports no usage. Its results are input of a later call.
            (None, None) => (Usage::default(), request.metering == Some(Metering::Search)),
        };
        usage.model = self.model.unwrap_or_default();
        usage.is_partial |= self.is_truncated;
        if request.is_routed && members.get("is_byok").is_none() {
            let dollars = members
                .get("cost")
                .and_then(Value::as_f64)
                .filter(|it| *it >= 0.0);
            usage.billed = dollars.map(|it| (it * 1e9).round() as u64);
        }
        if request.metering == Some(Metering::Image) {
            usage = openai::as_image(usage, &members);
        }
        self.tools.add_to(&mut usage, request);
        if let Some(tier) = self.billed_tier.or(self.service_tier) {
            usage.service_tier = tier;
        }
        if is_exact {
            return Cost::Exactly(usage);
        }
        // One document alone is not a stream.
        if self.output_events > 1 {
            usage.output = usage.output.max(self.output_events);
            usage.iterations.clear();
        }
        Cost::AtLeast(usage)
    }
}
