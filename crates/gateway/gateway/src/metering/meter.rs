//! Follows a model call from when it is sent: keeps its reservations ahead of it, and settles them.

use std::{sync::Arc, time::Duration};

use chancery_budget::{
    OutputEstimate, Usage,
    prices::{Priced, Prices},
};
use chancery_client::v1::ReservationRule;
use chancery_connection::operations::models::{Format, Metering};
use tokio::time::Instant;

use super::{
    Estimate,
    report::{Cost, Report},
};
use crate::budgets::{Charge, Funds, Unfinished};

/// How often a stream's reservations are checked while nothing arrives.
pub(crate) const FUNDING_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for the usage of a call that its agent has left, if no estimate can replace it.
const USAGE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long to wait otherwise. Some clients hang up after the last word, just before the usage.
pub(crate) const GRACE: Duration = Duration::from_secs(1);
/// The wait is a second for this many input tokens, until the provider says how many were cached. An
/// estimate would charge them all in full, which is more than the output of that second costs.
const INPUT_TOKENS_PER_SECOND_OF_GRACE: u64 = 10_000;
/// A provider that does not stop with the gateway is assumed to go on for this long.
const CONTINUATION: Duration = Duration::from_secs(60);

/// A model call that has been sent.
pub(crate) struct Meter {
    pub(crate) report: Report,
    charge: Charge,
    estimate: Estimate,
    format: Format,
    /// For the record of a call that no money budget covers.
    prices: Option<Arc<Prices>>,
    /// `None` while the call waits for another on its WebSocket.
    sent_at: Option<Instant>,
    output: OutputEstimate,
    /// The usage that the provider has reported so far, once that includes the input.
    input: Option<Usage>,
    /// The output tokens at which the reservations must be checked again. `None` if they never grow.
    check_at: Option<u64>,
    is_check_due: bool,
}

/// What a call has cost.
pub(crate) struct Settlement {
    pub(crate) usage: Usage,
    /// `None` if the model has no price.
    pub(crate) cost: Option<Priced>,
    pub(crate) is_estimate: bool,
}

impl Meter {
    pub(crate) fn new(
        format: Format,
        estimate: Estimate,
        mut charge: Charge,
        prices: Option<Arc<Prices>>,
    ) -> Self {
        charge.sent();
        let grows = estimate.can_be_cut && charge.has_rule(ReservationRule::Incremental);
        Self {
            report: Report::default(),
            charge,
            output: estimate.output(),
            check_at: grows.then(|| estimate.tokens_per_second()),
            estimate,
            format,
            prices,
            sent_at: Some(Instant::now()),
            input: None,
            is_check_due: false,
        }
    }

    /// Notes that the model will not run the call until [`start`](Self::start).
    pub(crate) const fn queue(&mut self) {
        self.sent_at = None;
    }

    pub(crate) fn start(&mut self) {
        self.sent_at.get_or_insert_with(Instant::now);
    }

    fn elapsed(&self) -> Duration {
        self.sent_at.map_or(Duration::ZERO, |at| at.elapsed())
    }

    /// Whether the call must be [funded](Self::fund) while it runs.
    pub(crate) const fn grows(&self) -> bool {
        self.check_at.is_some()
    }

    /// Whether the response must not be read until the reservations have been checked.
    pub(crate) const fn is_paused(&self) -> bool {
        self.is_check_due
    }

    /// Whether the provider reported an error under status 200.
    pub(crate) fn has_failed(&self) -> bool {
        self.report.has_failed()
    }

    /// Follows whatever has been read into the report.
    pub(crate) fn advance(&mut self) {
        let (answer, reasoning) = self.report.take_output();
        if answer + reasoning > 0 {
            let elapsed = self.elapsed();
            self.output.add(answer, reasoning, elapsed);
            self.is_check_due |= self
                .check_at
                .is_some_and(|at| self.output.tokens(elapsed) >= at);
        }
        if self.input.is_none() && self.charge.awaits_usage() && !self.report.is_over() {
            self.input = self.report.so_far();
            self.is_check_due |= self.input.is_some();
        }
    }

    /// Like [`fund`](Self::fund), but only if the output has come close to the reservations.
    pub(crate) fn fund_if_due(&mut self) -> Funds {
        match self.is_check_due {
            true => self.fund(),
            false => Funds::Ahead,
        }
    }

    /// Keeps the reservations ahead of the output. Call it every [`FUNDING_INTERVAL`].
    pub(crate) fn fund(&mut self) -> Funds {
        if !self.grows() || self.report.is_over() {
            return Funds::Ahead;
        }
        let (tokens, rate) = (
            self.output.tokens(self.elapsed()),
            self.estimate.tokens_per_second(),
        );
        let lead = self.estimate.lead();
        let outputs = [
            lead,
            tokens.saturating_add(rate.div_ceil(2)),
            tokens.saturating_add(lead),
        ];
        let usages = outputs.map(|output| self.usage_with(output));
        let funds = self.charge.fund(&usages);
        self.check_at = Some(tokens.saturating_add(match funds {
            Funds::Ahead => rate,
            _ => rate / 4,
        }));
        self.is_check_due = matches!(funds, Funds::Paused | Funds::Refused(_));
        funds
    }

    fn usage_with(&self, output: u64) -> Usage {
        let estimated = self.estimate.with_output(output);
        match &self.input {
            Some(input) => Usage {
                output: estimated.output.max(input.output),
                ..input.clone()
            },
            None => estimated,
        }
    }

    /// How long to read on if the agent hangs up now. `None` if no budget needs the usage.
    pub(crate) fn read_on_for(&self) -> Option<Duration> {
        let estimate = &self.estimate;
        let has_rule = |rule| self.charge.has_rule(rule);
        let is_input_known = self.input.is_some();
        let can_estimate = estimate.can_be_cut
            && !estimate.has_tools
            && (is_input_known || !estimate.has_hidden_input);
        let is_estimated =
            has_rule(ReservationRule::Incremental) || has_rule(ReservationRule::WorstCase);
        let limit = if self.report.is_over() {
            GRACE
        } else if has_rule(ReservationRule::Requested)
            && !estimate.is_bounded
            && !self.report.is_final()
            || is_estimated && !can_estimate
        {
            USAGE_TIMEOUT
        } else if is_estimated && !is_input_known {
            Duration::from_secs(estimate.usage.input / INPUT_TOKENS_PER_SECOND_OF_GRACE)
                .clamp(GRACE, USAGE_TIMEOUT)
        } else {
            GRACE
        };
        self.charge.awaits_usage().then_some(limit)
    }

    /// Charges nothing, because the provider has not run the call.
    pub(crate) fn release(self) {
        self.charge.release();
    }

    /// Charges the budgets. `None` if the provider rejected the call. `at` is when the call began, in
    /// seconds since the Unix epoch.
    pub(crate) fn settle(mut self, at: u64) -> Option<Settlement> {
        self.advance();
        let is_complete = self.report.is_complete();
        let (mut usage, is_estimate) = match std::mem::take(&mut self.report).cost(&self.estimate) {
            Cost::Exactly(usage) => (usage, false),
            Cost::AtLeast(usage) => (usage, true),
            Cost::Nothing => {
                self.release();
                return None;
            }
        };
        // Bedrock's price depends on the ID in the path, not on the name that the model reports.
        if self.format == Format::Bedrock {
            usage.model.clear();
            usage.iterations.iter_mut().for_each(|it| it.model.clear());
        }
        let charge = std::mem::take(&mut self.charge);
        let charged = if is_estimate {
            let may_continue = !is_complete && !self.estimate.can_be_cut;
            let seen = usage;
            usage = self.estimated(&seen, may_continue);
            charge.settle_unfinished(&Unfinished {
                seen: &seen,
                estimate: &usage,
                may_continue,
            })
        } else {
            charge.settle(&usage)
        };
        let cost = charged.or_else(|| self.price(&usage, at));
        Some(Settlement {
            usage,
            cost,
            is_estimate,
        })
    }

    /// Completes what a response without final usage has shown.
    fn estimated(&self, seen: &Usage, may_continue: bool) -> Usage {
        let elapsed = self.elapsed()
            + if may_continue {
                CONTINUATION
            } else {
                Duration::ZERO
            };
        let output = match self.estimate.metering {
            // The time says nothing about the tokens of an image.
            Some(Metering::Image | Metering::Media) => self.estimate.usage.output,
            _ => self.output.tokens(elapsed),
        };
        let estimated = self.estimate.with_output(output);
        let mut usage = Usage {
            output: seen.output.max(estimated.output),
            output_image: seen.output_image.max(estimated.output_image),
            iterations: Vec::new(),
            billed: None,
            ..seen.clone()
        };
        if seen.context() == 0 {
            (usage.input, usage.cache_write, usage.cache_write_1h) = (
                estimated.input,
                estimated.cache_write,
                estimated.cache_write_1h,
            );
        }
        usage
    }

    /// The cost of a call that no money budget covers. Its model or its tier may have no price.
    fn price(&self, usage: &Usage, at: u64) -> Option<Priced> {
        let listed = self.prices.as_ref().and_then(|prices| {
            let requested = self.estimate.quote(prices, at).ok();
            let mut names = [&self.estimate.usage.model, &usage.model].into_iter();
            let tier = [&usage.service_tier, &self.estimate.usage.service_tier]
                .into_iter()
                .find(|it| !it.is_empty());
            let usage = Usage {
                service_tier: tier.cloned().unwrap_or_default(),
                ..usage.clone()
            };
            let quote =
                requested.or_else(|| names.find_map(|model| prices.quote(model, "", at).ok()))?;
            Some(quote.cost(&usage))
        });
        listed.or(usage.billed.map(|nanodollars| Priced {
            nanodollars,
            is_partial: false,
        }))
    }
}
