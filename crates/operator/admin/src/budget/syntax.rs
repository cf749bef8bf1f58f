//! Budgets as people write them: `10k calls/day`.

use std::{fmt, str::FromStr};

use chancery_budget::{ALL_CONNECTIONS, DOLLAR, Unit};
use chancery_client::v1::{self, BudgetPeriod, ReservationRule, budget_key::Subject};

/// The subject of a budget that each person has separately.
pub const EACH_PERSON: &str = "each-person";
const MAX_LIMIT: u64 = 1_000_000_000_000_000;

/// Reads `10000`, `10,000`, `10k`, `1.5M` or `2B`. Without a suffix a point is refused, because
/// `10.000` means ten thousand in many countries.
pub fn amount(text: &str) -> Result<u64, String> {
    scaled(text, 0)
        .filter(|it| *it <= MAX_LIMIT)
        .ok_or_else(|| {
            format!(
                "`{text}` is not an amount: write a whole number from 0 to 10^15, such as 10000, \
             10,000, 10k or 1.5M"
            )
        })
}

/// Reads `20`, `0.50`, `1,500` or `1.5k` dollars, as nanodollars.
pub fn dollars(text: &str) -> Result<u64, String> {
    // `0,125` has a decimal comma, and must not be read as 125.
    scaled(text, 9).filter(|it| *it <= DOLLAR * DOLLAR && !text.starts_with("0,")).ok_or_else(|| {
        format!(
            "`{text}` is not an amount of dollars: write a number from 0 to a billion without a \
             currency sign, such as 20, 0.50 or 1.5k"
        )
    })
}

/// The number times 10^`decimals`, if that is whole.
fn scaled(text: &str, decimals: usize) -> Option<u64> {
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
    let padding = "0".repeat((zeros + decimals).checked_sub(fraction.len())?);
    let digits = format!("{}{fraction}{padding}", whole.replace([',', '_'], ""));
    let is_number = !first.is_empty() && digits.bytes().all(|it| it.is_ascii_digit());
    (digits.parse::<u64>().ok()).filter(|_| is_number && is_grouped)
}

/// A budget's unit and reset period, such as `calls/day`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Measure {
    unit: Unit,
    period: BudgetPeriod,
}

impl Measure {
    pub fn of(key: &v1::BudgetKey) -> Self {
        Self {
            unit: Unit::of(key),
            period: key.period(),
        }
    }

    pub fn key(self, subject: Subject, connection: &str) -> v1::BudgetKey {
        v1::BudgetKey {
            connection: connection.to_owned(),
            subject: Some(subject),
            unit: self.unit.number(),
            period: self.period.into(),
        }
    }

    pub const fn unit(self) -> Unit {
        self.unit
    }

    /// Reads a limit in this measure's unit.
    pub fn limit(self, text: &str) -> Result<u64, String> {
        match self.unit {
            Unit::Nanodollars => dollars(text),
            _ => amount(text),
        }
    }

    /// The connection of a budget. A money budget that names none covers all.
    pub fn connection(self, named: Option<&str>) -> Result<&str, String> {
        match named.unwrap_or(ALL_CONNECTIONS) {
            ALL_CONNECTIONS if self.unit != Unit::Nanodollars => Err(format!(
                "a budget of {} needs a connection: only one in usd can cover all",
                self.unit.name()
            )),
            name => Ok(name.strip_prefix("connection:").unwrap_or(name)),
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
        let mut all = Unit::KNOWN
            .into_iter()
            .flat_map(|unit| periods.map(|period| Self { unit, period }));
        all.find(|it| it.to_string().eq_ignore_ascii_case(text))
            .ok_or_else(|| {
                format!(
                    "`{text}` is not UNIT/PERIOD: write calls, tokens or usd, a slash, and hour, day or \
                     month, such as calls/day"
                )
            })
    }
}

impl fmt::Display for Measure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.unit.name(), self.period())
    }
}

/// The rules for reservations, by name.
pub const RULES: [(&str, ReservationRule); 3] = [
    ("incremental", ReservationRule::Incremental),
    ("worst-case", ReservationRule::WorstCase),
    ("requested", ReservationRule::Requested),
];

/// The name of a budget's rule for reservations. A budget of calls has none.
pub fn rule_of(budget: &v1::Budget) -> Option<&'static str> {
    budget
        .key
        .as_ref()
        .filter(|key| Unit::of(key) != Unit::Calls)?;
    let rule = budget
        .reservation
        .unwrap_or(ReservationRule::Requested.into());
    Some(
        RULES
            .iter()
            .find(|(_, known)| i32::from(*known) == rule)
            .map_or("unknown", |(name, _)| name),
    )
}

impl Measure {
    /// Reads the name of a rule for reservations.
    pub fn rule(self, name: &str) -> Result<ReservationRule, String> {
        match RULES.iter().find(|(known, _)| *known == name) {
            _ if self.unit == Unit::Calls => {
                Err("only a budget of tokens or money has a rule for reservations".to_owned())
            }
            Some((_, rule)) => Ok(*rule),
            None => Err(format!(
                "`{name}` is not a rule for reservations: write incremental, worst-case or requested"
            )),
        }
    }
}

/// Formats a budget's subject as `agent:ID`, `owner:NAME` or `each-person`.
pub fn subject_of(key: &v1::BudgetKey) -> String {
    match &key.subject {
        Some(Subject::Agent(id)) => format!("agent:{id}"),
        Some(Subject::Owner(name)) => format!("owner:{name}"),
        Some(Subject::EachPerson(_)) => EACH_PERSON.to_owned(),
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
    fn dollars_are_read_and_written_exactly() {
        for (text, expected) in [
            ("0", 0),
            ("20", 20 * DOLLAR),
            ("0.000000001", 1),
            ("10.5", 10_500_000_000),
        ] {
            assert_eq!(dollars(text), Ok(expected));
            assert_eq!(Unit::Nanodollars.amount(expected), text);
        }
        for bad in [
            "$20",
            "-1",
            "0,50",
            "0,125",
            "0.0000000001",
            "2B",
            "1e3",
            "",
        ] {
            assert!(dollars(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_measure_has_a_known_unit_and_period() {
        for text in ["calls/hour", "calls/day", "tokens/month"] {
            assert_eq!(text.parse::<Measure>().unwrap().to_string(), text);
        }
        for bad in ["calls", "calls/week", "dollars/day", "unknown/unknown"] {
            assert!(bad.parse::<Measure>().is_err(), "{bad}");
        }
    }
}
