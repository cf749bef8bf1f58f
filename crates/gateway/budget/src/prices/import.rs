//! Reads the JSON format of genai-prices: an array of providers, or an object with `providers`.
//!
//! There, dates, times of day, service tiers and context tiers each override single prices. The import
//! resolves every combination into a complete rate, so that gateways only have to pick one.

use std::collections::{BTreeMap, BTreeSet};

use chancery_wire::api::{ModelPrice, PriceRate};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::{
    DAY, amounts,
    pattern::{AND, Pattern},
    set_amounts,
};

/// Limits the expansion of one model's conditions, and of its match clauses.
const MAX_COMBINATIONS: usize = 4_096;
/// For each price of a rate: the keys that can supply it, the most specific first.
const SOURCES: [&[&str]; 10] = [
    &["input_mtok"],
    &["cache_read_mtok", "input_mtok"],
    &["cache_write_mtok", "input_mtok"],
    &["cache_write_1h_mtok", "cache_write_mtok", "input_mtok"],
    &["input_audio_mtok", "input_mtok"],
    &["output_mtok"],
    &["output_audio_mtok", "output_mtok"],
    &["output_image_mtok", "output_mtok"],
    &["web_searches_kcount"],
    &["requests_kcount"],
];

/// The providers of a file.
#[derive(Debug)]
pub struct Catalog(Vec<Provider>);

/// The models of one provider.
#[derive(Debug, Default)]
pub struct Imported {
    /// In the order in which they are matched.
    pub models: Vec<ModelPrice>,
    /// The models that stay unpriced, each with the reason.
    pub skipped: Vec<(String, String)>,
}

#[derive(Debug, Deserialize)]
struct Provider {
    id: String,
    api_pattern: Option<String>,
    fallback_model_providers: Option<Vec<String>>,
    /// Read one by one, so that a new feature of the format affects only the models that use it.
    models: Vec<Value>,
}

#[derive(Deserialize)]
struct Model {
    id: String,
    #[serde(rename = "match")]
    clause: Clause,
    prices: Standard,
    price_variants: Option<Vec<Conditional>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Clause {
    Equals(String),
    StartsWith(String),
    EndsWith(String),
    Contains(String),
    Regex(String),
    Or(Vec<Clause>),
    And(Vec<Clause>),
}

type PriceMap = BTreeMap<String, Option<Price>>;

#[derive(Deserialize)]
#[serde(untagged, expecting = "its prices have an unknown form")]
enum Standard {
    Always(PriceMap),
    Conditional(Vec<Conditional>),
}

#[derive(Default, Deserialize)]
struct Conditional {
    constraint: Option<Constraint>,
    #[serde(default)]
    when: BTreeMap<String, String>,
    prices: PriceMap,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Price {
    Flat(Nanodollars),
    Tiered { base: Nanodollars, tiers: Vec<Tier> },
}

#[derive(Deserialize)]
struct Tier {
    /// The tier applies above this number of input tokens.
    start: u64,
    price: Nanodollars,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "f64")]
struct Nanodollars(u64);

#[derive(Clone, Copy, Deserialize)]
#[serde(try_from = "BTreeMap<String, String>")]
enum Constraint {
    From(u64),
    /// The start and the end, in seconds after midnight UTC.
    Daily(u64, u64),
}

impl TryFrom<f64> for Nanodollars {
    type Error = &'static str;

    fn try_from(dollars: f64) -> Result<Self, Self::Error> {
        match (0.0..=1e6).contains(&dollars) {
            true => Ok(Self((dollars * 1e9).round() as u64)),
            false => Err("a price is negative, or above a million dollars"),
        }
    }
}

impl TryFrom<BTreeMap<String, String>> for Constraint {
    type Error = &'static str;

    fn try_from(mut fields: BTreeMap<String, String>) -> Result<Self, Self::Error> {
        let seconds =
            |text: String| u64::try_from(text.parse::<Timestamp>().ok()?.as_second()).ok();
        let time = |key: &str, fields: &BTreeMap<String, String>| {
            let text = format!("2000-01-01T{}", fields.get(key)?);
            Some(seconds(format!("{text}Z")).or_else(|| seconds(text))? % DAY)
        };
        fields.remove("type");
        let constraint = match (fields.get("start_date"), fields.len()) {
            (Some(date), 1) => seconds(format!("{date}T00:00Z")).map(Self::From),
            (None, 2) => time("start_time", &fields)
                .zip(time("end_time", &fields))
                .map(|(start, end)| Self::Daily(start, end)),
            _ => None,
        };
        constraint.ok_or("a constraint has an unknown form")
    }
}

impl Catalog {
    /// Reads a file's text.
    ///
    /// # Errors
    /// Why the text is not in the format.
    pub fn parse(text: &str) -> Result<Self, String> {
        #[derive(Deserialize)]
        struct Document {
            providers: Vec<Provider>,
        }
        let providers = match text.trim_start().starts_with('[') {
            true => serde_json::from_str(text),
            false => serde_json::from_str(text).map(|it: Document| it.providers),
        };
        providers.map(Self).map_err(|error| error.to_string())
    }

    /// The ids of all providers.
    pub fn providers(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|it| it.id.as_str())
    }

    /// The id of the first provider whose API is at this URL.
    #[must_use]
    pub fn provider_at(&self, url: &str) -> Option<&str> {
        let matches = |regex: &String| {
            Pattern::parse(&regex_pattern(&format!("^{regex}"))).is_ok_and(|it| it.matches(url))
        };
        let provider = self
            .0
            .iter()
            .find(|it| it.api_pattern.as_ref().is_some_and(matches));
        provider.map(|it| it.id.as_str())
    }

    /// The prices from `now` on of a provider's models, followed by those that it resells. `None` if
    /// there is no such provider.
    #[must_use]
    pub fn import(&self, id: &str, now: u64) -> Option<Imported> {
        let find = |id: &str| self.0.iter().find(|it| it.id == id);
        let own = find(id)?;
        let resold = own
            .fallback_model_providers
            .iter()
            .flatten()
            .filter_map(|id| find(id));
        let (mut imported, mut names) = (Imported::default(), BTreeSet::new());
        for provider in [own].into_iter().chain(resold) {
            for value in &provider.models {
                match convert(value, provider.id == id, now) {
                    Ok(mut model) => {
                        if !names.insert(model.name.clone()) {
                            model.name = format!("{}:{}", provider.id, model.name);
                        }
                        imported.models.push(model);
                    }
                    Err(why) => {
                        let name = value.get("id").and_then(Value::as_str).unwrap_or("?");
                        imported.skipped.push((name.to_owned(), why));
                    }
                }
            }
        }
        Some(imported)
    }
}

/// A reseller does not offer the service tiers of the model's own provider.
fn convert(value: &Value, with_variants: bool, now: u64) -> Result<ModelPrice, String> {
    let model = Model::deserialize(value).map_err(|error| error.to_string())?;
    let standard = match model.prices {
        Standard::Always(prices) => vec![Conditional {
            prices,
            ..Conditional::default()
        }],
        Standard::Conditional(list) => list,
    };
    let mut variants = model.price_variants.unwrap_or_default();
    variants.retain(|it| with_variants && it.service_tier().is_some());
    let converted = ModelPrice {
        name: model.id,
        patterns: model.clause.patterns()?,
        rates: rates(&standard, &variants, now)?,
        ..Default::default()
    };
    Ok(converted)
}

/// Returns the rates in ascending order of their conditions, so that the last one met is the closest.
fn rates(
    standard: &[Conditional],
    variants: &[Conditional],
    now: u64,
) -> Result<Vec<PriceRate>, String> {
    let [mut dates, mut seconds, mut contexts] = [0; 3].map(|zero: u64| BTreeSet::from([zero]));
    for conditional in standard.iter().chain(variants) {
        match conditional.constraint {
            Some(Constraint::From(date)) if date > now => dates.extend([date]),
            Some(Constraint::Daily(start, end)) => seconds.extend([start, end]),
            _ => {}
        }
        for price in conditional.prices.values().flatten() {
            if let Price::Tiered { tiers, .. } = price {
                contexts.extend(tiers.iter().map(|it| it.start.saturating_add(1)));
            }
        }
    }
    let tiers = variants
        .iter()
        .filter(|it| !it.prices.is_empty())
        .filter_map(Conditional::service_tier);
    let tiers: BTreeSet<_> = tiers.chain([""]).collect();
    let sizes = [tiers.len(), dates.len(), seconds.len(), contexts.len()];
    if sizes.into_iter().fold(1, usize::saturating_mul) > MAX_COMBINATIONS {
        return Err("it has too many conditions".to_owned());
    }
    let times: Vec<_> = dates
        .iter()
        .flat_map(|&date| seconds.iter().map(move |&second| (date, second)))
        .collect();
    let mut rates: Vec<PriceRate> = Vec::new();
    for tier in tiers {
        for &(date, second) in &times {
            let is_active = |it: &&Conditional| it.is_active(date.max(now), second);
            let base = standard.iter().rfind(is_active).or(standard.first());
            let base = base
                .filter(|it| it.is_countable())
                .ok_or("it is not priced by tokens")?;
            let overrides = variants.iter().filter(|it| it.service_tier() == Some(tier));
            let layers: Vec<_> = overrides.filter(is_active).chain([base]).collect();
            for &context in &contexts {
                let prices = SOURCES.map(|keys| resolve(keys, &layers, context));
                if context > 0 && rates.last().map(amounts) == Some(prices) {
                    continue;
                }
                let mut rate = PriceRate {
                    service_tier: tier.to_owned(),
                    starts_at: date,
                    from_second_of_day: second as u32,
                    min_context: context,
                    ..Default::default()
                };
                set_amounts(&mut rate, prices);
                rates.push(rate);
            }
        }
    }
    Ok(rates)
}

/// The price per million units under the first key that any layer has.
fn resolve(keys: &[&str], layers: &[&Conditional], context: u64) -> u64 {
    let price = keys.iter().find_map(|&key| {
        let Nanodollars(price) = match layers.iter().find_map(|it| it.prices.get(key)?.as_ref())? {
            Price::Flat(price) => *price,
            Price::Tiered { base, tiers } => {
                let reached = tiers.iter().filter(|it| context > it.start);
                reached
                    .max_by_key(|it| it.start)
                    .map_or(*base, |it| it.price)
            }
        };
        Some(if key.ends_with("_kcount") {
            price * 1_000
        } else {
            price
        })
    });
    price.unwrap_or(0)
}

impl Conditional {
    /// Anthropic calls its fast tier a speed. Batches, the other common variant, cannot be counted.
    fn service_tier(&self) -> Option<&str> {
        let tier = self.when.get("service_tier").or(self.when.get("speed"))?;
        (self.when.len() == 1).then_some(tier.as_str())
    }

    fn is_active(&self, date: u64, second: u64) -> bool {
        match self.constraint {
            None => true,
            Some(Constraint::From(start)) => start <= date,
            Some(Constraint::Daily(start, end)) if end < start => !(end..start).contains(&second),
            Some(Constraint::Daily(start, end)) => (start..end).contains(&second),
        }
    }

    /// A model without any price is free. One that is priced only by hours or pages must not seem so.
    fn is_countable(&self) -> bool {
        let mut keys = self
            .prices
            .iter()
            .filter(|(_, price)| price.is_some())
            .peekable();
        keys.peek().is_none()
            || keys.any(|(key, _)| SOURCES.iter().any(|it| it.contains(&key.as_str())))
    }
}

impl Clause {
    /// The clause in disjunctive normal form.
    fn patterns(&self) -> Result<Vec<String>, String> {
        let literal = |before: &str, text: &str, after: &str| {
            let text = text.to_ascii_lowercase();
            if !text.contains(['*', '&']) && !text.starts_with(['!', '/']) {
                return format!("{before}{text}{after}");
            }
            let [before, after] = [before, after].map(|it| it.replace('*', ".*"));
            format!("/^{before}{}{after}$/", regex_lite::escape(&text))
        };
        let pattern = match self {
            Self::Equals(text) => literal("", text, ""),
            Self::StartsWith(text) => literal("", text, "*"),
            Self::EndsWith(text) => literal("*", text, ""),
            Self::Contains(text) => literal("*", text, "*"),
            Self::Regex(regex) => regex_pattern(regex),
            Self::Or(clauses) => {
                let all: Result<Vec<_>, _> = clauses.iter().map(Self::patterns).collect();
                return Ok(all?.concat());
            }
            Self::And(clauses) => {
                let mut all = clauses.iter().map(Self::patterns);
                let first = all.next().ok_or("a match clause is empty")??;
                return all.try_fold(first, |left, right| conjunction(&left, &right?));
            }
        };
        Pattern::parse(&pattern)?;
        Ok(vec![pattern])
    }
}

fn conjunction(left: &[String], right: &[String]) -> Result<Vec<String>, String> {
    if left.len().saturating_mul(right.len()) > MAX_COMBINATIONS {
        return Err("it has too many match clauses".to_owned());
    }
    let pairs = left
        .iter()
        .flat_map(|left| right.iter().map(move |right| format!("{left}{AND}{right}")));
    Ok(pairs.collect())
}

/// Rewrites a negative lookahead after a fixed prefix, which the regex engine lacks, as a negated test.
fn regex_pattern(regex: &str) -> String {
    let rewritten = regex.split_once("(?!").and_then(|(prefix, rest)| {
        let is_fixed = !prefix
            .strip_prefix('^')?
            .contains(['*', '+', '?', '{', '|', '(']);
        let is_whole = |end: &usize| {
            rest.get(..*end)
                .is_some_and(|it| regex_lite::Regex::new(it).is_ok())
        };
        let end = rest
            .match_indices(')')
            .map(|(end, _)| end)
            .take(16)
            .find(is_whole)?;
        let (excluded, rest) = (rest.get(..end)?, rest.get(end + 1..)?);
        is_fixed.then(|| format!("!/{prefix}(?:{excluded})/{AND}/{prefix}{rest}/"))
    });
    rewritten.unwrap_or_else(|| format!("/{regex}/"))
}
