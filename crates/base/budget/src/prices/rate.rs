//! The prices of one rate, by item, and the defaults for those that are not known.

use chancery_wire::v1::{PriceDetails, PriceItem as Item, PriceRate};

use crate::{DOLLAR, Usage};

const MILLION: u64 = 1_000_000;

/// Every item. Each comes after those from which its default is derived.
pub const ITEMS: [Item; 17] = [
    Item::Input,
    Item::Cached,
    Item::CacheWrite,
    Item::CacheWriteHour,
    Item::InputAudio,
    Item::Output,
    Item::OutputAudio,
    Item::OutputImage,
    Item::WebSearch,
    Item::Request,
    Item::InputImage,
    Item::InputVideo,
    Item::CachedAudio,
    Item::CachedImage,
    Item::OutputVideo,
    Item::FileSearch,
    Item::CodeExecution,
];

/// A set of items, with one bit for each of [`ITEMS`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Items(pub u32);

impl Items {
    const fn bit(item: Item) -> u32 {
        (1 << item as u32) >> 1
    }

    /// Whether the set has the item.
    #[must_use]
    pub const fn has(self, item: Item) -> bool {
        self.0 & Self::bit(item) != 0
    }

    /// Adds or removes an item.
    pub const fn set(&mut self, item: Item, is_member: bool) {
        self.0 &= !Self::bit(item);
        if is_member {
            self.0 |= Self::bit(item);
        }
    }

    /// The members, in order.
    pub fn iter(self) -> impl Iterator<Item = Item> {
        ITEMS.into_iter().filter(move |item| self.has(*item))
    }
}

impl FromIterator<Item> for Items {
    fn from_iter<T: IntoIterator<Item = Item>>(items: T) -> Self {
        Self(
            items
                .into_iter()
                .fold(0, |bits, item| bits | Self::bit(item)),
        )
    }
}

/// An item's name in options and files.
#[must_use]
pub const fn item_name(item: Item) -> &'static str {
    match item {
        Item::Unspecified => "unknown",
        Item::Input => "input",
        Item::Cached => "cached",
        Item::CacheWrite => "cache-write",
        Item::CacheWriteHour => "cache-write-1h",
        Item::InputAudio => "input-audio",
        Item::Output => "output",
        Item::OutputAudio => "output-audio",
        Item::OutputImage => "output-image",
        Item::WebSearch => "per-search",
        Item::Request => "per-request",
        Item::InputImage => "input-image",
        Item::InputVideo => "input-video",
        Item::CachedAudio => "cached-audio",
        Item::CachedImage => "cached-image",
        Item::OutputVideo => "output-video",
        Item::FileSearch => "per-file-search",
        Item::CodeExecution => "per-code-execution",
    }
}

/// The factor from the price that people state to the stored one. A fee is stated for one use, and
/// any other price for a million tokens.
#[must_use]
pub const fn item_scale(item: Item) -> u64 {
    match item {
        Item::WebSearch | Item::Request | Item::FileSearch | Item::CodeExecution => MILLION,
        _ => 1,
    }
}

/// The item that includes this one, if a provider does not price them apart.
pub(super) const fn parent(item: Item) -> Option<Item> {
    Some(match item {
        Item::Cached
        | Item::CacheWrite
        | Item::InputAudio
        | Item::InputImage
        | Item::InputVideo => Item::Input,
        Item::CacheWriteHour => Item::CacheWrite,
        Item::CachedAudio | Item::CachedImage => Item::Cached,
        Item::OutputAudio | Item::OutputImage | Item::OutputVideo => Item::Output,
        _ => return None,
    })
}

/// The prices of a `PriceRate`, in nanodollars per million units.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rate {
    amounts: [u64; ITEMS.len()],
    /// The items whose price is a default.
    pub assumed: Items,
    /// The items that were set by hand.
    pub manual: Items,
}

/// What a call costs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Priced {
    /// The cost.
    pub nanodollars: u64,
    /// Whether a part of the usage had no known price.
    pub is_partial: bool,
}

impl Priced {
    pub(super) const fn plus(self, other: Self) -> Self {
        Self {
            nanodollars: self.nanodollars.saturating_add(other.nanodollars),
            is_partial: self.is_partial || other.is_partial,
        }
    }
}

impl Rate {
    /// Reads a rate. One without details keeps the costs that it had before there were any.
    #[must_use]
    pub fn of(rate: &PriceRate) -> Self {
        let first = [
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
        ];
        if let Some(it) = &rate.details {
            let further = [
                it.input_image,
                it.input_video,
                it.cached_audio,
                it.cached_image,
                it.output_video,
                it.file_search,
                it.code_execution,
            ];
            return Self {
                assumed: it.assumed().collect(),
                manual: it.manual().collect(),
                ..Self::join(first, further)
            };
        }
        let mut joined = Self::join(
            first,
            [
                rate.input,
                rate.input,
                rate.cached,
                rate.cached,
                rate.output,
                0,
                0,
            ],
        );
        joined.assumed = Items::from_iter([Item::FileSearch, Item::CodeExecution]);
        joined.assumed.set(Item::WebSearch, rate.web_search == 0);
        joined.assumed.set(Item::Cached, rate.cached == rate.input);
        joined.assumed.set(
            Item::CacheWriteHour,
            rate.cache_write_hour == rate.cache_write,
        );
        joined
    }

    /// The rate with the prices of a `PriceRate` and of its details, in the order of their fields.
    #[must_use]
    pub fn join(first: [u64; 10], further: [u64; 7]) -> Self {
        let mut amounts = first.into_iter().chain(further);
        Self {
            amounts: ITEMS.map(|_| amounts.next().unwrap_or(0)),
            ..Self::default()
        }
    }

    /// The inverse of [`join`](Self::join).
    #[must_use]
    pub const fn split(&self) -> ([u64; 10], [u64; 7]) {
        let ([first @ .., _, _, _, _, _, _, _], [_, _, _, _, _, _, _, _, _, _, further @ ..]) =
            (self.amounts, self.amounts);
        (first, further)
    }

    /// Replaces the prices of `rate`, and keeps its conditions.
    pub fn write(&self, rate: &mut PriceRate) {
        let mut it = PriceDetails {
            assumed: self.assumed.iter().map(i32::from).collect(),
            manual: self.manual.iter().map(i32::from).collect(),
            ..PriceDetails::default()
        };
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
            it.input_image,
            it.input_video,
            it.cached_audio,
            it.cached_image,
            it.output_video,
            it.file_search,
            it.code_execution,
        ] = self.amounts;
        rate.details = Some(it);
    }

    /// An item's price.
    #[must_use]
    pub fn get(&self, item: Item) -> u64 {
        self.amounts
            .get((item as usize).wrapping_sub(1))
            .copied()
            .unwrap_or(0)
    }

    pub(super) fn put(&mut self, item: Item, amount: u64) {
        if let Some(slot) = self.amounts.get_mut((item as usize).wrapping_sub(1)) {
            *slot = amount;
        }
    }

    /// Whether input, output and requests cost nothing.
    #[must_use]
    pub fn is_free(&self) -> bool {
        [Item::Input, Item::Output, Item::Request]
            .iter()
            .all(|item| self.get(*item) == 0)
    }

    /// What is charged for an item whose price is not known. The multiple for long caching and the
    /// fees are those that Anthropic and OpenAI publish, with the dearest search of the latter.
    pub(super) fn default_for(&self, item: Item) -> u64 {
        let fee = |millidollars: u64| match self.get(Item::Input).max(self.get(Item::Output)) {
            0 => 0,
            _ => millidollars * (DOLLAR / 1_000) * MILLION,
        };
        match item {
            Item::CacheWriteHour => self
                .get(Item::Input)
                .saturating_mul(2)
                .max(self.get(Item::CacheWrite)),
            Item::CachedAudio if self.assumed.has(Item::Cached) => self.get(Item::InputAudio),
            Item::CachedImage if self.assumed.has(Item::Cached) => self.get(Item::InputImage),
            Item::WebSearch => fee(25),
            Item::FileSearch => fee(25) / 10,
            Item::CodeExecution => fee(30),
            _ => parent(item).map_or(0, |parent| self.get(parent)),
        }
    }

    /// A rate of which nothing is known.
    pub(super) fn unknown() -> Self {
        Self {
            assumed: ITEMS
                .into_iter()
                .filter(|item| *item != Item::Request)
                .collect(),
            ..Self::default()
        }
    }

    /// Makes this the start of a new tier. Fees carry over, but the prices of tokens are not known.
    pub(super) fn inherit(&mut self) {
        for item in ITEMS.into_iter().filter(|item| parent(*item).is_some()) {
            self.assumed.set(item, true);
            self.manual.set(item, false);
        }
    }

    /// Sets some prices by hand. The others stay, except that a default follows its source.
    pub(super) fn overlay(&mut self, prices: &[(Item, u64)]) {
        let before = *self;
        for item in ITEMS {
            let is_derived = parent(item).is_some() && before.get(item) == before.default_for(item);
            if let Some((_, amount)) = prices.iter().rfind(|(given, _)| *given == item) {
                self.put(item, *amount);
                self.manual.set(item, true);
                self.assumed.set(item, false);
            } else if !before.manual.has(item)
                && ![Item::Input, Item::Output].contains(&item)
                && (is_derived || before.assumed.has(item))
            {
                self.put(item, self.default_for(item));
            }
        }
    }

    /// Rounds up to a whole nanodollar, once for all items.
    pub(super) fn cost(&self, usage: &Usage, requests: u64) -> Priced {
        let (mut total, mut is_partial) = (0_u128, false);
        for (item, count) in usage
            .counts()
            .into_iter()
            .chain([(Item::Request, requests)])
        {
            total = total.saturating_add(u128::from(count) * u128::from(self.get(item)));
            is_partial |= count > 0 && self.assumed.has(item) && !self.is_free();
        }
        Priced {
            nanodollars: u64::try_from(total.div_ceil(MILLION.into())).unwrap_or(u64::MAX),
            is_partial,
        }
    }
}
