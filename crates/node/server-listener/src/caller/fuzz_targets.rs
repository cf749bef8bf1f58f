//! Fuzz targets for the parsers of a request's headers (see `chancery-fuzzing`).

use std::time::Duration;

use http::{HeaderMap, HeaderValue};

use super::{
    deadline,
    request_id::{REQUEST_ID, RequestIds},
    trace,
};

/// Fuzzes the `grpc-timeout` header, and checks that the timeout never exceeds 60 seconds.
pub fn request_deadline(input: &[u8]) -> bool {
    let Ok(value) = HeaderValue::from_bytes(input) else {
        return false;
    };
    let understood = value
        .to_str()
        .is_ok_and(|text| deadline::parse(text).is_some());
    let mut headers = HeaderMap::new();
    headers.insert("grpc-timeout", value);
    let limit = deadline::time_limit(&headers);
    assert!(limit <= Duration::from_secs(60));
    assert!(understood || limit == Duration::from_secs(60));
    understood
}

/// Fuzzes the `x-request-id` header, and checks that the resulting ID is safe to log.
pub fn request_id(input: &[u8]) -> bool {
    let Ok(value) = HeaderValue::from_bytes(input) else {
        return false;
    };
    let mut headers = HeaderMap::new();
    headers.insert(REQUEST_ID, value);
    let id = RequestIds::new(7).get_or_make(&headers).to_string();
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    assert!(
        (1..=64).contains(&id.len()) && id.bytes().all(plain),
        "{id}"
    );
    id.as_bytes() == input
}

/// Fuzzes the `traceparent` header, and checks that an extracted trace ID is valid and unchanged.
pub fn traceparent(input: &[u8]) -> bool {
    let Ok(value) = HeaderValue::from_bytes(input) else {
        return false;
    };
    let mut headers = HeaderMap::new();
    headers.insert("traceparent", value);
    let Some(id) = trace::trace_id(&headers) else {
        return false;
    };
    let lower = |byte: u8| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte);
    assert!(id.len() == 32 && id.bytes().all(lower), "{id}");
    assert_ne!(id, "0".repeat(32));
    assert_eq!(input.get(3..35), Some(id.as_bytes()));
    true
}

#[cfg(test)]
mod tests {
    chancery_fuzzing::exercise! { request_deadline, request_id, traceparent }
}
