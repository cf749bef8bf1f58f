//! Finds a model's prices, and computes what a call costs. Prices are in nanodollars per million
//! units, and times in seconds since the Unix epoch.

mod clause;
pub mod edit;
pub mod import;
mod pattern;
mod rate;
pub mod snapshot;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock};

use chancery_wire::v1::{ModelPrice, PriceItem, PriceRate};

use self::pattern::Pattern;
pub use self::rate::{ITEMS, Items, Priced, Rate, item_name, item_scale};
use crate::{DOLLAR, Usage};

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

/// Stands for a model that has run, or that a router will choose, and that has no price. Few cost more.
static UNKNOWN_MODEL: LazyLock<Arc<ModelPrice>> = LazyLock::new(|| {
    let (mut prices, mut rate) = (Rate::unknown(), PriceRate::default());
    prices.overlay(&[
        (PriceItem::Input, 10 * DOLLAR),
        (PriceItem::Output, 50 * DOLLAR),
    ]);
    prices.assumed = Rate::unknown().assumed;
    prices.write(&mut rate);
    Arc::new(ModelPrice {
        rates: vec![rate],
        ..ModelPrice::default()
    })
});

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
    /// Whether the provider chooses the model, and states what each call costs.
    is_routed: bool,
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
    /// Gemini's prefix `models/` is optional.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<&Arc<ModelPrice>> {
        let first = |name: &str| {
            self.0
                .iter()
                .find(|(patterns, _)| patterns.iter().any(|it| it.matches(name)))
        };
        let name = (name.len() <= MAX_NAME_BYTES).then(|| name.to_ascii_lowercase())?;
        let whole = first(&name).or_else(|| first(&with_dashed_date(&name)?));
        let found = match whole {
            Some((_, model)) if !model.name.contains('*') => whole,
            _ => name.strip_prefix("models/").and_then(first).or(whole),
        };
        found.map(|(_, model)| model)
    }

    /// Fixes the prices of a call.
    ///
    /// # Errors
    /// [`Unpriced`].
    pub fn quote(self: &Arc<Self>, model: &str, tier: &str, at: u64) -> Result<Quote, Unpriced> {
        let model = self.find(model).ok_or(Unpriced::Model)?;
        match has_tier(model, tier) {
            true => Ok(self.quote_of(model, tier, at, false)),
            false => Err(Unpriced::ServiceTier),
        }
    }

    /// Fixes the prices of a call to a provider that states each call's cost, so that any name is
    /// admitted. A suffix such as `:nitro` selects a route to the same model.
    #[must_use]
    pub fn quote_routed(self: &Arc<Self>, model: &str, tier: &str, at: u64) -> Quote {
        let found = self
            .find(model)
            .or_else(|| self.find(model.split_once(':')?.0));
        self.quote_of(found.unwrap_or(&UNKNOWN_MODEL), tier, at, true)
    }

    fn quote_of(
        self: &Arc<Self>,
        model: &Arc<ModelPrice>,
        tier: &str,
        at: u64,
        is_routed: bool,
    ) -> Quote {
        Quote {
            prices: self.clone(),
            requested: model.clone(),
            service_tier: tier.to_owned(),
            at,
            is_routed,
        }
    }
}

impl Quote {
    /// The entry of the requested model.
    #[must_use]
    pub fn model(&self) -> &ModelPrice {
        &self.requested
    }

    /// What some usage of the requested model and tier would cost.
    #[must_use]
    pub fn estimate(&self, usage: &Usage) -> u64 {
        self.cost_of(&self.requested, &self.service_tier, usage, 1)
            .nanodollars
    }

    /// What a call costs. The response's model and tier take precedence over the request's, because
    /// providers route calls. It is never less than what the provider says that it bills.
    #[must_use]
    pub fn cost(&self, usage: &Usage) -> Priced {
        let tier = match usage.service_tier.as_str() {
            "" => &self.service_tier,
            reported => reported,
        };
        let fees = Usage {
            web_searches: usage.web_searches,
            file_searches: usage.file_searches,
            code_executions: usage.code_executions,
            ..Usage::default()
        };
        let own = if usage.iterations.is_empty() {
            usage
        } else {
            &fees
        };
        let mut total = self.cost_at(&usage.model, tier, own, 1);
        for run in &usage.iterations {
            total = total.plus(match run.model.is_empty() || run.model == usage.model {
                true => self.cost_at(&usage.model, tier, run, 0),
                false => self.cost_of_further(tier, run),
            });
        }
        for run in &usage.tools {
            total = total.plus(self.cost_of_further("", run));
        }
        total = total.plus(Priced {
            nanodollars: (total.nanodollars / 100).saturating_mul(usage.surcharge_percent),
            is_partial: usage.is_partial || usage.surcharge_percent > 0,
        });
        let is_stated = self.is_routed && !self.requested.is_manual;
        match usage
            .billed
            .filter(|billed| is_stated || *billed >= total.nanodollars)
        {
            Some(nanodollars) => Priced {
                nanodollars,
                is_partial: false,
            },
            None => total,
        }
    }

    /// A price set by hand also covers its model's dated snapshots.
    fn is_requested(&self, name: &str) -> bool {
        let suffix = name.strip_prefix(self.requested.name.as_str());
        name.is_empty()
            || self.requested.is_manual && suffix.is_some_and(|it| it.starts_with("-20"))
    }

    fn cost_at(&self, name: &str, tier: &str, usage: &Usage, requests: u64) -> Priced {
        let model = match self.is_requested(name) {
            true => &self.requested,
            false => self.prices.find(name).unwrap_or(&self.requested),
        };
        let cost = |model: &ModelPrice| self.cost_of(model, tier, usage, requests);
        // A name that only a wildcard matches may just be the server's name for the requested model.
        match model.name.contains('*') {
            true => dearer(cost(model), cost(&self.requested)),
            false => cost(model),
        }
    }

    /// The cost of a second model, which has run whether or not it has a price.
    fn cost_of_further(&self, tier: &str, run: &Usage) -> Priced {
        if self.is_requested(&run.model) || self.prices.find(&run.model).is_some() {
            return self.cost_at(&run.model, tier, run, 0);
        }
        let [unknown, requested] =
            [&*UNKNOWN_MODEL, &self.requested].map(|model| self.cost_of(model, tier, run, 0));
        Priced {
            is_partial: true,
            ..dearer(unknown, requested)
        }
    }

    fn cost_of(&self, model: &ModelPrice, tier: &str, usage: &Usage, requests: u64) -> Priced {
        let rate = rate_of(model, tier, usage.context(), self.at).or(UNKNOWN_MODEL.rates.first());
        let mut cost = rate.map(Rate::of).unwrap_or_default().cost(usage, requests);
        // If the connection has imported prices, its price for `*` (all other models) is only a
        // guess. In that case, set `is_partial` to show that the computed cost may be inexact.
        let is_fallback = model.name == "*" && self.prices.0.iter().any(|it| !it.1.is_manual);
        cost.is_partial |= is_fallback || !has_tier(model, tier);
        cost
    }
}

fn dearer(one: Priced, other: Priced) -> Priced {
    std::cmp::max_by_key(other, one, |cost| cost.nanodollars)
}

fn has_tier(model: &ModelPrice, tier: &str) -> bool {
    let own = model.rates.iter().map(|it| it.service_tier.as_str());
    STANDARD_TIERS
        .into_iter()
        .chain(own)
        .any(|it| it.eq_ignore_ascii_case(tier))
}

fn rate_of<'a>(model: &'a ModelPrice, tier: &str, context: u64, at: u64) -> Option<&'a PriceRate> {
    model.rates.iter().rfind(|rate| {
        (rate.service_tier.is_empty() || rate.service_tier.eq_ignore_ascii_case(tier))
            && rate.starts_at <= at
            && u64::from(rate.from_second_of_day) <= at % DAY
            && rate.min_context <= context
    })
}

/// Turns `gpt-5-20250807`, as OpenRouter writes it, into `gpt-5-2025-08-07`.
fn with_dashed_date(name: &str) -> Option<String> {
    let is_date = |it: &&str| it.len() == 8 && it.bytes().all(|it| it.is_ascii_digit());
    let date = name.split(['-', ':']).find(is_date)?;
    let dashed = format!("{}-{}-{}", date.get(..4)?, date.get(4..6)?, date.get(6..)?);
    Some(name.replacen(date, &dashed, 1))
}
