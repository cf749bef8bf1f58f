//! How many model tokens a request reserves.

use http::Method;
use serde::Deserialize;

/// English text has about four bytes in a token, and code about three.
const BYTES_PER_TOKEN: u64 = 3;
/// Reserved for the output of a request that sets no maximum.
const DEFAULT_OUTPUT: u64 = 4_096;
/// These count a request's tokens without running a model.
const FREE_PATHS: [&str; 2] = ["/v1/messages/count_tokens", "/v1/responses/input_tokens"];

/// The fields of OpenAI's and Anthropic's requests that bound the output.
#[derive(Default, Deserialize)]
struct Bounds {
    max_tokens: Option<u64>,
    max_completion_tokens: Option<u64>,
    max_output_tokens: Option<u64>,
    n: Option<u64>,
    best_of: Option<u64>,
}

/// `json_bytes` is the length of the body if that is JSON, and `body` the body if it is in memory.
pub(crate) fn estimate(method: &Method, path: &str, json_bytes: u64, body: &[u8]) -> u64 {
    if method != Method::POST || FREE_PATHS.contains(&path) {
        return 0;
    }
    let bounds: Bounds = serde_json::from_slice(body).unwrap_or_default();
    let each = (bounds.max_tokens)
        .max(bounds.max_completion_tokens)
        .max(bounds.max_output_tokens);
    let choices = bounds.n.max(bounds.best_of).unwrap_or(1).max(1);
    let output = each
        .unwrap_or(DEFAULT_OUTPUT)
        .max(1)
        .saturating_mul(choices);
    output.saturating_add(json_bytes.div_ceil(BYTES_PER_TOKEN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_reserves_its_input_and_its_largest_output() {
        for (body, output) in [
            (r#"{"max_tokens":100}"#, 100),
            (r#"{"max_tokens":1,"max_completion_tokens":50,"n":3}"#, 150),
            (r#"{"max_output_tokens":7,"n":0}"#, 7),
            (r#"{"max_tokens":null,"metadata":{"max_tokens":1}}"#, 4_096),
            (r#"{"max_tokens":-1}"#, 4_096),
            ("not JSON", 4_096),
        ] {
            let reserved = estimate(&Method::POST, "/v1/messages", 30, body.as_bytes());
            assert_eq!(reserved, output + 10, "{body}");
        }
        let huge = br#"{"max_tokens":18446744073709551615,"n":2}"#;
        assert_eq!(estimate(&Method::POST, "/", 30, huge), u64::MAX);
    }

    #[test]
    fn a_request_that_runs_no_model_reserves_nothing() {
        assert_eq!(estimate(&Method::GET, "/v1/models", 0, b""), 0);
        assert_eq!(
            estimate(&Method::POST, "/v1/messages/count_tokens", 2, b"{}"),
            0
        );
    }
}
