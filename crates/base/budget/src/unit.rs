//! What a budget counts, and how its amounts are written.

use chancery_wire::v1::{BudgetKey, BudgetUnit, ExtendedBudgetUnit};

/// The `connection` of a money budget that covers all model APIs.
pub const ALL_CONNECTIONS: &str = "*";
/// One US dollar, in nanodollars.
pub const DOLLAR: u64 = 1_000_000_000;

/// The values of `BudgetKey.unit`, which the API spreads over two enums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Requests.
    Calls,
    /// Model tokens.
    Tokens,
    /// Billionths of a US dollar.
    Nanodollars,
    /// A unit of a later release.
    Unknown,
}

impl Unit {
    /// The units of this release.
    pub const KNOWN: [Self; 3] = [Self::Calls, Self::Tokens, Self::Nanodollars];

    /// The unit of a budget.
    #[must_use]
    pub fn of(key: &BudgetKey) -> Self {
        Self::KNOWN
            .into_iter()
            .find(|it| it.number() == key.unit)
            .unwrap_or(Self::Unknown)
    }

    /// The value for `BudgetKey.unit`.
    #[must_use]
    pub fn number(self) -> i32 {
        match self {
            Self::Calls => BudgetUnit::Calls.into(),
            Self::Tokens => BudgetUnit::Tokens.into(),
            Self::Nanodollars => ExtendedBudgetUnit::Nanodollars.into(),
            Self::Unknown => BudgetUnit::Unspecified.into(),
        }
    }

    /// The word that follows an [`amount`](Self::amount).
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Calls => "calls",
            Self::Tokens => "tokens",
            Self::Nanodollars => "usd",
            Self::Unknown => "unknown",
        }
    }

    /// An exact amount for a reader, such as `500`, `$5.00` or `$0.125`.
    #[must_use]
    pub fn exact(self, amount: u64) -> String {
        let number = self.amount(amount);
        match (self, number.split_once('.')) {
            (Self::Nanodollars, Some((whole, fraction))) => format!("${whole}.{fraction:0<2}"),
            (Self::Nanodollars, None) => format!("${number}.00"),
            _ => number,
        }
    }

    /// An exact amount with its unit, such as `500 calls` or `$5.00`.
    #[must_use]
    pub fn quantity(self, amount: u64) -> String {
        match self {
            Self::Nanodollars => self.exact(amount),
            _ => format!("{amount} {}", self.name()),
        }
    }

    /// An amount as an exact number of calls, tokens or dollars.
    #[must_use]
    pub fn amount(self, amount: u64) -> String {
        if self != Self::Nanodollars {
            return amount.to_string();
        }
        let text = format!("{}.{:09}", amount / DOLLAR, amount % DOLLAR);
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    }
}
