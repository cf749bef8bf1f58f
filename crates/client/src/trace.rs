//! Propagates the program's trace context to calls.

use std::sync::Arc;

/// The `traceparent` of one call (W3C Trace Context).
pub(crate) type Traceparent = Option<Arc<str>>;

type Current = dyn Fn() -> Option<String> + Send + Sync;

/// Where a client learns the `traceparent` of each call.
#[derive(Clone, Default)]
pub(crate) struct TraceSource(Option<Arc<Current>>);

impl TraceSource {
    pub(crate) fn new(current: impl Fn() -> Option<String> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(current)))
    }

    /// The default source. Without the `opentelemetry` feature, it provides no trace context.
    #[cfg(not(feature = "opentelemetry"))]
    pub(crate) fn of_program() -> Self {
        Self::default()
    }

    /// The default source, which reads the current OpenTelemetry span.
    #[cfg(feature = "opentelemetry")]
    pub(crate) fn of_program() -> Self {
        use opentelemetry::{Context, trace::TraceContextExt as _};

        Self::new(|| {
            Context::map_current(|context| {
                let span = context.span();
                let span = span.span_context();
                let flags = span.trace_flags().to_u8();
                let (trace, parent) = (span.trace_id(), span.span_id());
                (span.is_valid()).then(|| format!("00-{trace}-{parent}-{flags:02x}"))
            })
        })
    }

    /// The `traceparent` for a call that starts now.
    pub(crate) fn current(&self) -> Traceparent {
        self.0.as_ref()?().map(Arc::from)
    }
}
