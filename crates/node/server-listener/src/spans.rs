//! The spans of requests that clients send.

use std::{sync::OnceLock, time::SystemTime};

use http::{HeaderMap, Method, Response};
use opentelemetry::{
    Context, KeyValue,
    context::FutureExt as _,
    propagation::{Extractor, TextMapPropagator as _},
    trace::{
        Span as _, SpanKind, Status, TraceContextExt as _, TraceId, Tracer as _, get_active_span,
    },
};
use opentelemetry_sdk::{
    propagation::TraceContextPropagator,
    trace::{SdkTracer, Span},
};
use tonic::{Code, body::Body};

use chancery_wire::headers::TRACEPARENT;

use crate::caller::{Identity, code_of, route::Route};

/// Makes the spans of requests; empty while this node traces nothing.
static TRACER: OnceLock<SdkTracer> = OnceLock::new();

/// Begins to make spans with `tracer`. Only the first call of a process has an effect.
pub fn install(tracer: SdkTracer) {
    let _ = TRACER.set(tracer);
}

/// The span of a request, from when it arrives until the head of its response is ready.
pub(crate) struct RequestSpan {
    context: Context,
    is_http: bool,
}

impl RequestSpan {
    /// Starts the span in the caller's trace, if that is sampled. Requests without a trace are
    /// sampled at random.
    pub(crate) fn begin(route: &Route, method: &Method, headers: &HeaderMap) -> Option<Self> {
        TRACER.get()?;
        let mut span = begin(route.path, &Headers(headers), SystemTime::now())?;
        let is_http = route.shape.is_http();
        if is_http {
            span.update_name(format!("{method} {}", route.path));
            span.set_attribute(KeyValue::new("http.request.method", method.to_string()));
            span.set_attribute(KeyValue::new("http.route", route.path));
        } else {
            span.set_attributes(called(route.path));
        }
        let context = Context::new().with_span(span);
        Some(Self { context, is_http })
    }

    /// The id of the trace that it is in.
    pub(crate) fn trace_id(&self) -> TraceId {
        self.context.span().span_context().trace_id()
    }

    /// Serves the request with this span as the parent of any spans that it creates.
    pub(crate) async fn serve(
        self,
        serving: impl Future<Output = Response<Body>>,
    ) -> Response<Body> {
        let response = serving.with_context(self.context.clone()).await;
        let span = self.context.span();
        let is_fault = if self.is_http {
            let code = i64::from(response.status().as_u16());
            span.set_attribute(KeyValue::new("http.response.status_code", code));
            response.status().is_server_error()
        } else {
            let code = code_of(&response);
            span.set_attribute(answered(code));
            is_fault(code)
        };
        if is_fault {
            span.set_status(Status::error(""));
        }
        span.end();
        response
    }
}

/// Names the caller in the span of the present request.
pub(crate) fn note_caller(identity: &Identity) {
    if TRACER.get().is_none() {
        return;
    }
    get_active_span(|span| {
        if span.is_recording() {
            span.set_attribute(KeyValue::new("chancery.caller", identity.to_string()));
        }
    });
}

/// The span of a request that came in a stream, with others.
pub struct StreamedRequest(Span);

impl StreamedRequest {
    /// The time for [`Self::begin`]; `None` while this node traces nothing.
    pub fn now() -> Option<SystemTime> {
        TRACER.get().map(|_| SystemTime::now())
    }

    /// Starts the span of one request in a stream, if it is sampled. `traceparent` is the request's
    /// trace context, or empty.
    pub fn begin(
        path: &'static str,
        caller: &Identity,
        traceparent: &str,
        arrived: SystemTime,
    ) -> Option<Self> {
        let mut span = begin(path, &Traceparent(traceparent), arrived)?;
        span.set_attributes(called(path));
        span.set_attribute(KeyValue::new("chancery.caller", caller.to_string()));
        Some(Self(span))
    }

    /// Ends the span, and records the response's status code.
    pub fn end(mut self, code: Code) {
        self.0.set_attribute(answered(code));
        if is_fault(code) {
            self.0.set_status(Status::error(""));
        }
    }
}

fn begin(path: &'static str, parent: &dyn Extractor, arrived: SystemTime) -> Option<Span> {
    let tracer = TRACER.get()?;
    let parent = TraceContextPropagator::new().extract_with_context(&Context::new(), parent);
    let builder = tracer
        .span_builder(method(path))
        .with_kind(SpanKind::Server)
        .with_start_time(arrived);
    let span = tracer.build_with_context(builder, &parent);
    span.is_recording().then_some(span)
}

fn method(path: &'static str) -> &'static str {
    path.trim_start_matches('/')
}

fn called(path: &'static str) -> [KeyValue; 2] {
    [
        KeyValue::new("rpc.system.name", "grpc"),
        KeyValue::new("rpc.method", method(path)),
    ]
}

fn answered(code: Code) -> KeyValue {
    KeyValue::new("rpc.response.status_code", name_of(code))
}

/// Whether a response is a fault of the node and not of its caller.
const fn is_fault(code: Code) -> bool {
    matches!(
        code,
        Code::Unknown
            | Code::DeadlineExceeded
            | Code::Unimplemented
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss
    )
}

const fn name_of(code: Code) -> &'static str {
    match code {
        Code::Ok => "OK",
        Code::Cancelled => "CANCELLED",
        Code::Unknown => "UNKNOWN",
        Code::InvalidArgument => "INVALID_ARGUMENT",
        Code::DeadlineExceeded => "DEADLINE_EXCEEDED",
        Code::NotFound => "NOT_FOUND",
        Code::AlreadyExists => "ALREADY_EXISTS",
        Code::PermissionDenied => "PERMISSION_DENIED",
        Code::ResourceExhausted => "RESOURCE_EXHAUSTED",
        Code::FailedPrecondition => "FAILED_PRECONDITION",
        Code::Aborted => "ABORTED",
        Code::OutOfRange => "OUT_OF_RANGE",
        Code::Unimplemented => "UNIMPLEMENTED",
        Code::Internal => "INTERNAL",
        Code::Unavailable => "UNAVAILABLE",
        Code::DataLoss => "DATA_LOSS",
        Code::Unauthenticated => "UNAUTHENTICATED",
    }
}

/// Extracts the trace context from a request's headers.
struct Headers<'a>(&'a HeaderMap);

impl Extractor for Headers<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        self.0.keys().map(http::HeaderName::as_str).collect()
    }
}

/// Extracts the trace context from a bare `traceparent` value.
struct Traceparent<'a>(&'a str);

impl Extractor for Traceparent<'_> {
    fn get(&self, key: &str) -> Option<&str> {
        (key == TRACEPARENT).then_some(self.0)
    }

    fn keys(&self) -> Vec<&str> {
        vec![TRACEPARENT]
    }
}
