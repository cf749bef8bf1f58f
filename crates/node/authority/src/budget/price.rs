//! The prices by which gateways charge money budgets. Nodes store and compare them; only gateways
//! match patterns and compute costs.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chancery_credential::{ApiKind, ConnectionName, Revision};

use super::{Dollars, money};
use crate::command::details::Details;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::row::{Row, RowKey};
use crate::state::validate::{Broken, ensure};
use crate::transition::{Transition, refuse};

/// What [`PriceRate::prices`] and then [`RateDetails::prices`] are for, in order.
const ITEMS: [&str; 17] = [
    "input",
    "cached",
    "cache-write",
    "cache-write-1h",
    "input-audio",
    "output",
    "output-audio",
    "output-image",
    "web-search",
    "request",
    "input-image",
    "input-video",
    "cached-audio",
    "cached-image",
    "output-video",
    "file-search",
    "code-execution",
];
const MAX_RATES: usize = 256;
const MAX_TEXT_BYTES: usize = 256;
/// One list fits into a command.
const MAX_LIST_BYTES: usize = 768 << 10;
/// Gateways receive all lists in one message.
const MAX_TOTAL_BYTES: usize = 16 << 20;

/// The prices of the models at one connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PriceList {
    /// The primary key. The connection exists.
    pub connection: ConnectionName,
    /// A call has the price of the first model that matches. Never empty in a row.
    pub models: Vec<ModelPrice>,
    /// In a row, its last change. In a command, that of the row to replace, or 0 if there is none.
    pub revision: Revision,
    /// When the imported prices were current, in seconds since the Unix epoch.
    pub as_of: Option<u64>,
}

/// The prices of one model.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelPrice {
    /// Unique within its list.
    pub name: String,
    /// The model names that it applies to.
    pub patterns: Vec<String>,
    /// A call has the last rate whose conditions it meets. The first has none.
    pub rates: Vec<PriceRate>,
    /// Whether any of it was set by hand.
    pub is_manual: bool,
    /// The most output tokens of one response.
    pub max_output: Option<u64>,
    /// The most tokens that the model generates in a second while it sends none.
    pub tokens_per_second: Option<u64>,
}

/// Conditions, and the prices that apply under them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PriceRate {
    /// Empty for any tier.
    pub service_tier: String,
    /// Seconds since the Unix epoch.
    pub starts_at: u64,
    /// Seconds after midnight UTC.
    pub from_second_of_day: u32,
    /// The least number of input tokens.
    pub min_context: u64,
    /// Nanodollars per million units, in the order of the fields of the API's `PriceRate`.
    pub prices: [u64; 10],
    /// Further prices, and where each price comes from.
    pub details: Option<RateDetails>,
}

/// The rest of a [`PriceRate`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RateDetails {
    /// In the order of the fields of the API's `PriceDetails`.
    pub prices: [u64; 7],
    /// The items whose price is a default, with one bit for each of all the prices.
    pub assumed: u32,
    /// The items that were set by hand.
    pub manual: u32,
}

impl PriceRate {
    /// What gateways charge for each of [`ITEMS`].
    fn all_prices(&self) -> impl Iterator<Item = u64> + use<> {
        let [input, cached, _, _, _, output, ..] = self.prices;
        let defaults = [input, input, cached, cached, output, 0, 0];
        let further = self.details.map_or(defaults, |details| details.prices);
        self.prices.into_iter().chain(further)
    }

    fn conditions(&self) -> (&str, u64, u32, u64) {
        let Self {
            service_tier,
            starts_at,
            from_second_of_day,
            min_context,
            prices: _,
            details: _,
        } = self;
        (service_tier, *starts_at, *from_second_of_day, *min_context)
    }
}

/// A price for an approver. The text is replicated state, and must not change: for a rate without
/// details, a fee is that of a million uses.
fn text_of(item: &str, price: u64, has_details: bool) -> String {
    match (has_details, item) {
        (false, _) => Dollars(price).to_string(),
        (true, "web-search" | "request" | "file-search" | "code-execution") => {
            money(price / 1_000_000)
        }
        (true, _) => money(price),
    }
}

impl ModelPrice {
    fn without_details(&self) -> Self {
        let mut model = self.clone();
        (model.max_output, model.tokens_per_second) = (None, None);
        model.rates.iter_mut().for_each(|rate| rate.details = None);
        model
    }

    fn is_valid(&self) -> bool {
        let is_text = |text: &String| {
            (1..=MAX_TEXT_BYTES).contains(&text.len())
                && text.bytes().all(|it| (b' '..=b'~').contains(&it))
        };
        let tiers = self.rates.iter().map(|rate| &rate.service_tier);
        is_text(&self.name)
            && !self.patterns.is_empty()
            && self.patterns.iter().all(is_text)
            && tiers.filter(|tier| !tier.is_empty()).all(is_text)
            && self.rates.len() <= MAX_RATES
            && self
                .rates
                .first()
                .is_some_and(|rate| rate.conditions() == ("", 0, 0, 0))
    }

    /// The lowest price of each item under any conditions, for an approver.
    fn lowest(&self) -> String {
        let has_details = self.rates.iter().any(|rate| rate.details.is_some());
        let shown = ITEMS
            .iter()
            .take(if has_details { ITEMS.len() } else { 10 });
        let items = shown.enumerate().map(|(index, item)| {
            let prices = self
                .rates
                .iter()
                .filter_map(|rate| rate.all_prices().nth(index));
            (*item, prices.min().unwrap_or(0))
        });
        let items = Vec::from_iter(items);
        // Most kinds of tokens cost as much as the kind that their name begins with.
        let is_usual = |(item, price): &(&str, u64)| {
            let general = item
                .split_once('-')
                .and_then(|(general, _)| items.iter().find(|it| it.0 == general));
            has_details && general.is_some_and(|it| it.1 == *price)
        };
        let shown = items.iter().filter(|it| !is_usual(it));
        Vec::from_iter(
            shown.map(|(item, price)| format!("{item} {}", text_of(item, *price, has_details))),
        )
        .join(", ")
    }

    /// Describes how a call may cost less than under `old`, or be priced for the first time.
    fn reduction(&self, old: Option<&Self>) -> Option<String> {
        let Some(old) = old.filter(|old| old.patterns == self.patterns) else {
            return Some(format!(
                "matches {:?}, from {}",
                self.patterns,
                self.lowest()
            ));
        };
        let [before, after] = [old, self].map(|it| it.rates.iter().map(PriceRate::conditions));
        if !before.eq(after) {
            return Some(format!("has other tiers, from {}", self.lowest()));
        }
        let pairs = old.rates.iter().zip(&self.rates);
        let prices = pairs.flat_map(|(old, new)| {
            let has_details = old.details.is_some() || new.details.is_some();
            let items = ITEMS
                .iter()
                .take(if has_details { ITEMS.len() } else { 10 });
            let lower = items
                .zip(old.all_prices())
                .zip(new.all_prices())
                .filter(|((_, old), new)| new < old);
            lower.map(move |((item, old), new)| {
                let [new, old] = [new, old].map(|price| text_of(item, price, has_details));
                format!("{item} {new} (was {old})")
            })
        });
        let mut lower: Vec<_> = prices.collect();
        // A lower number makes calls reserve less. Only gateways know the defaults.
        for (name, old, new) in [
            ("max-output", old.max_output, self.max_output),
            (
                "tokens-per-second",
                old.tokens_per_second,
                self.tokens_per_second,
            ),
        ] {
            if old != new && old.zip(new).is_none_or(|(old, new)| new < old) {
                let text =
                    |it: Option<u64>| it.map_or_else(|| "default".to_owned(), |it| it.to_string());
                lower.push(format!("{name} {} (was {})", text(new), text(old)));
            }
        }
        (!lower.is_empty()).then(|| lower.join(", "))
    }
}

impl PriceList {
    /// Whether it has a date, a model's maximum output or speed, or a rate with details.
    pub(crate) fn has_details(&self) -> bool {
        self.as_of.is_some()
            || self.models.iter().any(|model| {
                model.max_output.or(model.tokens_per_second).is_some()
                    || model.rates.iter().any(|rate| rate.details.is_some())
            })
    }

    /// An older client drops the details of every model that it reads and writes back. This restores
    /// those of the models that it has not changed.
    pub fn keep_details_of(&mut self, stored: &Self) {
        if self.has_details() {
            return;
        }
        let known = BTreeMap::from_iter(stored.models.iter().map(|model| (&model.name, model)));
        let mut keeps_import = None;
        for model in &mut self.models {
            let same = known
                .get(&model.name)
                .filter(|known| known.without_details() == *model);
            if !model.is_manual {
                keeps_import = Some(keeps_import.unwrap_or(true) && same.is_some());
            }
            if let Some(same) = same {
                model.clone_from(same);
            }
        }
        self.as_of = stored.as_of.filter(|_| keeps_import == Some(true));
    }

    /// An upper bound of the list's encoded size.
    fn bytes(&self) -> usize {
        let model = |model: &ModelPrice| {
            let patterns = model.patterns.iter().map(|it| it.len() + 3);
            let rates = model
                .rates
                .iter()
                .map(|it| it.service_tier.len() + 144 + it.details.map_or(0, |_| 120));
            let limits = model
                .max_output
                .iter()
                .chain(&model.tokens_per_second)
                .count();
            model.name.len() + 10 + 11 * limits + patterns.chain(rates).sum::<usize>()
        };
        self.models.iter().map(model).sum()
    }

    fn check(&self) -> Result<(), Rejection> {
        let mut names = BTreeSet::new();
        if let Some(model) = self
            .models
            .iter()
            .find(|it| !it.is_valid() || !names.insert(&it.name))
        {
            let name: String = model.name.chars().take(64).collect();
            let why = format!(
                "model {name:?} needs a unique name and patterns of 1 to 256 printable ASCII \
                 characters, and 1 to 256 rates of which the first has no conditions"
            );
            return refuse(Reason::PricesInvalid, why);
        }
        match self.bytes() <= MAX_LIST_BYTES {
            true => Ok(()),
            false => refuse(Reason::PricesInvalid, "they take more than 768 KiB"),
        }
    }

    /// Describes each way in which this list may make a call cheaper than `old` does, or allow a call
    /// that was unpriced. Patterns can overlap, so removing or moving an entry counts too.
    pub(crate) fn reductions(&self, old: Option<&Self>) -> Vec<String> {
        let old = old.iter().flat_map(|old| &old.models).enumerate();
        let mut old: BTreeMap<_, _> = old.map(|(index, it)| (&it.name, (index, it))).collect();
        let (mut found, mut last_index) = (Vec::new(), 0);
        for model in &self.models {
            let (index, previous) = old.remove(&model.name).unzip();
            let is_moved = index.is_some_and(|index| index < last_index);
            last_index = index.unwrap_or(last_index);
            let moved = is_moved.then(|| "is matched later".to_owned());
            let changes = model.reduction(previous).into_iter().chain(moved);
            found.extend(changes.map(|change| format!("{:?} {change}", model.name)));
        }
        found.extend(old.keys().map(|name| format!("{name:?} is removed")));
        for text in &mut found {
            if let Some((end, _)) = text.char_indices().nth(2_048) {
                text.replace_range(end.., " ...");
            }
        }
        found
    }

    /// Counts the models for the audit log, and names the first prices that were set by hand.
    pub(crate) fn describe(&self, details: &mut Details) {
        details.field("models", self.models.len());
        for model in self
            .models
            .iter()
            .filter(|it| it.is_manual && it.is_valid())
            .take(16)
        {
            let price = details.word(format_args!("{}: {}", model.name, model.lowest()));
            details.field("manual", price);
        }
    }

    /// Writes the row's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            connection,
            models,
            revision,
            as_of,
        } = self;
        out.text(connection.as_str());
        out.u64(revision.0);
        out.list(models, |out, model| {
            let ModelPrice {
                name,
                patterns,
                rates,
                is_manual,
                max_output: _,
                tokens_per_second: _,
            } = model;
            out.text(name);
            out.flag(*is_manual);
            out.list(patterns, |out, pattern| out.text(pattern));
            out.list(rates, |out, rate| {
                let (service_tier, starts_at, from_second_of_day, min_context) = rate.conditions();
                out.text(service_tier);
                out.u64(starts_at);
                out.u32(from_second_of_day);
                out.u64(min_context);
                out.list(&rate.prices, |out, price| out.u64(*price));
            });
        });
        // Omitted when absent, so that stored rows keep their digest.
        if !self.has_details() {
            return;
        }
        let optional = |out: &mut Canonical, number: &Option<u64>| {
            out.list(number.as_slice(), |out, number| out.u64(*number));
        };
        optional(out, as_of);
        out.list(models, |out, model| {
            optional(out, &model.max_output);
            optional(out, &model.tokens_per_second);
            out.list(&model.rates, |out, rate| {
                out.list(rate.details.as_slice(), |out, details| {
                    let RateDetails {
                        prices,
                        assumed,
                        manual,
                    } = details;
                    out.list(prices, |out, price| out.u64(*price));
                    out.u32(*assumed);
                    out.u32(*manual);
                });
            });
        });
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        ensure(
            self.revision <= state.revision()
                && state.current_connection(&self.connection).is_some()
                && !self.models.is_empty()
                && self.check().is_ok(),
            format_args!(
                "the stored prices of connection {} are invalid",
                self.connection
            ),
        )
    }
}

impl State {
    /// The prices at a connection, if it has any.
    #[must_use]
    pub fn prices(&self, connection: &ConnectionName) -> Option<&Arc<PriceList>> {
        self.tables.prices.get(connection)
    }
}

impl Transition<'_> {
    pub(crate) fn put_prices(&mut self, list: &PriceList) -> Result<Answer, Rejection> {
        list.check()?;
        let name = &list.connection;
        let Some(connection) = self.state.current_connection(name) else {
            return refuse(Reason::ConnectionUnknown, name);
        };
        if connection.spec.kind() == ApiKind::Mcp {
            return refuse(
                Reason::PricesInvalid,
                "an MCP server reports no model tokens",
            );
        }
        if self
            .state
            .prices(name)
            .map_or(Revision(0), |it| it.revision)
            != list.revision
        {
            return refuse(Reason::PricesChanged, name);
        }
        let others = self
            .state
            .tables
            .prices
            .values()
            .filter(|it| it.connection != *name);
        if others.map(|it| it.bytes()).sum::<usize>() + list.bytes() > MAX_TOTAL_BYTES {
            return refuse(
                Reason::PricesInvalid,
                "those of all connections would exceed 16 MiB",
            );
        }
        if list.models.is_empty() {
            self.remove_prices_at(name);
        } else {
            let revision = self.revision;
            self.put(Row::Prices(Arc::new(PriceList {
                revision,
                ..list.clone()
            })));
        }
        self.emit(Event::ConnectionsChanged);
        Ok(Answer::Nothing)
    }

    pub(crate) fn remove_prices_at(&mut self, connection: &ConnectionName) {
        if self.state.prices(connection).is_some() {
            self.erase(RowKey::Prices(connection.clone()));
        }
    }
}
