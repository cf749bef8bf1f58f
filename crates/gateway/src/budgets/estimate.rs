//! How many model tokens a request reserves.

use chancery_connection::Refusal;
use http::Method;
use serde::Deserialize;
use serde_json::Value;

use crate::{hygiene::normalized_path, refusals::NOT_METERED};

/// English text has about four bytes in a token, and code about three.
const BYTES_PER_TOKEN: u64 = 3;
/// Reserved for the output of a request that sets no maximum.
const DEFAULT_OUTPUT: u64 = 4_096;
/// Endpoints that count a request's tokens without running a model, and so cost nothing.
const FREE_PATHS: [&str; 2] = ["/v1/messages/count_tokens", "/v1/responses/input_tokens"];

/// The fields of OpenAI's and Anthropic's requests that bound the output.
#[derive(Default, Deserialize)]
struct Bounds {
    max_tokens: Option<u64>,
    max_completion_tokens: Option<u64>,
    max_output_tokens: Option<u64>,
    n: Option<u64>,
    best_of: Option<u64>,
    /// `true` asks for a background response. Image requests use the same field for a string.
    background: Option<Value>,
}

/// Estimates a request's input and output tokens. `json_bytes` is the body's length, or 0 for a
/// file upload. `body` is empty unless it was buffered. Refuses a request whose cost could be read
/// from neither the request nor its response.
pub(crate) fn estimate(
    method: &Method,
    path: &str,
    json_bytes: u64,
    body: &[u8],
) -> Result<u64, Refusal> {
    if method != Method::POST || FREE_PATHS.contains(&path) {
        return Ok(0);
    }
    let bounds: Bounds = match body {
        [] => Bounds::default(),
        // The error's text could quote the body.
        _ => serde_json::from_slice(body).map_err(|_| {
            NOT_METERED.because(
                "under a token budget, the body must be a JSON object in which `max_tokens` and \
                 similar limits are whole numbers, each given once",
            )
        })?,
    };
    if bounds.background == Some(Value::Bool(true)) || normalized_path(path).ends_with("/batches") {
        return Err(NOT_METERED.because(
            "a token budget cannot count what a batch or a background response uses: make an \
             ordinary call",
        ));
    }
    let each = (bounds.max_tokens)
        .max(bounds.max_completion_tokens)
        .max(bounds.max_output_tokens);
    let choices = bounds.n.max(bounds.best_of).unwrap_or(1).max(1);
    let default = if path.ends_with("/embeddings") {
        0
    } else {
        DEFAULT_OUTPUT
    };
    let output = each.unwrap_or(default).max(1).saturating_mul(choices);
    Ok(output.saturating_add(json_bytes.div_ceil(BYTES_PER_TOKEN)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn post(path: &str, body: &str) -> Option<u64> {
        estimate(&Method::POST, path, 30, body.as_bytes()).ok()
    }

    #[test]
    fn a_request_reserves_its_input_and_its_largest_output() {
        for (body, output) in [
            (r#"{"max_tokens":100,"background":"transparent"}"#, 100),
            (r#"{"max_tokens":1,"max_completion_tokens":50,"n":3}"#, 150),
            (r#"{"max_output_tokens":7,"n":0}"#, 7),
            (r#"{"max_tokens":null,"metadata":{"max_tokens":1}}"#, 4_096),
            (
                r#"{"max_tokens":18446744073709551615,"n":2}"#,
                u64::MAX - 10,
            ),
        ] {
            assert_eq!(post("/v1/messages", body), Some(output + 10), "{body}");
        }
    }

    #[test]
    fn a_request_that_runs_no_model_reserves_nothing() {
        assert_eq!(estimate(&Method::GET, "/v1/models", 0, b""), Ok(0));
        assert_eq!(post("/v1/messages/count_tokens", "{}"), Some(0));
    }

    #[test]
    fn an_embedding_request_does_not_reserve_the_default_output() {
        assert_eq!(post("/v1/embeddings", "{}"), Some(11));
    }

    #[test]
    fn a_request_whose_token_usage_cannot_be_counted_is_refused() {
        for (path, body) in [
            ("/v1/responses", r#"{"background":true}"#),
            ("/v1/messages/%42atches/", "{}"),
            ("/v1/chat/completions", r#"{"n":128,"n":128}"#),
            ("/v1/chat/completions", r#"{"max_tokens":64000.0}"#),
            ("/v1/chat/completions", "\u{feff}{}"),
        ] {
            assert_eq!(post(path, body), None, "{path} {body}");
        }
    }
}
