//! Finds a model's prices, and computes what a call costs. Prices are in nanodollars per million
//! units, and times in seconds since the Unix epoch.

pub mod edit;
pub mod import;
mod pattern;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use chancery_wire::api::{ModelPrice, PriceRate};

use self::pattern::Pattern;
use crate::Usage;

const DAY: u64 = 86_400;
/// Longer names are not matched. An ARN of Bedrock can have 2,048 characters.
const MAX_NAME_BYTES: usize = 2_048;
/// Bounds the memory of a list, and the time to search it.
const MAX_REGEXES: usize = 1_024;
/// Service tiers that need no rates of their own, because the standard rates are not too low.
const STANDARD_TIERS: [&str; 9] = [
    "",
    "auto",
    "unspecified",
    "default",
    "standard",
    "standard_only",
    "on_demand",
    "flex",
    "batch",
];

/// A rate's prices, in the order of its fields.
#[must_use]
pub const fn amounts(rate: &PriceRate) -> [u64; 10] {
    [
        rate.input,
        rate.cached,
        rate.cache_write,
        rate.cache_write_hour,
        rate.input_audio,
        rate.output,
        rate.output_audio,
        rate.output_image,
        rate.web_search,
        rate.request,
    ]
}

/// The inverse of [`amounts`].
pub const fn set_amounts(rate: &mut PriceRate, amounts: [u64; 10]) {
    [
        rate.input,
        rate.cached,
        rate.cache_write,
        rate.cache_write_hour,
        rate.input_audio,
        rate.output,
        rate.output_audio,
        rate.output_image,
        rate.web_search,
        rate.request,
    ] = amounts;
}

/// The prices at one connection, prepared for lookups.
#[derive(Debug, Default)]
pub struct Prices(Vec<(Vec<Pattern>, Arc<ModelPrice>)>);

/// Why a call has no price.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unpriced {
    /// No entry matches the model.
    Model,
    /// The model has no rates for a service tier that may cost more than the standard one.
    ServiceTier,
}

/// The prices that applied when a call began.
#[derive(Debug)]
pub struct Quote {
    prices: Arc<Prices>,
    requested: Arc<ModelPrice>,
    service_tier: String,
    at: u64,
}

impl Prices {
    /// Compiles the patterns.
    ///
    /// # Errors
    /// Which model has an invalid pattern, and why.
    pub fn new(models: &[ModelPrice]) -> Result<Self, String> {
        let tests = models
            .iter()
            .flat_map(|it| &it.patterns)
            .flat_map(|it| it.split(pattern::AND));
        if tests.filter(|it| it.ends_with('/')).count() > MAX_REGEXES {
            return Err(format!(
                "there are more than {MAX_REGEXES} regular expressions"
            ));
        }
        let compile = |model: &ModelPrice| {
            let patterns: Result<_, _> =
                model.patterns.iter().map(|it| Pattern::parse(it)).collect();
            let patterns = patterns.map_err(|why| format!("model `{:.64}`: {why}", model.name))?;
            Ok((patterns, Arc::new(model.clone())))
        };
        models
            .iter()
            .map(compile)
            .collect::<Result<_, String>>()
            .map(Self)
    }

    /// The first entry that matches a model's name, or else that name with its date in dashed form.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Arc<ModelPrice>> {
        let first = |name: &str| {
            self.0
                .iter()
                .find(|(patterns, _)| patterns.iter().any(|it| it.matches(name)))
        };
        let name = (name.len() <= MAX_NAME_BYTES).then(|| name.to_ascii_lowercase())?;
        first(&name)
            .or_else(|| first(&with_dashed_date(&name)?))
            .map(|(_, model)| model)
    }

    /// Fixes the prices of a call, and returns them with the cost of its estimated usage.
    ///
    /// # Errors
    /// [`Unpriced`].
    pub fn quote(self: &Arc<Self>, estimate: &Usage, at: u64) -> Result<(Quote, u64), Unpriced> {
        let model = self.find(&estimate.model).ok_or(Unpriced::Model)?;
        let tier = estimate.service_tier.as_str();
        let rates = model.rates.iter().map(|it| it.service_tier.as_str());
        if !STANDARD_TIERS
            .into_iter()
            .chain(rates)
            .any(|it| it.eq_ignore_ascii_case(tier))
        {
            return Err(Unpriced::ServiceTier);
        }
        let estimated = cost(model, tier, estimate, 1, at).ok_or(Unpriced::Model)?;
        let quote = Quote {
            prices: self.clone(),
            requested: model.clone(),
            service_tier: tier.to_owned(),
            at,
        };
        Ok((quote, estimated))
    }
}

impl Quote {
    /// The cost in nanodollars. The response's model and tier take precedence over the request's,
    /// because providers route calls. It is never less than what the provider says that it bills.
    #[must_use]
    pub fn cost(&self, usage: &Usage) -> Option<u64> {
        let tier = match usage.service_tier.as_str() {
            "" => &self.service_tier,
            reported => reported,
        };
        if usage.iterations.is_empty() {
            return Some(
                self.cost_at(&usage.model, tier, usage, 1)?
                    .max(usage.billed),
            );
        }
        let fees = Usage {
            web_searches: usage.web_searches,
            ..Usage::default()
        };
        let mut total = self.cost_at(&usage.model, tier, &fees, 1)?;
        for iteration in &usage.iterations {
            let model = match iteration.model.as_str() {
                "" => &usage.model,
                own => own,
            };
            total = total.saturating_add(self.cost_at(model, tier, iteration, 0)?);
        }
        Some(total.max(usage.billed))
    }

    /// A price set by hand also covers its model's dated snapshots.
    fn cost_at(&self, name: &str, tier: &str, usage: &Usage, requests: u64) -> Option<u64> {
        let suffix = name.strip_prefix(self.requested.name.as_str());
        let is_requested = name.is_empty()
            || self.requested.is_manual && suffix.is_some_and(|it| it.starts_with("-20"));
        let model = match is_requested {
            true => &self.requested,
            false => self.prices.find(name).unwrap_or(&self.requested),
        };
        let cost = |model: &ModelPrice| cost(model, tier, usage, requests, self.at);
        // A name that only a wildcard matches may just be the server's name for the requested model.
        match model.name.contains('*') {
            true => cost(model).max(cost(&self.requested)),
            false => cost(model),
        }
    }
}

fn rate_of<'a>(model: &'a ModelPrice, tier: &str, context: u64, at: u64) -> Option<&'a PriceRate> {
    model.rates.iter().rfind(|rate| {
        (rate.service_tier.is_empty() || rate.service_tier.eq_ignore_ascii_case(tier))
            && rate.starts_at <= at
            && u64::from(rate.from_second_of_day) <= at % DAY
            && rate.min_context <= context
    })
}

/// Rounds up to a whole nanodollar, once for all items.
fn cost(model: &ModelPrice, tier: &str, usage: &Usage, requests: u64, at: u64) -> Option<u64> {
    let rate = rate_of(model, tier, usage.context(), at)?;
    let media = usage.output_audio.saturating_add(usage.output_image);
    let items = [
        (usage.input.saturating_sub(usage.input_audio), rate.input),
        (usage.cached, rate.cached),
        (
            usage.cache_write.saturating_sub(usage.cache_write_1h),
            rate.cache_write,
        ),
        (usage.cache_write_1h, rate.cache_write_hour),
        (usage.input_audio, rate.input_audio),
        (usage.output.saturating_sub(media), rate.output),
        (usage.output_audio, rate.output_audio),
        (usage.output_image, rate.output_image),
        (usage.web_searches, rate.web_search),
        (requests, rate.request),
    ];
    let products = items.map(|(count, price)| u128::from(count) * u128::from(price));
    let total = products.into_iter().fold(0, u128::saturating_add);
    Some(u64::try_from(total.div_ceil(1_000_000)).unwrap_or(u64::MAX))
}

/// Turns `gpt-5-20250807`, as OpenRouter writes it, into `gpt-5-2025-08-07`.
fn with_dashed_date(name: &str) -> Option<String> {
    let is_date = |it: &&str| it.len() == 8 && it.bytes().all(|it| it.is_ascii_digit());
    let date = name.split(['-', ':']).find(is_date)?;
    let dashed = format!("{}-{}-{}", date.get(..4)?, date.get(4..6)?, date.get(6..)?);
    Some(name.replacen(date, &dashed, 1))
}
