//! Everything that the public listener answers: the services, health,
//! reflection, the JWKS.

use std::sync::Arc;

use chancery_wire::v1::{
    activity_service_server::ActivityServiceServer, agent_service_server::AgentServiceServer,
    approval_service_server::ApprovalServiceServer, audience_service_server::AudienceServiceServer,
    backup_service_server::BackupServiceServer,
    certificate_service_server::CertificateServiceServer,
    cluster_service_server::ClusterServiceServer, finding_service_server::FindingServiceServer,
    grant_set_service_server::GrantSetServiceServer, history_service_server::HistoryServiceServer,
    instance_service_server::InstanceServiceServer, key_service_server::KeyServiceServer,
    platform_service_server::PlatformServiceServer,
    principal_service_server::PrincipalServiceServer, proof_service_server::ProofServiceServer,
    revocation_service_server::RevocationServiceServer,
    settings_service_server::SettingsServiceServer, token_service_server::TokenServiceServer,
    trust_domain_service_server::TrustDomainServiceServer,
};
use thiserror::Error;
use tonic::service::Routes;
use tonic_health::server::HealthReporter;

use crate::{
    listener::Limits,
    service::{
        Activities, Agents, Approvals, Audiences, Backups, Certificates, Clusters, Findings,
        GrantSets, Histories, Instances, Keys, NodeContext, Platforms, Principals, Proofs,
        Revocations, SettingsHandler, Tokens, TrustDomains, oauth,
    },
    web::{
        admin::{self, Admin},
        bundle,
        dispatch::{Dispatcher, GrpcServices},
        health, jwks, openapi, polling, revocation_list,
    },
};

/// The descriptors that reflection serves cannot be read: a defect of the build.
#[derive(Debug, Error)]
#[error("the protocol's descriptors cannot be served: {0}")]
pub struct ReflectionError(String);

const MESSAGE_BYTES: usize = Limits::MESSAGE_BYTES;

/// The one method that reads more than [`MESSAGE_BYTES`].
const CHECK_STREAM: &str = "/chancery.v1.RevocationService/CheckStream";

macro_rules! bounded {
    ($server:ident, $service:expr) => {
        $server::new($service)
            .max_decoding_message_size(MESSAGE_BYTES)
            .max_encoding_message_size(4 * 1024 * 1024)
    };
}

/// All routes, and the reporter that updates the node's health.
pub(crate) fn all(
    context: Arc<NodeContext>,
    admin: Admin,
) -> Result<(Dispatcher, HealthReporter), ReflectionError> {
    let failed = |error: tonic_reflection::server::Error| ReflectionError(error.to_string());
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(chancery_wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    let (reporter, health) = health::server();
    let mut grpc = GrpcServices::default();
    grpc.add_service(bounded!(ActivityServiceServer, Activities(context.clone())))
        .add_service(bounded!(ApprovalServiceServer, Approvals(context.clone())))
        .add_service(bounded!(FindingServiceServer, Findings(context.clone())))
        .add_service(bounded!(AgentServiceServer, Agents(context.clone())))
        .add_service(bounded!(InstanceServiceServer, Instances(context.clone())))
        .add_service(bounded!(PlatformServiceServer, Platforms(context.clone())))
        .add_service(bounded!(
            TrustDomainServiceServer,
            TrustDomains(context.clone())
        ))
        .add_service(bounded!(AudienceServiceServer, Audiences(context.clone())))
        .add_service(bounded!(
            CertificateServiceServer,
            Certificates(context.clone())
        ))
        .add_service(bounded!(GrantSetServiceServer, GrantSets(context.clone())))
        .add_service(bounded!(
            PrincipalServiceServer,
            Principals(context.clone())
        ))
        .add_service(bounded!(TokenServiceServer, Tokens(context.clone())))
        .add_service(bounded!(
            RevocationServiceServer,
            Revocations(context.clone())
        ))
        .add_service(bounded!(KeyServiceServer, Keys(context.clone())))
        .add_service(bounded!(ClusterServiceServer, Clusters(context.clone())))
        .add_service(bounded!(
            SettingsServiceServer,
            SettingsHandler(context.clone())
        ))
        .add_service(bounded!(
            HistoryServiceServer,
            Histories::over(context.clone())
        ))
        .add_service(bounded!(ProofServiceServer, Proofs::over(context.clone())))
        .add_service(bounded!(
            BackupServiceServer,
            Backups::over(context.clone())
        ))
        .add_service(
            describe()
                .build_v1()
                .map_err(failed)?
                .max_decoding_message_size(MESSAGE_BYTES),
        )
        .add_service(
            describe()
                .build_v1alpha()
                .map_err(failed)?
                .max_decoding_message_size(MESSAGE_BYTES),
        )
        .add_service(health);
    // Batches of checks are larger than the service's other messages.
    let batches = RevocationServiceServer::new(Revocations(context.clone()))
        .max_decoding_message_size(Limits::BATCH_BYTES);
    grpc.add_at(CHECK_STREAM, batches);
    let http = Routes::default()
        .into_axum_router()
        .merge(oauth::routes(context.clone()))
        .merge(jwks::routes(context.consensus.clone()))
        .merge(polling::routes(context.clone()))
        .merge(revocation_list::routes(context.clone()))
        .merge(bundle::routes(context.clone()))
        .merge(openapi::routes(context.consensus.clone()))
        .merge(admin::routes(admin));
    Ok((Dispatcher::new(context, grpc, http), reporter))
}
