//! Decides which headers a retry must repeat exactly to use an approval. That is every header
//! except those known to vary between attempts, because an unknown header may change what a call
//! does.

use http::{HeaderMap, HeaderName, HeaderValue};

/// The headers that carry an idempotency key, by which a server recognizes a repeated call. They
/// may vary between attempts, because SDKs choose a new key when the program itself repeats a call.
pub(super) const IDEMPOTENCY_KEYS: [&str; 6] = [
    "i-twilio-idempotency-token",
    "idempotency-key",
    "paypal-request-id",
    "repeatability-request-id",
    "x-goog-gcs-idempotency-token",
    "x-idempotency-key",
];

/// Headers that clients set anew for each attempt, without changing what the call does. A final `*`
/// stands for any text.
const VARYING: [&str; 4] = [
    // Timestamps.
    "date repeatability-first-sent x-amz-date x-ms-date",
    // Telemetry, which counts attempts.
    "amz-sdk-* grpc-previous-rpc-attempts grpc-timeout retry-attempt user-agent x-amz-user-agent \
     x-goog-api-client x-stainless-* x-stripe-client-*",
    // Distributed tracing.
    "b3 baggage correlation-context elastic-apm-traceparent grpc-trace-bin newrelic ot-baggage-* \
     ot-tracer-* sentry-trace sw8 sw8-* traceparent tracestate uber-trace-id uberctx-* x-amzn-trace-id \
     x-b3-* x-cloud-trace-context x-datadog-* x-dynatrace x-instana-* x-newrelic-* x-ot-span-context",
    // Identifiers of a request or a session.
    "client-request-id mcp-session-id request-id x-client-request-id x-correlation-id \
     x-ms-client-request-id x-ms-correlation-request-id x-ms-request-id x-ms-request-root-id x-request-id",
];

pub(super) type Header<'a> = (&'a HeaderName, &'a HeaderValue);

/// Splits `headers` into those that a retry must repeat to use an approval, and those that may
/// vary. Each list is sorted by name. `declared` names the additional headers that the API's route
/// file allows to vary.
pub(super) fn split<'a>(
    headers: &'a HeaderMap,
    declared: &[String],
) -> (Vec<Header<'a>>, Vec<Header<'a>>) {
    let is_bound = |(name, _): &Header<'_>| {
        let known = VARYING.iter().flat_map(|it| it.split(' '));
        let mut patterns =
            (known.chain(IDEMPOTENCY_KEYS)).chain(declared.iter().map(String::as_str));
        !patterns.any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => name.as_str().starts_with(prefix),
            None => name.as_str() == pattern,
        })
    };
    let mut all = Vec::from_iter(headers);
    all.sort_by_key(|it| it.0.as_str());
    all.into_iter().partition(is_bound)
}
