//! Combines imported prices with those that are set by hand.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use chancery_wire::v1::{ModelPrice, PriceItem, PriceRate};

use super::{ITEMS, Prices, Rate, item_scale, rate::parent, rate_of};

/// Prices that an operator sets for one tier of a model.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Overlay {
    /// The service tier in lower case, or empty.
    pub service_tier: String,
    /// The least number of input tokens.
    pub min_context: u64,
    /// Nanodollars for a million tokens, or for one use of a tool.
    pub prices: Vec<(PriceItem, u64)>,
    /// The most output tokens of one response.
    pub max_output: Option<u64>,
    /// The most tokens that the model generates in a second while it sends none.
    pub tokens_per_second: Option<u64>,
}

impl Overlay {
    /// Checks that it sets something, and nothing impossible.
    ///
    /// # Errors
    /// What is wrong.
    pub fn check(&self) -> Result<(), &'static str> {
        match [self.max_output, self.tokens_per_second] {
            [None, None] if self.prices.is_empty() => {
                Err("give the prices of input and output, or another price")
            }
            [Some(0), _] | [_, Some(0)] => {
                Err("a model's maximum output and speed must be at least 1")
            }
            _ => Ok(()),
        }
    }
}

/// Replaces the imported entries. What was set by hand is applied again, on top of the new prices.
#[must_use]
pub fn merge(current: &[ModelPrice], mut imported: Vec<ModelPrice>) -> Vec<ModelPrice> {
    let manual = Vec::from_iter(current.iter().rev().filter(|it| it.is_manual));
    let known = match manual.is_empty() {
        true => Prices::default(),
        false => Prices::new(&imported).unwrap_or_default(),
    };
    for entry in manual {
        let position = imported.iter().position(|it| it.name == entry.name);
        let same = position.and_then(|at| imported.get(at).cloned());
        let patterns = same
            .as_ref()
            .map_or(&entry.patterns, |it| &it.patterns)
            .clone();
        let base = same.or_else(|| renamed(&entry.name, &known));
        let entry = base
            .and_then(|base| reapplied(entry, base))
            .unwrap_or_else(|| ModelPrice {
                patterns,
                ..entry.clone()
            });
        match position.and_then(|at| imported.get_mut(at)) {
            Some(slot) => *slot = entry,
            None => imported.insert(0, entry),
        }
    }
    wildcards_last(&mut imported);
    imported
}

/// `base` with what was set by hand in `entry`. `None` if the entry does not say what that was.
fn reapplied(entry: &ModelPrice, mut base: ModelPrice) -> Option<ModelPrice> {
    for rate in &entry.rates {
        let prices = Rate::of(rate.details.as_ref().map(|_| rate)?);
        let overlay = Overlay {
            service_tier: rate.service_tier.clone(),
            min_context: rate.min_context,
            prices: prices
                .manual
                .iter()
                .map(|item| (item, prices.get(item) / item_scale(item)))
                .collect(),
            max_output: entry.max_output,
            tokens_per_second: entry.tokens_per_second,
        };
        apply(&mut base, &overlay);
    }
    Some(base)
}

/// A copy of the entry that prices this name, which matches only that name.
fn renamed(name: &str, prices: &Prices) -> Option<ModelPrice> {
    let found = prices
        .find(name)
        .filter(|it| !it.name.contains('*') && !name.contains('*'))?;
    Some(ModelPrice {
        name: name.to_owned(),
        patterns: vec![name.to_owned()],
        ..ModelPrice::clone(found)
    })
}

/// Sets some prices of a model by hand. Its other prices stay. A new entry takes them from the one
/// that has priced its name so far, or else from `reference`.
///
/// # Errors
/// If the model has no price yet, and the overlay lacks its standard input or output.
pub fn set(
    models: &mut Vec<ModelPrice>,
    name: &str,
    overlay: &Overlay,
    reference: &Prices,
) -> Result<(), String> {
    if let Some(model) = models
        .iter_mut()
        .find(|it| it.name.eq_ignore_ascii_case(name))
    {
        apply(model, overlay);
        return Ok(());
    }
    let known = renamed(name, &Prices::new(models)?).or_else(|| renamed(name, reference));
    let has = |item| overlay.prices.iter().any(|(given, _)| *given == item);
    let mut model = match known {
        Some(model) => model,
        None if !overlay.service_tier.is_empty() || overlay.min_context > 0 => {
            return Err(format!(
                "set the standard price of `{name}` before that of a tier"
            ));
        }
        None if !has(PriceItem::Input) || !has(PriceItem::Output) => {
            return Err(format!(
                "`{name}` has no price yet: give those of its input and output"
            ));
        }
        None => {
            let mut rate = PriceRate::default();
            Rate::unknown().write(&mut rate);
            ModelPrice {
                name: name.to_owned(),
                patterns: vec![name.to_owned()],
                rates: vec![rate],
                ..ModelPrice::default()
            }
        }
    };
    apply(&mut model, overlay);
    models.insert(0, model);
    wildcards_last(models);
    Ok(())
}

/// Changes the overlay's tier, at every date and time of day.
fn apply(model: &mut ModelPrice, overlay: &Overlay) {
    let mut rates = BTreeMap::new();
    let conditions = |it: &PriceRate| {
        (
            it.service_tier.clone(),
            it.starts_at,
            it.from_second_of_day,
            it.min_context,
        )
    };
    for rate in &model.rates {
        let (mut rate, mut prices) = (rate.clone(), Rate::of(rate));
        // An entry from before there were details was set as a whole.
        if model.is_manual && rate.details.is_none() {
            let is_own = |item: &PriceItem| {
                !prices.assumed.has(*item)
                    && parent(*item).is_none_or(|parent| prices.get(parent) != prices.get(*item))
            };
            prices.manual = ITEMS.into_iter().filter(is_own).collect();
            prices.write(&mut rate);
        }
        rates.insert(conditions(&rate), rate);
    }
    let (tier, context) = (&overlay.service_tier, overlay.min_context);
    let scaled = Vec::from_iter(
        overlay
            .prices
            .iter()
            .map(|&(item, price)| (item, price.saturating_mul(item_scale(item)))),
    );
    let has_tier = rates.keys().any(|key| key.0 == *tier);
    let times = Vec::from_iter(
        rates
            .values()
            .filter(|it| it.min_context == 0 && it.service_tier == if has_tier { tier } else { "" })
            .map(|it| (it.starts_at, it.from_second_of_day)),
    );
    let before = ModelPrice {
        rates: rates.values().cloned().collect(),
        ..ModelPrice::default()
    };
    for (starts_at, from_second_of_day) in times.into_iter().filter(|_| !overlay.prices.is_empty())
    {
        let at = starts_at - starts_at % super::DAY + u64::from(from_second_of_day);
        let key = (tier.clone(), starts_at, from_second_of_day, context);
        let existing = rates.get(&key);
        let mut prices = existing
            .or_else(|| rate_of(&before, tier, context, at))
            .map(Rate::of)
            .unwrap_or_default();
        if existing.is_none() {
            prices.inherit();
        }
        prices.overlay(&scaled);
        let mut rate = PriceRate {
            service_tier: tier.clone(),
            starts_at,
            from_second_of_day,
            min_context: context,
            ..PriceRate::default()
        };
        prices.write(&mut rate);
        rates.insert(key, rate);
    }
    model.rates = rates.into_values().collect();
    model.max_output = overlay.max_output.or(model.max_output);
    model.tokens_per_second = overlay.tokens_per_second.or(model.tokens_per_second);
    model.is_manual = true;
}

/// The models for which some input and output had a price, and cost nothing after a change.
#[must_use]
pub fn made_free<'a>(before: &'a [ModelPrice], after: &'a [ModelPrice], now: u64) -> Vec<&'a str> {
    let [old_prices, new_prices] = [before, after].map(|it| Prices::new(it).unwrap_or_default());
    let entry = |name: &str, list: &[ModelPrice], prices: &Prices| {
        let same = list.iter().find(|it| it.name == name);
        same.or_else(|| prices.find(name).map(|it| &**it)).cloned()
    };
    let is_made_free = |name: &&str| {
        let Some((old, new)) =
            entry(name, before, &old_prices).zip(entry(name, after, &new_prices))
        else {
            return false;
        };
        let is_free = |model, it: &PriceRate| {
            rate_of(
                model,
                &it.service_tier,
                it.min_context,
                now.max(it.starts_at),
            )
            .is_some_and(|it| Rate::of(it).is_free())
        };
        old.rates
            .iter()
            .chain(&new.rates)
            .any(|rate| is_free(&new, rate) && !is_free(&old, rate))
    };
    let names = BTreeSet::from_iter(before.iter().chain(after).map(|it| it.name.as_str()));
    names.into_iter().filter(is_made_free).collect()
}

/// A name with `*` is a fallback. The longest is tried first.
fn wildcards_last(models: &mut [ModelPrice]) {
    models.sort_by_key(|it| it.name.contains('*').then_some(Reverse(it.name.len())));
}
