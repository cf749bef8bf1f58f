//! The part of a node's configuration that is about traces.

use http::Uri;
use serde::Deserialize;

/// The trace collector and the sampling ratio.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TraceSettings {
    /// The collector, which takes OTLP over gRPC, such as `http://127.0.0.1:4317`. Empty: no request
    /// is traced.
    pub collector: String,
    /// The share of requests that are traced, 0 to 1, among those whose callers do not decide it by
    /// `traceparent`.
    pub ratio: f64,
}

impl Default for TraceSettings {
    fn default() -> Self {
        Self {
            collector: String::new(),
            ratio: 0.01,
        }
    }
}

impl TraceSettings {
    /// The setting that cannot be used, with its value and what is expected.
    pub(crate) fn fault(&self) -> Option<(&'static str, String, &'static str)> {
        if !(0.0..=1.0).contains(&self.ratio) {
            return Some(("traces.ratio", self.ratio.to_string(), "0 to 1"));
        }
        let expected = "the address of a collector, such as http://127.0.0.1:4317";
        let is_usable = self.collector.is_empty() || is_address(&self.collector);
        (!is_usable).then(|| ("traces.collector", self.collector.clone(), expected))
    }
}

fn is_address(text: &str) -> bool {
    text.parse::<Uri>().is_ok_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.host().is_some_and(|host| !host.is_empty())
            && matches!(uri.path(), "" | "/")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_url_needs_an_http_scheme_and_no_path() {
        let fault = |collector: &str, ratio| {
            let collector = collector.to_owned();
            let fault = TraceSettings { collector, ratio }.fault();
            fault.map(|(setting, ..)| setting)
        };
        assert_eq!(TraceSettings::default().fault(), None);
        for good in ["http://127.0.0.1:4317", "https://collector.example/"] {
            assert_eq!(fault(good, 1.0), None, "{good}");
        }
        // `/v1/traces` is the path for OTLP over HTTP, which is not supported.
        for bad in ["127.0.0.1:4317", "grpc://x:4317", "http://x:4318/v1/traces"] {
            assert_eq!(fault(bad, 0.0), Some("traces.collector"), "{bad}");
        }
        for bad in [-0.1, 1.1, f64::NAN] {
            assert_eq!(fault("", bad), Some("traces.ratio"), "{bad}");
        }
    }
}
