//! What a model call may use, from which its reservations follow. `metering` reads it from a request.

use std::sync::Arc;

use chancery_budget::{
    DEFAULT_MAX_OUTPUT, DEFAULT_TOKENS_PER_SECOND, OutputEstimate, Usage,
    prices::{Prices, Quote, Unpriced},
};
use chancery_client::v1::ModelPrice;
use chancery_connection::operations::models::Metering;

/// The most tokens of one image or transcription, unless its price says otherwise.
const MEDIA_OUTPUT: u64 = 16_384;
/// A stream reserves this many seconds of hidden output in advance, which is time for several leases.
const LEAD_SECONDS: u64 = 5;
/// It begins with this many, if the budget has room.
const HEADROOM_SECONDS: u64 = 60;

/// What a request says about its cost.
#[derive(Clone, Debug, Default)]
pub(crate) struct Estimate {
    /// The model, the tier and the input, with the output that the rule `Requested` reserves.
    pub(crate) usage: Usage,
    /// Whether the request limits its output, and contains all of its input as text.
    pub(crate) is_bounded: bool,
    /// Whether the call is a stream at a provider that stops billing when it is closed.
    pub(crate) can_be_cut: bool,
    /// Whether the input includes files, or something that the provider stores.
    pub(crate) has_hidden_input: bool,
    /// Whether the provider may search, fetch, run code or run another model.
    pub(crate) has_tools: bool,
    /// Whether the call is known to make a search that its usage does not show.
    pub(crate) always_searches: bool,
    /// Whether the provider may run code.
    pub(crate) may_run_code: bool,
    pub(crate) image_model: Option<String>,
    pub(crate) metering: Option<Metering>,
    pub(crate) is_routed: bool,
    pub(crate) caching: Caching,
    /// The request's maximum for each choice, and the model's.
    pub(crate) max_output: [Option<u64>; 2],
    pub(crate) choices: u64,
    pub(crate) tokens_per_second: Option<u64>,
}

/// For how long a request asks the provider to cache its input, which costs more than other input.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Caching {
    #[default]
    None,
    Minutes,
    Hours,
}

impl Estimate {
    /// The prices of the requested model.
    pub(crate) fn quote(&self, prices: &Arc<Prices>, at: u64) -> Result<Quote, Unpriced> {
        let Usage {
            model,
            service_tier,
            ..
        } = &self.usage;
        match self.is_routed {
            true => Ok(prices.quote_routed(model, service_tier, at)),
            false => prices.quote(model, service_tier, at),
        }
    }

    pub(super) fn use_limits_of(&mut self, model: &ModelPrice) {
        self.max_output[1] = model.max_output.filter(|it| *it > 0);
        self.tokens_per_second = model.tokens_per_second.filter(|it| *it > 0);
    }

    /// The most output of all choices together.
    pub(crate) fn max_output(&self) -> u64 {
        let each = match (self.metering, self.max_output.into_iter().flatten().min()) {
            (Some(Metering::Embedding | Metering::Search), _) => 0,
            (_, Some(stated)) => stated,
            (Some(Metering::Image | Metering::Media), None) => MEDIA_OUTPUT,
            (_, None) => DEFAULT_MAX_OUTPUT,
        };
        each.saturating_mul(self.choices.max(1))
    }

    /// How fast all choices together may generate hidden tokens.
    pub(crate) fn tokens_per_second(&self) -> u64 {
        self.tokens_per_second
            .unwrap_or(DEFAULT_TOKENS_PER_SECOND)
            .saturating_mul(self.choices.max(1))
    }

    pub(crate) fn output(&self) -> OutputEstimate {
        OutputEstimate::new(self.tokens_per_second(), self.max_output())
    }

    /// How many output tokens a stream reserves in advance.
    pub(crate) fn lead(&self) -> u64 {
        self.tokens_per_second().saturating_mul(LEAD_SECONDS)
    }

    /// How many output tokens a stream should have room for when it begins.
    pub(super) fn headroom(&self) -> u64 {
        self.tokens_per_second().saturating_mul(HEADROOM_SECONDS)
    }

    /// The input, as if none of it were cached yet, with this much output or else the most.
    pub(crate) fn with_output(&self, output: u64) -> Usage {
        let written = |caching: &[Caching]| {
            if caching.contains(&self.caching) {
                self.usage.input
            } else {
                0
            }
        };
        let output = output.min(self.max_output());
        Usage {
            input: written(&[Caching::None]),
            cache_write: written(&[Caching::Minutes, Caching::Hours]),
            cache_write_1h: written(&[Caching::Hours]),
            output,
            web_searches: self.usage.web_searches,
            output_image: if self.metering == Some(Metering::Image) {
                output
            } else {
                0
            },
            ..Usage::default()
        }
    }

    pub(crate) fn worst_case(&self) -> Usage {
        self.with_output(u64::MAX)
    }
}
