//! `grpc.health.v1`: the health of the node and of each service, for load balancers and probes.

use std::{pin::Pin, time::Duration};

use futures::{Stream, StreamExt, stream};
use tonic::{Request, Response, Status, codec::CompressionEncoding};
use tonic_health::{
    ServingStatus,
    pb::{
        HealthCheckRequest, HealthCheckResponse,
        health_check_response::ServingStatus as Wire,
        health_server::{Health as Protocol, HealthServer},
    },
    server::{HealthReporter, HealthService},
};

use crate::health::{Health, NodeStatus};

/// The longest request, in bytes: it only holds the name of a service.
const HEALTH_BYTES: usize = 1024;
/// How often the node's health is polled to update the gRPC health statuses.
const HEALTH_EVERY: Duration = Duration::from_millis(250);

/// The `grpc.health.v1` service name that mirrors `/readyz`. Load balancers use it to prefer nodes
/// whose signing keys verifiers already know.
const SETTLED: &str = "chancery.settled";
/// The health check names that share the node's serving status. The empty name means the whole
/// node.
const SERVICES: [&str; 12] = [
    "",
    "chancery.v1.AgentService",
    "chancery.v1.InstanceService",
    "chancery.v1.GrantSetService",
    "chancery.v1.PrincipalService",
    "chancery.v1.TokenService",
    "chancery.v1.RevocationService",
    "chancery.v1.KeyService",
    "chancery.v1.ClusterService",
    "chancery.v1.SettingsService",
    "chancery.v1.HistoryService",
    "chancery.v1.BackupService",
];

type Statuses = Pin<Box<dyn Stream<Item = Result<HealthCheckResponse, Status>> + Send>>;

/// Wraps the library's service, which ends a `Watch` of a name that it does not know. The
/// protocol demands that it is answered `SERVICE_UNKNOWN` and stays open.
struct Service(HealthService);

#[tonic::async_trait]
impl Protocol for Service {
    type WatchStream = Statuses;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        self.0.check(request).await
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Statuses>, Status> {
        let name = request.get_ref().service.as_str();
        if name != SETTLED && !SERVICES.contains(&name) {
            let status = Wire::ServiceUnknown.into();
            let unknown = stream::iter([Ok(HealthCheckResponse { status })]);
            return Ok(Response::new(unknown.chain(stream::pending()).boxed()));
        }
        let watched = self.0.watch(request).await?;
        Ok(watched.map(StreamExt::boxed))
    }
}

/// The service, and the reporter that updates it.
pub fn server() -> (HealthReporter, HealthServer<impl Protocol>) {
    let reporter = HealthReporter::new();
    let service = Service(HealthService::from_health_reporter(reporter.clone()));
    let server = HealthServer::new(service)
        .accept_compressed(CompressionEncoding::Gzip)
        .accept_compressed(CompressionEncoding::Deflate)
        .max_decoding_message_size(HEALTH_BYTES);
    (reporter, server)
}

/// Updates `grpc.health.v1` for the node, each service and `chancery.settled`. A node with a very
/// new signing key still serves every call, so that affects only `chancery.settled` and `/readyz`.
pub async fn report(status: NodeStatus, reporter: HealthReporter) {
    let mut interval = tokio::time::interval(HEALTH_EVERY);
    let mut reported = None;
    loop {
        interval.tick().await;
        let statuses = statuses(status.health());
        if reported == Some(statuses) {
            continue;
        }
        reported = Some(statuses);
        for (service, serving) in statuses {
            reporter.set_service_status(service, serving).await;
        }
    }
}

fn statuses(health: Health) -> [(&'static str, ServingStatus); SERVICES.len() + 1] {
    let status_if = |yes| {
        if yes {
            ServingStatus::Serving
        } else {
            ServingStatus::NotServing
        }
    };
    let mut statuses = [(SETTLED, status_if(health.ready())); SERVICES.len() + 1];
    for (status, service) in statuses.iter_mut().zip(SERVICES) {
        *status = (service, status_if(health.serving()));
    }
    statuses
}

#[cfg(test)]
mod tests {
    use super::*;
    use chancery_credential::SigningKeyNumber;
    use http::Request;
    use prost::Message;
    use tonic::{Code, body::Body};
    use tower::ServiceExt;

    #[test]
    fn a_node_with_a_new_signing_key_serves_but_is_not_ready() {
        let settling = Health {
            fresh: true,
            signing_key: Some(SigningKeyNumber(1)),
            settling: true,
            all_settle: false,
            refuses_es256: false,
            records_behind: false,
            draining: false,
            check_only: false,
            leaving: false,
        };
        let said = |health, wanted: &str| {
            let found = statuses(health)
                .into_iter()
                .find(|(name, _)| *name == wanted);
            found.unwrap().1
        };
        for service in SERVICES {
            assert_eq!(said(settling, service), ServingStatus::Serving);
        }
        assert_eq!(said(settling, SETTLED), ServingStatus::NotServing);
        let emergency = Health {
            all_settle: true,
            ..settling
        };
        assert_eq!(said(emergency, SETTLED), ServingStatus::Serving);
        let settled = Health {
            settling: false,
            ..settling
        };
        assert_eq!(said(settled, SETTLED), ServingStatus::Serving);
        let behind = Health {
            records_behind: true,
            ..settled
        };
        assert_eq!(said(behind, ""), ServingStatus::Serving);
        assert_eq!(said(behind, SETTLED), ServingStatus::NotServing);
        let stale = Health {
            fresh: false,
            ..settled
        };
        assert_eq!(said(stale, ""), ServingStatus::NotServing);
        assert_eq!(said(stale, SETTLED), ServingStatus::NotServing);
        let unsigned = Health {
            signing_key: None,
            ..settled
        };
        assert_eq!(said(unsigned, ""), ServingStatus::NotServing);
        let checking = Health {
            check_only: true,
            ..unsigned
        };
        assert_eq!(
            said(checking, SETTLED),
            ServingStatus::Serving,
            "a node that only checks needs no issuer"
        );
        let leaving = Health {
            leaving: true,
            ..settled
        };
        assert_eq!(said(leaving, ""), ServingStatus::NotServing);
    }

    async fn ask_for_health_of(name: String) -> Code {
        let message = HealthCheckRequest { service: name }.encode_to_vec();
        let length = u32::try_from(message.len()).unwrap().to_be_bytes();
        let framed = [&[0], &length[..], &message].concat();
        let request = Request::post("/grpc.health.v1.Health/Check")
            .header("content-type", "application/grpc")
            .body(Body::new(axum::body::Body::from(framed)));
        let (_reporter, health) = server();
        let answer = health.oneshot(request.unwrap()).await.unwrap();
        Status::from_header_map(answer.headers()).map_or(Code::Ok, |status| status.code())
    }

    #[tokio::test]
    async fn a_watch_of_an_unknown_name_is_answered_and_stays_open() {
        let (reporter, _) = server();
        let service = Service(HealthService::from_health_reporter(reporter));
        let service_name = "someone.else".to_owned();
        let request = tonic::Request::new(HealthCheckRequest {
            service: service_name,
        });
        let mut statuses = service.watch(request).await.unwrap().into_inner();
        let first = statuses.next().await.unwrap().unwrap();
        assert_eq!(first.status(), Wire::ServiceUnknown);
        let next = futures::poll!(statuses.next());
        assert!(next.is_pending(), "it ended");
    }

    #[tokio::test]
    async fn an_oversized_health_check_request_is_refused() {
        assert_eq!(ask_for_health_of(String::new()).await, Code::Ok);
        assert_eq!(ask_for_health_of("x".repeat(256)).await, Code::NotFound);
        assert_eq!(ask_for_health_of("x".repeat(1100)).await, Code::OutOfRange);
    }
}
