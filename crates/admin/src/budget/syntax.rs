//! Budgets as people write them: `10k calls/day`.

use std::{fmt, str::FromStr};

use chancery_client::v1::{self, BudgetPeriod, BudgetUnit, budget_key::Subject};

const MAX_LIMIT: u64 = 1_000_000_000_000_000;

/// Reads `10000`, `10,000`, `10k`, `1.5M` or `2B`. Without a suffix a point is refused, because
/// `10.000` means ten thousand in many countries.
pub fn amount(text: &str) -> Result<u64, String> {
    let parse = || {
        let number = text
            .strip_suffix(|it: char| it.is_ascii_alphabetic())
            .unwrap_or(text);
        let zeros: usize = match text.get(number.len()..)? {
            "" => 0,
            "k" | "K" => 3,
            "m" | "M" => 6,
            "b" | "B" => 9,
            _ => return None,
        };
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let mut groups = whole.split([',', '_']);
        let first = groups.next()?;
        let is_grouped = first == whole || (first.len() <= 3 && groups.all(|it| it.len() == 3));
        let padding = "0".repeat(zeros.checked_sub(fraction.len())?);
        let digits = format!("{}{fraction}{padding}", whole.replace([',', '_'], ""));
        let is_number = !first.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
        (digits.parse::<u64>().ok()).filter(|it| is_number && is_grouped && *it <= MAX_LIMIT)
    };
    parse().ok_or_else(|| {
        format!(
            "`{text}` is not an amount: write a whole number from 0 to 10^15, such as 10000, \
             10,000, 10k or 1.5M"
        )
    })
}

/// A budget's unit and reset period, such as `calls/day`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measure {
    unit: BudgetUnit,
    period: BudgetPeriod,
}

impl Measure {
    pub fn of(key: &v1::BudgetKey) -> Self {
        Self {
            unit: key.unit(),
            period: key.period(),
        }
    }

    pub fn key(self, subject: Subject, connection: &str) -> v1::BudgetKey {
        // Grants name the connection with this prefix.
        let connection = connection.strip_prefix("connection:").unwrap_or(connection);
        v1::BudgetKey {
            connection: connection.to_owned(),
            subject: Some(subject),
            unit: self.unit.into(),
            period: self.period.into(),
        }
    }

    pub const fn unit(self) -> &'static str {
        match self.unit {
            BudgetUnit::Calls => "calls",
            BudgetUnit::Tokens => "tokens",
            BudgetUnit::Unspecified => "unknown",
        }
    }

    pub const fn period(self) -> &'static str {
        match self.period {
            BudgetPeriod::Hour => "hour",
            BudgetPeriod::Day => "day",
            BudgetPeriod::Month => "month",
            BudgetPeriod::Unspecified => "unknown",
        }
    }
}

impl FromStr for Measure {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let periods = [BudgetPeriod::Hour, BudgetPeriod::Day, BudgetPeriod::Month];
        let mut all = [BudgetUnit::Calls, BudgetUnit::Tokens]
            .into_iter()
            .flat_map(|unit| periods.map(|period| Self { unit, period }));
        all.find(|it| it.to_string().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                format!(
                    "`{text}` is not UNIT/PERIOD: write calls or tokens, a slash, and hour, day or \
                     month, such as calls/day"
                )
            })
    }
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.unit(), self.period())
    }
}

/// Formats a budget's subject as `agent:ID` or `owner:NAME`.
pub fn subject_of(key: &v1::BudgetKey) -> String {
    match &key.subject {
        Some(Subject::Agent(id)) => format!("agent:{id}"),
        Some(Subject::Owner(name)) => format!("owner:{name}"),
        None => "unknown".to_owned(),
    }
}

/// A unique name for a budget, such as `owner:research openai tokens/month`.
pub fn describe(key: &v1::BudgetKey) -> String {
    format!(
        "{} {} {}",
        subject_of(key),
        key.connection,
        Measure::of(key)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn amounts_parse_with_separators_and_suffixes_and_malformed_ones_are_rejected() {
        for (text, expected) in [
            ("0", 0),
            ("10000", 10_000),
            ("10,000", 10_000),
            ("1_000_000", 1_000_000),
            ("10k", 10_000),
            ("1.5M", 1_500_000),
            ("1,000,000B", MAX_LIMIT),
        ] {
            assert_eq!(amount(text), Ok(expected), "{text}");
        }
        for bad in "k -1 +1 10.000 1,5M 1,00 ,100 1000,000 .5k 1.2345k 1e3 5kk 5é 1000001B \
                    99999999999999999999999"
            .split_whitespace()
            .chain([""])
        {
            assert!(amount(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_budget_measure_parses_only_with_a_known_unit_and_period() {
        for text in ["calls/hour", "calls/day", "tokens/month"] {
            assert_eq!(text.parse::<Measure>().unwrap().to_string(), text);
        }
        for bad in ["calls", "calls/week", "dollars/day", "unknown/unknown"] {
            assert!(bad.parse::<Measure>().is_err(), "{bad}");
        }
    }
}
