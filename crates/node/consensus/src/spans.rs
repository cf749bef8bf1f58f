//! Spans for what a traced request does in the cluster (OpenTelemetry). The program that runs the
//! node says where they go. A request that is not traced costs one thread-local read.

use opentelemetry::{
    Context, KeyValue,
    context::FutureExt as _,
    global,
    propagation::{Extractor, Injector},
    trace::{SpanKind, TraceContextExt as _, Tracer as _},
};
use tonic::metadata::{AsciiMetadataKey, KeyRef, MetadataMap};

/// The name of the library that makes these spans.
const SCOPE: &str = "chancery-consensus";

/// A span that ends when this is dropped.
pub(crate) struct OpenSpan(Context);

impl OpenSpan {
    /// Begins a span within `parent`, if that is traced.
    fn begin(parent: &Context, name: &'static str, kind: SpanKind) -> Option<Self> {
        if !parent.span().span_context().is_sampled() {
            return None;
        }
        let tracer = global::tracer(SCOPE);
        let builder = tracer.span_builder(name).with_kind(kind);
        let span = tracer.build_with_context(builder, parent);
        Some(Self(parent.with_span(span)))
    }

    /// Begins the span of a call, whose name is that of its method.
    fn of_call(parent: &Context, method: &'static str, kind: SpanKind) -> Option<Self> {
        let open = Self::begin(parent, method, kind)?;
        open.0.span().set_attributes([
            KeyValue::new("rpc.system.name", "grpc"),
            KeyValue::new("rpc.method", method),
        ]);
        Some(open)
    }
}

/// Whether the current request is traced.
pub(crate) fn is_traced() -> bool {
    Context::map_current(|context| context.span().span_context().is_sampled())
}

/// Runs `work` in a span of its own, within that of the current request.
pub(crate) async fn within<T>(name: &'static str, work: impl Future<Output = T>) -> T {
    let open = OpenSpan::begin(&Context::current(), name, SpanKind::Internal);
    run(open, work).await
}

/// Begins the client span of a call to a peer, and adds its trace context to the gRPC metadata.
pub(crate) fn calling(method: &'static str, metadata: &mut MetadataMap) -> Option<OpenSpan> {
    let open = OpenSpan::of_call(&Context::current(), method, SpanKind::Client)?;
    global::get_text_map_propagator(|propagator| {
        propagator.inject_context(&open.0, &mut Headers(&mut *metadata));
    });
    Some(open)
}

/// Begins the server span of a peer's call, under the trace context in the gRPC metadata.
pub(crate) fn called(method: &'static str, metadata: &MetadataMap) -> Option<OpenSpan> {
    let parent = global::get_text_map_propagator(|propagator| {
        propagator.extract_with_context(&Context::new(), &Headers(metadata))
    });
    OpenSpan::of_call(&parent, method, SpanKind::Server)
}

/// Runs `work` in a span, if there is one. The span ends with it.
pub(crate) async fn run<T>(span: Option<OpenSpan>, work: impl Future<Output = T>) -> T {
    match span {
        Some(OpenSpan(context)) => work.with_context(context).await,
        None => work.await,
    }
}

/// Adapts gRPC metadata as a carrier of trace context.
struct Headers<M>(M);

impl Injector for Headers<&mut MetadataMap> {
    fn set(&mut self, key: &str, value: String) {
        if let (Ok(key), Ok(value)) = (key.parse::<AsciiMetadataKey>(), value.parse()) {
            self.0.insert(key, value);
        }
    }
}

impl Extractor for Headers<&MetadataMap> {
    fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key)?.to_str().ok()
    }

    fn keys(&self) -> Vec<&str> {
        let keys = self.0.keys().filter_map(|key| match key {
            KeyRef::Ascii(key) => Some(key.as_str()),
            KeyRef::Binary(_) => None,
        });
        keys.collect()
    }
}
