//! Parses and formats durations and timestamps.

use std::{
    fmt,
    str::FromStr,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

pub use chancery_machine::Rfc3339;
use jiff::{
    Timestamp,
    civil::DateTime,
    fmt::{friendly::SpanParser, rfc2822},
    tz::TimeZone,
};

use crate::Failure;

// Jiff gives these units no length without a date. A month is 30.44 days, and a year 365.25.
const DAY_S: u32 = 86_400;
const MONTH_S: u32 = 2_630_016;
const YEAR_S: u32 = 31_557_600;

/// The current time, in seconds since the Unix epoch.
pub fn now() -> u64 {
    UNIX_EPOCH.elapsed().map_or(0, |it| it.as_secs())
}

/// A duration with its unit: `5m`, `2s`, `90d`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DurationArg(pub Duration);

impl DurationArg {
    /// The duration in whole seconds. A fraction of a second is an error, and is not rounded.
    pub fn whole_seconds(self, what: &str) -> Result<u64, Failure> {
        if self.0.subsec_nanos() != 0 {
            return Err(Failure::usage(format_args!(
                "{what} must be a whole number of seconds, not {self}"
            )));
        }
        Ok(self.0.as_secs())
    }

    /// The duration in milliseconds.
    pub fn milliseconds(self, what: &str) -> Result<u64, Failure> {
        u64::try_from(self.0.as_millis())
            .map_err(|_| Failure::usage(format_args!("{what} is too long: {self}")))
    }
}

impl FromStr for DurationArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        check_unit(text)?;
        sum_of_terms(text)
            .map(Self)
            .map_err(|why| format!("{why}; give a duration with a unit, such as 5m or 2s"))
    }
}

/// Adds up terms such as `1h` and `30m`. Jiff reads them one at a time, because it would refuse
/// `30m 1h`, and a fraction in any term but the last.
fn sum_of_terms(text: &str) -> Result<Duration, &'static str> {
    let mut sum = Duration::ZERO;
    let mut rest = text;
    if text == "0" {
        return Ok(sum);
    }
    loop {
        let (number, tail) =
            rest.split_at(rest.find(char::is_alphabetic).ok_or("a unit is missing")?);
        rest = tail.trim_start_matches(char::is_alphabetic);
        let unit = tail.strip_suffix(rest).unwrap_or(tail);
        sum = sum
            .checked_add(term(number.trim(), unit)?)
            .ok_or("the duration is too long")?;
        if rest.trim().is_empty() {
            return Ok(sum);
        }
    }
}

fn term(number: &str, unit: &str) -> Result<Duration, &'static str> {
    if number.starts_with('-') {
        return Err("a duration cannot be negative");
    }
    // Jiff would read `1,000s` as one second.
    if number.contains(',') {
        return Err("a number cannot contain a comma");
    }
    let (unit, factor) = match unit {
        "d" | "day" | "days" => ("s", DAY_S),
        "w" | "wk" | "wks" | "week" | "weeks" => ("s", 7 * DAY_S),
        "month" | "months" => ("s", MONTH_S),
        "y" | "yr" | "yrs" | "year" | "years" => ("s", YEAR_S),
        unit => (unit, 1),
    };
    let parsed =
        SpanParser::new().parse_unsigned_duration(format!("{number}{unit}").replace(' ', ""));
    let parsed = parsed.map_err(|_| "a number or a unit is not valid")?;
    parsed.checked_mul(factor).ok_or("the duration is too long")
}

/// Refuses the unit `M`, which means months to some programs and minutes to most people.
fn check_unit(text: &str) -> Result<(), String> {
    match text
        .split(|it: char| !it.is_alphabetic())
        .any(|unit| unit == "M")
    {
        true => Err("the unit `M` is ambiguous: write `m` for minutes, or `months`".to_owned()),
        false => Ok(()),
    }
}

/// Writes `1year 2months 3days 4h 5m`. Scripts may read this form, which jiff does not print.
impl fmt::Display for DurationArg {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const SECOND: u128 = 1_000_000_000;
        let mut left = self.0.as_nanos();
        if left == 0 {
            return f.write_str("0s");
        }
        let mut separator = "";
        for (nanos, unit, plural) in [
            (u128::from(YEAR_S) * SECOND, "year", "s"),
            (u128::from(MONTH_S) * SECOND, "month", "s"),
            (u128::from(DAY_S) * SECOND, "day", "s"),
            (3_600 * SECOND, "h", ""),
            (60 * SECOND, "m", ""),
            (SECOND, "s", ""),
            (1_000_000, "ms", ""),
            (1_000, "us", ""),
            (1, "ns", ""),
        ] {
            match left / nanos {
                0 => continue,
                1 => write!(f, "{separator}1{unit}")?,
                count => write!(f, "{separator}{count}{unit}{plural}")?,
            }
            left %= nanos;
            separator = " ";
        }
        Ok(())
    }
}

/// Why a text could not be read as an instant.
#[derive(Debug)]
enum InvalidInstant {
    /// The text is a timestamp, but is ambiguous or unsupported. The value is the error message.
    Unusable(String),
    /// The text is not in any supported timestamp format.
    OtherFormat,
}

/// Reads an instant as `date` and other programs print it: RFC 3339 with any offset, or
/// RFC 2822. Without an offset it is in this machine's time zone (`TZ`).
fn read_instant(text: &str) -> Result<SystemTime, InvalidInstant> {
    let text = text.trim();
    let at = if let Ok(at) = text.parse::<Timestamp>() {
        at
    } else if let Ok(local) = text.parse::<DateTime>() {
        let at = time_zone()?.to_ambiguous_timestamp(local).unambiguous();
        at.map_err(|_| {
            InvalidInstant::Unusable(format!(
                "{local} does not exist or is ambiguous in this time zone, because the clocks \
                 change then; add a UTC offset, such as {local}+01:00"
            ))
        })?
    } else if let Ok(at) = rfc2822::parse(text) {
        at.timestamp()
    } else {
        return Err(InvalidInstant::OtherFormat);
    };
    if at < Timestamp::UNIX_EPOCH {
        return Err(InvalidInstant::Unusable(
            "the time is before 1970, which is not supported".to_owned(),
        ));
    }
    SystemTime::try_from(at).map_err(|it| InvalidInstant::Unusable(it.to_string()))
}

/// This machine's time zone. Without a configured zone it is UTC.
fn time_zone() -> Result<TimeZone, InvalidInstant> {
    let configured = std::env::var("TZ").unwrap_or_default();
    match TimeZone::try_system() {
        Ok(zone) => Ok(zone),
        Err(_) if configured.is_empty() => Ok(TimeZone::UTC),
        Err(_) => Err(InvalidInstant::Unusable(format!(
            "the time zone `{configured}` (TZ) is unknown on this machine; add a UTC offset to \
             the time, or Z for UTC"
        ))),
    }
}

/// Reads an instant or a duration.
fn timestamp_or_duration<T>(
    text: &str,
    at: fn(SystemTime) -> T,
    duration: fn(Duration) -> T,
    example: &str,
) -> Result<T, String> {
    match read_instant(text) {
        Ok(instant) => Ok(at(instant)),
        Err(InvalidInstant::Unusable(why)) => Err(why),
        Err(InvalidInstant::OtherFormat) => {
            check_unit(text)?;
            sum_of_terms(text).map(duration).map_err(|_| {
                format!(
                    "give a timestamp such as 2027-01-31T00:00:00Z (omit the Z for local time), \
                     or {example}"
                )
            })
        }
    }
}

/// An expiry time: a timestamp, or a duration from now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// At this instant.
    At(SystemTime),
    /// This long from now.
    In(Duration),
}

impl Expiry {
    /// The expiry time in seconds since the Unix epoch. It is at least 1, because 0 means "never".
    pub fn seconds(self, now: SystemTime) -> u64 {
        let at = match self {
            Self::At(at) => Some(at),
            Self::In(duration) => now.checked_add(duration),
        };
        let Some(at) = at else {
            return u64::MAX;
        };
        at.duration_since(UNIX_EPOCH)
            .map_or(0, |since| since.as_secs())
            .max(1)
    }
}

impl FromStr for Expiry {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        timestamp_or_duration(text, Self::At, Self::In, "a duration such as 90d")
    }
}

/// A point in the past: an instant, or a duration ago.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// At this instant.
    At(SystemTime),
    /// This long ago.
    Ago(Duration),
}

impl Moment {
    /// The point in milliseconds since the Unix epoch.
    pub fn milliseconds(self, now: SystemTime) -> u64 {
        let at = match self {
            Self::At(at) => at,
            Self::Ago(duration) => now.checked_sub(duration).unwrap_or(UNIX_EPOCH),
        };
        let since = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    }

    /// Formats milliseconds since the Unix epoch as RFC 3339.
    pub fn format(milliseconds: u64) -> String {
        Rfc3339::Millis(milliseconds).or_number()
    }
}

impl FromStr for Moment {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text == "today" {
            let start = jiff::ZonedDateTime::now()
                .start_of_day()
                .and_then(|it| SystemTime::try_from(it.timestamp()))
                .map_err(|it| it.to_string())?;
            return Ok(Self::At(start));
        }
        timestamp_or_duration(
            text,
            Self::At,
            Self::Ago,
            "a duration, such as 1h for an hour ago",
        )
    }
}

/// When a registration expires: an [`Expiry`], or `never`.
#[derive(Debug, Clone, Copy)]
pub enum Ending {
    /// The registration never expires.
    Never,
    /// The registration expires at this time.
    At(Expiry),
}

impl Ending {
    /// The expiry time in seconds since the Unix epoch; 0 means "never".
    pub fn seconds(self, now: SystemTime) -> u64 {
        match self {
            Self::Never => 0,
            Self::At(expiry) => expiry.seconds(now),
        }
    }
}

impl FromStr for Ending {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "never" => Ok(Self::Never),
            text => match text.parse()? {
                // Many tools read 0 as "never", but here it would delete the registration.
                Expiry::In(Duration::ZERO) => {
                    Err("0 is ambiguous: write `never`, or a duration such as 90d".to_owned())
                }
                expiry => Ok(Self::At(expiry)),
            },
        }
    }
}

/// Formats seconds since the Unix epoch as RFC 3339; `None` for 0, which means "never".
pub fn instant(seconds: u64) -> Option<String> {
    (seconds != 0).then(|| Rfc3339::Seconds(seconds).or_number())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_require_a_unit() {
        assert_eq!(
            "5m".parse::<DurationArg>()
                .unwrap()
                .whole_seconds("ttl")
                .unwrap(),
            300
        );
        assert!("5".parse::<DurationArg>().is_err());
        assert!(
            "1500ms"
                .parse::<DurationArg>()
                .unwrap()
                .whole_seconds("ttl")
                .is_err()
        );
    }

    #[test]
    fn durations_keep_the_values_and_the_printed_form_of_earlier_releases() {
        for (text, millis, printed) in [
            ("0", 0_u64, "0s"),
            ("500ms", 500, "500ms"),
            ("1h30m", 5_400_000, "1h 30m"),
            (" 30 min 1hour ", 5_400_000, "1h 30m"),
            ("1.5h 1s", 5_401_000, "1h 30m 1s"),
            ("24h", 86_400_000, "1day"),
            ("1.5d", 129_600_000, "1day 12h"),
            ("2w", 1_209_600_000, "14days"),
            ("90d", 7_776_000_000, "2months 29days 2h 52m 48s"),
            ("6months", 15_780_096_000, "6months"),
            ("1y", 31_557_600_000, "1year"),
            ("2000usec 3000000nanos", 5, "5ms"),
        ] {
            let duration = DurationArg(Duration::from_millis(millis));
            assert_eq!(text.parse(), Ok(duration), "{text}");
            assert_eq!(duration.to_string(), printed);
        }
        let longest = DurationArg(Duration::MAX);
        assert_eq!(longest.to_string().parse(), Ok(longest));
        for text in [
            "",
            "h",
            "1h30",
            "1h ago",
            "1,000s",
            "1:00:00",
            "1:00:00s",
            "PT1H",
            "1H",
            "1mo",
            "999999999999y",
        ] {
            assert!(text.parse::<DurationArg>().is_err(), "{text}");
        }
        assert!(
            "-5m"
                .parse::<DurationArg>()
                .unwrap_err()
                .contains("negative")
        );
    }

    #[test]
    fn a_capital_m_is_not_read_as_months() {
        for text in ["5M", "5 M", "1h30M"] {
            assert!(text.parse::<DurationArg>().is_err(), "{text}");
            assert!(text.parse::<Expiry>().is_err(), "{text}");
        }
        assert!("5months".parse::<DurationArg>().is_ok());
    }

    #[test]
    fn a_past_time_parses_from_a_timestamp_or_an_age() {
        let now = UNIX_EPOCH + Duration::from_secs(100);
        assert_eq!("1m".parse::<Moment>().unwrap().milliseconds(now), 40_000);
        assert_eq!("1h".parse::<Moment>().unwrap().milliseconds(now), 0);
        let at = "1970-01-01T00:01:00Z".parse::<Moment>().unwrap();
        assert_eq!(at.milliseconds(now), 60_000);
        assert!(matches!("today".parse::<Moment>(), Ok(Moment::At(at)) if at <= SystemTime::now()));
        assert!("yesterday".parse::<Moment>().is_err());
        assert_eq!(Moment::format(60_001), "1970-01-01T00:01:00.001Z");
    }

    #[test]
    fn timestamps_parse_from_rfc_3339_and_rfc_2822() {
        for same in [
            "2027-01-31T00:00:00Z",
            "2027-01-31T01:00:00+01:00",
            "2027-01-30 19:00:00-05:00",
            "Sun, 31 Jan 2027 01:00:00 +0100",
        ] {
            let at = read_instant(same).unwrap();
            let since = at.duration_since(UNIX_EPOCH).unwrap();
            assert_eq!(since.as_secs(), 1_801_353_600, "{same}");
        }
        assert!(read_instant("2027-01-31 00:00:00").is_ok());
        assert!(read_instant("31/01/2027").is_err());
    }

    #[test]
    fn an_expiry_parses_from_a_timestamp_or_a_duration() {
        let now = UNIX_EPOCH + Duration::from_secs(1_000);
        assert_eq!("1m".parse::<Expiry>().unwrap().seconds(now), 1_060);
        assert_eq!(
            "1970-01-01T00:01:00Z"
                .parse::<Expiry>()
                .unwrap()
                .seconds(now),
            60
        );
        assert!("tomorrow".parse::<Expiry>().is_err());
        let beyond = "300000000000y".parse::<Expiry>().unwrap();
        assert_eq!(beyond.seconds(now), u64::MAX);
        let at_once = "1970-01-01T00:00:00Z".parse::<Expiry>().unwrap();
        assert_eq!(at_once.seconds(now), 1, "and not never");
        assert_eq!(instant(60).unwrap(), "1970-01-01T00:01:00Z");
        assert_eq!(instant(u64::MAX).unwrap(), u64::MAX.to_string());
    }

    #[test]
    fn a_registration_cannot_be_given_a_lifetime_of_zero() {
        for zero in ["0", "0s", "0d"] {
            assert!(zero.parse::<Ending>().unwrap_err().contains("`never`"));
        }
        assert!("1s".parse::<Ending>().is_ok());
    }
}
