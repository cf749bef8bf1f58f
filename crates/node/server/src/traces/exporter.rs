//! Sends finished spans to the collector in the background. Spans that a slow or unreachable
//! collector does not accept in time are dropped and counted. The SDK's `BatchSpanProcessor` is not
//! used, because its drops could not be counted in `chancery_spans_dropped_total`.

use std::time::Duration;

use chancery_outbound::causes;
use http::{HeaderMap, Uri};
use metrics::counter;
use opentelemetry::Context;
use opentelemetry_proto::{
    tonic::collector::trace::v1::{
        ExportTraceServiceRequest, trace_service_client::TraceServiceClient,
    },
    transform::{
        common::tonic::ResourceAttributesWithSchema,
        trace::tonic::group_spans_by_resource_and_scope,
    },
};
use opentelemetry_sdk::{
    Resource,
    error::OTelSdkResult,
    trace::{Span, SpanData, SpanProcessor},
};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::{info, warn};

use super::{headers, transport::Transport};

/// The maximum number of spans that wait for the collector: a few MiB.
const WAITING: usize = 8_192;
/// The maximum number of spans in one call.
const BATCH: usize = 512;
const SEND_EVERY: Duration = Duration::from_millis(200);
/// How long the collector may take to connect and to answer.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for flushing the remaining spans at shutdown.
const LAST_TIMEOUT: Duration = Duration::from_secs(1);

/// A span processor that queues finished spans.
#[derive(Debug)]
pub(super) struct Ended(mpsc::Sender<SpanData>);

/// Sends queued spans to the collector.
pub(crate) struct Exporter {
    collector: String,
    client: TraceServiceClient<Transport>,
    headers: HeaderMap,
    resource: ResourceAttributesWithSchema,
    ended: mpsc::Receiver<SpanData>,
    /// Whether the collector did not take the last spans.
    is_failing: bool,
}

/// A queue, and the exporter that empties it. It connects when there are spans.
pub(super) fn to(collector: &str, resource: &Resource) -> Result<(Ended, Exporter), String> {
    let origin = collector
        .parse::<Uri>()
        .map_err(|error| error.to_string())?;
    let headers = headers::from_environment(std::env::var_os)?;
    let transport = Transport::new(&origin, headers.clone())?;
    let (sender, ended) = mpsc::channel(WAITING);
    let exporter = Exporter {
        collector: collector.to_owned(),
        client: TraceServiceClient::with_origin(transport, origin),
        headers,
        resource: resource.into(),
        ended,
        is_failing: false,
    };
    Ok((Ended(sender), exporter))
}

impl SpanProcessor for Ended {
    fn on_start(&self, _: &mut Span, _: &Context) {}

    fn on_end(&self, span: SpanData) {
        if self.0.try_send(span).is_err() {
            dropped(1);
        }
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _: Duration) -> OTelSdkResult {
        Ok(())
    }
}

impl Exporter {
    /// Sends spans until `stop`, and then those that are left.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        while tokio::time::timeout(SEND_EVERY, stop.cancelled())
            .await
            .is_err()
        {
            tokio::select! {
                () = self.send_waiting() => {}
                () = stop.cancelled() => {}
            }
        }
        let _ = tokio::time::timeout(LAST_TIMEOUT, self.send_waiting()).await;
    }

    async fn send_waiting(&mut self) {
        let mut batch = Vec::new();
        while let Ok(span) = self.ended.try_recv() {
            batch.push(span);
            if batch.len() == BATCH {
                self.send(std::mem::take(&mut batch)).await;
            }
        }
        if !batch.is_empty() {
            self.send(batch).await;
        }
    }

    async fn send(&mut self, batch: Vec<SpanData>) {
        let count = batch.len() as u64;
        let request = ExportTraceServiceRequest {
            resource_spans: group_spans_by_resource_and_scope(batch, &self.resource),
        };
        let why = match tokio::time::timeout(TIMEOUT, self.client.export(request)).await {
            Ok(Ok(answer)) => {
                let refused = answer.into_inner().partial_success.unwrap_or_default();
                let rejected = u64::try_from(refused.rejected_spans)
                    .unwrap_or(0)
                    .min(count);
                counter!("chancery_spans_sent_total").increment(count - rejected);
                dropped(rejected);
                (rejected > 0).then_some(refused.error_message)
            }
            Ok(Err(status)) => {
                dropped(count);
                Some(causes(&status))
            }
            Err(_) => {
                dropped(count);
                Some(format!("no response within {TIMEOUT:?}"))
            }
        };
        self.report(why.map(|why| headers::redact(why, &self.headers)));
    }

    /// Logs when the collector begins to fail, and when it is back.
    fn report(&mut self, why: Option<String>) {
        let collector = &self.collector;
        match &why {
            Some(why) if !self.is_failing => {
                warn!(%collector, why, "the collector is not accepting spans; dropping them");
            }
            None if self.is_failing => {
                info!(%collector, "the collector is accepting spans again")
            }
            _ => {}
        }
        self.is_failing = why.is_some();
    }
}

fn dropped(spans: u64) {
    counter!("chancery_spans_dropped_total").increment(spans);
}
