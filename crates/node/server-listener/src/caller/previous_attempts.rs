//! Whether a request is a retry.

use chancery_wire::headers;
use http::{HeaderMap, HeaderName};

const PREVIOUS_ATTEMPTS: HeaderName = HeaderName::from_static(headers::PREVIOUS_ATTEMPTS);

/// Whether there were earlier attempts. A value that cannot be read counts as a retry: that
/// costs an entry of the log, while a retry that is not noticed can cost more.
pub(super) fn any_in(headers: &HeaderMap) -> bool {
    let mut values = headers.get_all(PREVIOUS_ATTEMPTS).iter();
    values.any(|attempts| attempts.as_bytes() != b"0")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_or_zero_header_means_a_first_attempt() {
        let any = |attempts: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(PREVIOUS_ATTEMPTS, attempts.parse().unwrap());
            any_in(&headers)
        };
        assert!(!any_in(&HeaderMap::new()) && !any("0"));
        let mut headers = HeaderMap::new();
        headers.append(PREVIOUS_ATTEMPTS, "0".parse().unwrap());
        headers.append(PREVIOUS_ATTEMPTS, "2".parse().unwrap());
        assert!(any_in(&headers));
        assert!(any("1") && any("17") && any("many") && any(""));
    }
}
