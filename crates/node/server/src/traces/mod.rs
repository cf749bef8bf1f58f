//! Traces of requests, sent to a collector by OTLP (OpenTelemetry). Without a collector in the
//! configuration no span is made.
//!
//! ```text
//!  request ─► RequestSpan ─┬─► Ended, a bounded queue ─► Exporter ─► collector
//!     its work in Raft ────┘         └ full: dropped
//! ```
//!
//! A span has names, codes and times of a request, but never any part of a message, because
//! messages contain tokens, keys and proofs.

mod exporter;
mod headers;
mod settings;
mod transport;

use chancery_server_listener::spans;
use opentelemetry::{KeyValue, global, trace::TracerProvider as _};
use opentelemetry_sdk::{
    Resource,
    propagation::TraceContextPropagator,
    trace::{Sampler, SdkTracerProvider},
};
use tracing::error;

pub(crate) use exporter::Exporter;
pub use settings::TraceSettings;

/// Begins to trace the requests of this process, if the settings name a collector. `node` is the
/// name of the node. It serves without traces when the collector cannot be called.
pub(crate) fn install(settings: &TraceSettings, node: &str) -> Option<Exporter> {
    if settings.collector.is_empty() {
        return None;
    }
    let resource = Resource::builder()
        .with_service_name("chancery")
        .with_attributes([
            KeyValue::new("service.instance.id", node.to_owned()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
        ])
        .build();
    let to_collector = exporter::to(&settings.collector, &resource);
    let to_collector = to_collector
        .inspect_err(|why| error!(collector = settings.collector, why, "tracing is disabled"));
    let (queue, exporter) = to_collector.ok()?;
    let unasked = Sampler::TraceIdRatioBased(settings.ratio);
    let provider = SdkTracerProvider::builder()
        .with_sampler(Sampler::ParentBased(Box::new(unasked)))
        .with_resource(resource)
        .with_span_processor(queue)
        .build();
    spans::install(provider.tracer("chancery-server"));
    // The consensus layer creates its spans through these globals.
    global::set_text_map_propagator(TraceContextPropagator::new());
    global::set_tracer_provider(provider);
    Some(exporter)
}
