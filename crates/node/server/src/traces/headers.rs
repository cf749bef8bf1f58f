//! The headers that are sent to the collector, such as an API key. Their values are secrets.
//!
//! The format is that of the OpenTelemetry specification (`protocol/exporter.md`, "Specifying headers
//! via environment variables"): `key1=value1,key2=value2`, with percent-encoded values.

use std::ffi::OsString;

use http::{HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;

/// The environment variables with the collector's headers. The first non-empty one is used.
const VARIABLES: [&str; 2] = [
    "OTEL_EXPORTER_OTLP_TRACES_HEADERS",
    "OTEL_EXPORTER_OTLP_HEADERS",
];
/// The minimum length of a word that is redacted. Shorter words, such as a tenant's number, also
/// occur in messages by chance.
const SHORTEST_SECRET: usize = 4;

/// Reads the headers from the environment. An error quotes no part of the variable.
pub(super) fn from_environment(
    variable: impl Fn(&'static str) -> Option<OsString>,
) -> Result<HeaderMap, String> {
    let set = |name| Some((name, variable(name).filter(|text| !text.is_empty())?));
    let Some((name, text)) = VARIABLES.into_iter().find_map(set) else {
        return Ok(HeaderMap::new());
    };
    let text = text
        .to_str()
        .ok_or_else(|| format!("{name} is not UTF-8"))?;
    let mut headers = HeaderMap::new();
    let entries = (1_usize..).zip(text.split(','));
    for (number, entry) in entries.filter(|(_, entry)| !entry.trim().is_empty()) {
        let added = parse(entry).and_then(|(key, value)| headers.try_append(key, value).ok());
        added.ok_or_else(|| {
            format!(
                "entry {number} of {name} is not a valid header: write `key1=value1,key2=value2`, \
                 and a comma in a value as `%2C`"
            )
        })?;
    }
    Ok(headers)
}

fn parse(entry: &str) -> Option<(HeaderName, HeaderValue)> {
    let (key, value) = entry.split_once('=')?;
    let value: Vec<u8> = percent_decode_str(value.trim()).collect();
    let mut value = HeaderValue::try_from(value).ok()?;
    value.set_sensitive(true);
    Some((key.trim().parse().ok()?, value))
}

/// Removes the headers' values from a message, because a collector may quote a key that it refuses.
pub(super) fn redact(mut message: String, headers: &HeaderMap) -> String {
    for value in headers.values() {
        let value = String::from_utf8_lossy(value.as_bytes());
        for word in value
            .split(' ')
            .filter(|word| word.len() >= SHORTEST_SECRET)
        {
            message = message.replace(word, "[redacted]");
        }
    }
    message
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(traces: &str, general: &str) -> Result<HeaderMap, String> {
        from_environment(|name| {
            Some(
                if name.contains("TRACES") {
                    traces
                } else {
                    general
                }
                .into(),
            )
        })
    }

    #[test]
    fn values_are_decoded_and_the_variable_for_traces_replaces_the_general_one() {
        let headers = read("", " Authorization = Basic%20YTpi== ,x-team=a%2Cb+c,").unwrap();
        assert_eq!(headers["authorization"], "Basic YTpi==");
        assert_eq!(headers["x-team"], "a,b+c");
        let headers = read("a=1", "b=2").unwrap();
        assert_eq!(headers.keys().collect::<Vec<_>>(), ["a"]);
        assert!(read("", "").unwrap().is_empty());
    }

    #[test]
    fn header_values_are_kept_out_of_errors_and_debug_output() {
        for bad in ["hunter2", "=hunter2", "key: hunter2=", "key=hunter2%0A"] {
            let error = read("", &format!("a=1,{bad}")).unwrap_err();
            assert!(error.starts_with("entry 2 of OTEL_EXPORTER_OTLP_HEADERS"));
            assert!(!error.contains("hunter2"), "{error}");
        }
        let headers = read("authorization=Bearer hunter2,tenant=1", "").unwrap();
        assert!(!format!("{headers:?}").contains("hunter2"));
        let message = redact("401: hunter2 is unknown".to_owned(), &headers);
        assert_eq!(message, "401: [redacted] is unknown");
    }
}
