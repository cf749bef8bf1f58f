//! The `date` header of responses, which each thread formats once a second.

use std::cell::RefCell;
use std::time::{SystemTime, UNIX_EPOCH};

use http::HeaderValue;

thread_local! {
    /// The last value, with its Unix time.
    static CACHED: RefCell<Option<(u64, HeaderValue)>> = const { RefCell::new(None) };
}

pub(super) fn header_value(now: SystemTime) -> Option<HeaderValue> {
    let second = now.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    CACHED.with_borrow_mut(|cached| {
        if cached.as_ref().is_none_or(|(at, _)| *at != second) {
            let text = httpdate::fmt_http_date(now.max(UNIX_EPOCH));
            *cached = Some((second, HeaderValue::try_from(text).ok()?));
        }
        cached.as_ref().map(|(_, value)| value.clone())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_date_follows_the_clock_in_both_directions() {
        for (millis, second) in [(1_000, 1), (1_999, 1), (2_000, 2), (0, 0)] {
            let date = header_value(UNIX_EPOCH + Duration::from_millis(millis)).unwrap();
            assert_eq!(date, format!("Thu, 01 Jan 1970 00:00:0{second} GMT"));
        }
    }
}
