//! Reads the JSON format of genai-prices: an array of providers, or an object with `providers`.
//!
//! There, dates, times of day, service tiers and context tiers each override single prices. The import
//! resolves every combination into a complete rate, so that gateways only have to pick one.

use std::collections::{BTreeMap, BTreeSet};

use chancery_wire::v1::{ModelPrice, PriceItem as Item, PriceRate};
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::Value;

use super::{
    DAY, ITEMS, Prices, Rate,
    clause::{Clause, MAX_COMBINATIONS, regex_pattern},
    pattern::{AND, Pattern},
    rate::parent,
};

/// Bounds the time of an import in which nearly every model is skipped.
const MAX_EXCLUDED: usize = 256;
/// The key of each price. A model with any other key is not imported.
const KEYS: [(&str, Item); 18] = [
    ("input_mtok", Item::Input),
    ("cache_read_mtok", Item::Cached),
    ("cache_write_5m_mtok", Item::CacheWrite),
    ("cache_write_mtok", Item::CacheWrite),
    ("cache_write_1h_mtok", Item::CacheWriteHour),
    ("input_audio_mtok", Item::InputAudio),
    ("input_image_mtok", Item::InputImage),
    ("input_video_mtok", Item::InputVideo),
    ("cache_audio_read_mtok", Item::CachedAudio),
    ("cache_image_read_mtok", Item::CachedImage),
    ("output_mtok", Item::Output),
    ("output_audio_mtok", Item::OutputAudio),
    ("output_image_mtok", Item::OutputImage),
    ("output_video_mtok", Item::OutputVideo),
    ("web_searches_kcount", Item::WebSearch),
    ("storage_searches_kcount", Item::FileSearch),
    ("code_executions_kcount", Item::CodeExecution),
    ("requests_kcount", Item::Request),
];
/// In this format, a general price covers every kind of its tokens. The absence of these says nothing.
const UNKNOWN_IF_ABSENT: [Item; 5] = [
    Item::Cached,
    Item::CacheWriteHour,
    Item::WebSearch,
    Item::FileSearch,
    Item::CodeExecution,
];
/// The members of a model that are read, or that are only notes.
const MEMBERS: [&str; 13] = [
    "id",
    "match",
    "prices",
    "price_variants",
    "context_window",
    "name",
    "description",
    "deprecated",
    "removed",
    "collapse",
    "price_comments",
    "price_discrepancies",
    "prices_checked",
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
    /// The models that have a price for input but not for output, or the reverse. The missing price
    /// counts as zero, which is right for embedding models.
    pub incomplete: Vec<String>,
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

type PriceMap = BTreeMap<String, Option<Price>>;

#[derive(Deserialize)]
#[serde(untagged, expecting = "its prices have an unknown form")]
enum Standard {
    Always(PriceMap),
    Conditional(Vec<Conditional>),
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Conditional {
    constraint: Option<Constraint>,
    #[serde(default)]
    when: BTreeMap<String, String>,
    prices: PriceMap,
}

#[derive(Deserialize)]
#[serde(untagged, deny_unknown_fields)]
enum Price {
    Flat(Nanodollars),
    Tiered { base: Nanodollars, tiers: Vec<Tier> },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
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

    /// The most recent date on which, according to the file, any price was checked, in seconds
    /// since the Unix epoch.
    #[must_use]
    pub fn last_checked(&self) -> Option<u64> {
        let models = self.0.iter().flat_map(|provider| &provider.models);
        let days = models.filter_map(|model| model.get("prices_checked")?.as_str());
        let times = days.filter_map(|day| format!("{day}T00:00Z").parse::<Timestamp>().ok());
        times.max()?.as_second().try_into().ok()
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
                // A reseller does not offer the service tiers of a model's own provider, except that
                // Azure has OpenAI's.
                let with_variants = provider.id == id || [id, &provider.id] == ["azure", "openai"];
                match convert(value, with_variants, now) {
                    Ok((mut model, is_complete)) => {
                        imported
                            .incomplete
                            .extend((!is_complete).then(|| model.name.clone()));
                        exclude(&mut model, &imported.skipped);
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

/// Keeps the models that were skipped from getting the price of a later, wider pattern.
fn exclude(model: &mut ModelPrice, skipped: &[(String, String)]) {
    let Some(Ok(prices)) = (!skipped.is_empty()).then(|| Prices::new(std::slice::from_ref(model)))
    else {
        return;
    };
    let names = skipped
        .iter()
        .take(MAX_EXCLUDED)
        .map(|(name, _)| name.to_ascii_lowercase());
    for name in names.filter(|name| {
        prices.find(name).is_some() && !model.name.to_ascii_lowercase().starts_with(name)
    }) {
        if !name.contains(['*', '&']) && !name.starts_with('/') {
            model
                .patterns
                .iter_mut()
                .for_each(|pattern| pattern.extend([AND, "!", &name, "*"]));
        }
    }
}

/// Converts one model's entry in the price file. Also returns whether the entry is complete: false
/// if it has an input price without an output price, or the reverse.
fn convert(value: &Value, with_variants: bool, now: u64) -> Result<(ModelPrice, bool), String> {
    let mut members = value.as_object().into_iter().flatten();
    if let Some((name, _)) =
        members.find(|(name, it)| !it.is_null() && !MEMBERS.contains(&name.as_str()))
    {
        return Err(format!("it has the unknown member `{name:.64}`"));
    }
    let model = Model::deserialize(value).map_err(|error| error.to_string())?;
    let standard = match model.prices {
        Standard::Always(prices) => vec![Conditional {
            prices,
            ..Conditional::default()
        }],
        Standard::Conditional(list) => list,
    };
    let mut variants = model.price_variants.unwrap_or_default();
    standard
        .iter()
        .chain(&variants)
        .try_for_each(Conditional::check)?;
    variants.retain(|it| with_variants && it.service_tier().is_some());
    let converted = ModelPrice {
        name: model.id,
        patterns: model.clause.patterns()?,
        rates: rates(&standard, &variants, now)?,
        ..Default::default()
    };
    let has = |it: &Conditional, key| it.prices.get(key).is_some_and(Option::is_some);
    let is_complete = (standard.iter()).all(|it| has(it, "input_mtok") == has(it, "output_mtok"));
    Ok((converted, is_complete))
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
            let base = base.ok_or("it has no prices")?;
            let overrides = variants.iter().filter(|it| it.service_tier() == Some(tier));
            let layers: Vec<_> = overrides.filter(is_active).chain([base]).collect();
            for &context in &contexts {
                let prices = resolve(&layers, context);
                if context > 0 && rates.last().map(Rate::of) == Some(prices) {
                    continue;
                }
                let mut rate = PriceRate {
                    service_tier: tier.to_owned(),
                    starts_at: date,
                    from_second_of_day: second as u32,
                    min_context: context,
                    ..Default::default()
                };
                prices.write(&mut rate);
                rates.push(rate);
            }
        }
    }
    Ok(rates)
}

/// Each price comes from the first layer that has it.
fn resolve(layers: &[&Conditional], context: u64) -> Rate {
    let mut rate = Rate::default();
    for item in ITEMS {
        let mut keys = KEYS.iter().filter(|(_, of)| *of == item);
        let stated = keys.find_map(|&(key, _)| {
            let price = layers.iter().find_map(|it| it.prices.get(key)?.as_ref())?;
            let scale = if key.ends_with("_kcount") { 1_000 } else { 1 };
            Some(price.at(context) * scale)
        });
        let is_unknown = UNKNOWN_IF_ABSENT.contains(&item)
            || parent(item).is_some_and(|it| rate.assumed.has(it));
        rate.assumed.set(item, stated.is_none() && is_unknown);
        rate.put(item, stated.unwrap_or_else(|| rate.default_for(item)));
    }
    rate
}

impl Price {
    fn at(&self, context: u64) -> u64 {
        match self {
            Self::Flat(price) => price.0,
            Self::Tiered { base, tiers } => {
                let reached = tiers.iter().filter(|it| context > it.start);
                reached
                    .max_by_key(|it| it.start)
                    .map_or(base.0, |it| it.price.0)
            }
        }
    }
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

    /// Refuses what would be billed and not charged. A model without any price is free.
    fn check(&self) -> Result<(), String> {
        let is_batch = self.when.get("processing").is_some_and(|it| it == "batch");
        if !self.when.is_empty() && !is_batch && self.service_tier().is_none() {
            return Err("one of its prices has an unknown condition".to_owned());
        }
        let mut keys = self.prices.iter().filter(|(_, price)| price.is_some());
        match keys.find(|(key, _)| !is_batch && KEYS.iter().all(|(known, _)| known != key)) {
            Some((key, _)) => Err(format!(
                "it is priced by `{key:.64}`, which gateways cannot count"
            )),
            None => Ok(()),
        }
    }
}
