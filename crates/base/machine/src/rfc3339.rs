//! Formats Unix times as RFC 3339 timestamps in UTC.

use std::{fmt, time::Duration};

use jiff::civil::{DateTime, datetime};

/// A `Timestamp` cannot express the last day of the year 9999, so times are civil ones.
const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
const YEAR_10000: Duration = Duration::from_secs(253_402_300_800);

/// A time that displays as `2027-01-31T00:00:00Z`. RFC 3339 ends with the year 9999, so a later
/// time displays as the end of that year.
#[derive(Debug, Clone, Copy)]
pub enum Rfc3339 {
    /// Seconds since the Unix epoch.
    Seconds(u64),
    /// Milliseconds since the Unix epoch, displayed with three decimal places.
    Millis(u64),
}

impl Rfc3339 {
    /// The timestamp, or the plain number if the time is after the year 9999.
    #[must_use]
    pub fn or_number(self) -> String {
        let (Self::Seconds(number) | Self::Millis(number)) = self;
        match self.since_epoch() < YEAR_10000 {
            true => self.to_string(),
            false => number.to_string(),
        }
    }

    const fn since_epoch(self) -> Duration {
        match self {
            Self::Seconds(seconds) => Duration::from_secs(seconds),
            Self::Millis(millis) => Duration::from_millis(millis),
        }
    }
}

impl fmt::Display for Rfc3339 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = EPOCH.saturating_add(self.since_epoch());
        match self {
            Self::Seconds(_) => write!(f, "{time:.0}Z"),
            Self::Millis(_) => write!(f, "{time:.3}Z"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Rfc3339::{Millis, Seconds};

    #[test]
    fn timestamps_have_a_fixed_width_and_end_with_the_year_9999() {
        for (time, text) in [
            (Seconds(0), "1970-01-01T00:00:00Z"),
            (Millis(1_801_353_600_000), "2027-01-31T00:00:00.000Z"),
            (Millis(60_010), "1970-01-01T00:01:00.010Z"),
            (Seconds(253_402_300_798), "9999-12-31T23:59:58Z"),
            (Seconds(u64::MAX), "9999-12-31T23:59:59Z"),
            (Millis(u64::MAX), "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(time.to_string(), text);
        }
        assert_eq!(Seconds(253_402_300_799).or_number(), "9999-12-31T23:59:59Z");
        assert_eq!(Seconds(253_402_300_800).or_number(), "253402300800");
    }
}
