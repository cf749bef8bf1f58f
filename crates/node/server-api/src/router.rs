//! Builds the routes of the public listener: the services, health checks, reflection and the JWKS.

use std::sync::Arc;

use axum::Router;
use chancery_authority::Command;
use chancery_revocation::SignedTokens;
use chancery_server_listener::listener::Limits;
use chancery_server_replica::{feed::RevocationFeed, instance_renewal::Batch};
use chancery_wire::v1::{
    activity_service_server::ActivityServiceServer, agent_service_server::AgentServiceServer,
    approval_service_server::ApprovalServiceServer, audience_service_server::AudienceServiceServer,
    backup_service_server::BackupServiceServer, budget_service_server::BudgetServiceServer,
    call_service_server::CallServiceServer, certificate_service_server::CertificateServiceServer,
    cluster_service_server::ClusterServiceServer, export_service_server::ExportServiceServer,
    finding_service_server::FindingServiceServer, gateway_service_server::GatewayServiceServer,
    grant_set_service_server::GrantSetServiceServer,
    held_call_service_server::HeldCallServiceServer, history_service_server::HistoryServiceServer,
    instance_service_server::InstanceServiceServer, key_service_server::KeyServiceServer,
    membership_service_server::MembershipServiceServer,
    platform_service_server::PlatformServiceServer, pool_service_server::PoolServiceServer,
    price_service_server::PriceServiceServer, principal_service_server::PrincipalServiceServer,
    proof_service_server::ProofServiceServer, registry_service_server::RegistryServiceServer,
    revocation_service_server::RevocationServiceServer,
    settings_service_server::SettingsServiceServer, token_service_server::TokenServiceServer,
    trust_domain_service_server::TrustDomainServiceServer,
};
use thiserror::Error;
use tonic::{codec::CompressionEncoding, service::Routes};
use tonic_health::server::HealthReporter;

use crate::{
    Components,
    audit::{
        activity::Activities,
        findings::Findings,
        history::{Histories, Readers},
        proofs::Proofs,
    },
    budgets::{Budgets, LEASE_REQUEST_BYTES, PRICES_REQUEST_BYTES},
    cluster::{
        Clusters, backups::Backups, clients::Members, core_queries::CoreQueries, jwks, keys::Keys,
        member_list::MemberLists, membership::Membership, pools::Pools, settings::SettingsHandler,
        this_node::ThisNode,
    },
    dispatch::{Dispatcher, Handlers},
    federation::{
        bundle, identity_providers::IdentityProviders, provider_tokens::ProviderTokens,
        trust_domains::TrustDomains,
    },
    gateways::Gateways,
    handover::{Exporters, Exports},
    health,
    held_calls::HeldCalls,
    oauth::{self, Assertions, OauthContext},
    openapi,
    registry::{
        agents::Agents, audiences::Audiences, dry_run::Registry, grant_sets::GrantSets,
        instances::Instances, pending_changes::PendingChanges, principals::Principals,
    },
    revocation::{Revocations, checker::Checker, crl, polling},
    tokens::{TokenContext, Tokens, certificates::Certificates},
};

/// The descriptors that reflection serves cannot be read: a defect of the build.
#[derive(Debug, Error)]
#[error("cannot load the protobuf descriptors for gRPC reflection: {0}")]
pub struct ReflectionError(String);

const MESSAGE_BYTES: usize = Limits::MESSAGE_BYTES;

const TOKENS: &str = "/chancery.v1.TokenService";
const REVOCATIONS: &str = "/chancery.v1.RevocationService";

/// The path of `CheckStream`, whose requests may be larger than [`MESSAGE_BYTES`].
const CHECK_STREAM: &str = "/chancery.v1.RevocationService/CheckStream";
const LEASE_BUDGETS: &str = "/chancery.v1.BudgetService/LeaseBudgets";

/// The paths of the methods that report calls to the call log. They run on a separate Tokio
/// runtime, so that they do not delay mints.
const REPORT_CALLS: &str = "/chancery.v1.CallService/ReportCalls";
const RECORD_CALLS: &str = "/chancery.v1.CallService/RecordCalls";

/// The path of `HoldCall`, whose preview may be larger than [`MESSAGE_BYTES`].
const HOLD_CALL: &str = "/chancery.v1.HeldCallService/HoldCall";

/// The approximate capacity of the cache of verified tokens, in bytes.
const SIGNED_TOKENS_BYTES: usize = 16 << 20;

/// Lets a generated server accept compressed requests, and messages of up to `bytes` when
/// decompressed. Responses are never compressed.
macro_rules! accepting {
    ($server:expr, $bytes:expr) => {
        $server
            .accept_compressed(CompressionEncoding::Gzip)
            .accept_compressed(CompressionEncoding::Deflate)
            .max_decoding_message_size($bytes)
    };
}

/// A service within its generated server, with the usual limits on the size of messages.
macro_rules! limited {
    ($server:ident($service:expr)) => {
        accepting!($server::new($service), MESSAGE_BYTES).max_encoding_message_size(4 * 1024 * 1024)
    };
}

macro_rules! add_services {
    ($handlers:ident, $($server:ident($service:expr)),+ $(,)?) => {
        $($handlers.add_service(limited!($server($service)));)+
    };
}

/// Everything that the public listener answers, and the reporter that updates the node's health.
/// `admin` has the routes of probes and metrics.
///
/// # Errors
/// When the descriptors for reflection cannot be read.
pub fn router(
    node: Components,
    admin: Router,
) -> Result<(Dispatcher, HealthReporter), ReflectionError> {
    let provider_tokens = Arc::new(ProviderTokens {
        replica: node.replica.clone(),
        provider_keys: node.provider_keys.clone(),
        reviewer: node.reviewer.clone(),
        confirmations: Batch::new(Command::ConfirmPeople),
        namings: Batch::new(|all| Command::NotePeople(all.into_iter().map(|it| it.1).collect())),
    });
    let mut handlers = Handlers::default();
    let member_lists = Arc::new(MemberLists::new(node.status.clone(), node.callers.clone()));
    let credentials = add_credentials(&mut handlers, &node, &provider_tokens, &member_lists);
    add_registry(&mut handlers, &node, &provider_tokens);
    add_federation(&mut handlers, &node);
    add_cluster(&mut handlers, &node, member_lists, admin.clone());
    add_reflection(&mut handlers)?;
    let (reporter, health) = health::grpc::server();
    handlers.add_service(health);
    let replica = node.replica.clone();
    add_audit(&mut handlers, &node);
    let consensus = &replica.consensus;
    let http = Routes::default()
        .into_axum_router()
        .merge(credentials)
        .merge(jwks::routes(consensus.clone()))
        .merge(bundle::routes(consensus.clone()))
        .merge(openapi::routes(consensus.clone()))
        .merge(admin);
    Ok((Dispatcher::new(replica, handlers, http), reporter))
}

/// Adds the services that issue, check and revoke credentials, and returns their HTTP endpoints.
fn add_credentials(
    handlers: &mut Handlers,
    node: &Components,
    provider_tokens: &Arc<ProviderTokens>,
    member_lists: &Arc<MemberLists>,
) -> Router {
    let Components {
        replica,
        scheduler,
        minter,
        callers,
        ..
    } = node;
    let checker = Arc::new(Checker {
        replica: replica.clone(),
        signed_tokens: SignedTokens::with_capacity(SIGNED_TOKENS_BYTES),
        scheduler: scheduler.clone(),
    });
    let feed = Arc::new(RevocationFeed {
        replica: replica.clone(),
        scheduler: scheduler.clone(),
        recent: node.recent.clone(),
        subscriptions: node.subscriptions.clone(),
        pace: Default::default(),
    });
    let tokens = Tokens(Arc::new(TokenContext {
        replica: replica.clone(),
        minter: minter.clone(),
        checker: checker.clone(),
        calls: node.calls.clone(),
        provider_tokens: provider_tokens.clone(),
        scheduler: scheduler.clone(),
        shedding: callers.shedding(),
        status: node.status.clone(),
        member_lists: member_lists.clone(),
    }));
    let revocations = Revocations {
        replica: replica.clone(),
        checker: checker.clone(),
        feed: feed.clone(),
        uses: node.calls.uses.clone(),
        member_lists: member_lists.clone(),
    };
    let service = tokens.clone();
    handlers.add_busy(TOKENS, move || {
        limited!(TokenServiceServer(service.clone()))
    });
    let service = revocations.clone();
    handlers.add_busy(REVOCATIONS, move || {
        limited!(RevocationServiceServer(service.clone()))
    });
    add_services!(
        handlers,
        CertificateServiceServer(Certificates {
            replica: replica.clone(),
            scheduler: scheduler.clone(),
            minter: minter.clone(),
            certificates: node.certificates.clone()
        }),
    );
    // Batches of checks are larger than the service's other messages.
    let batches = accepting!(
        RevocationServiceServer::new(revocations.clone()),
        Limits::BATCH_BYTES
    );
    handlers.add_at(CHECK_STREAM, batches);
    add_gateways(handlers, node, tokens.clone());
    let oauth = OauthContext {
        replica: replica.clone(),
        tokens,
        revocations,
        checker,
        provider_tokens: provider_tokens.clone(),
        minter: minter.clone(),
        scheduler: scheduler.clone(),
        shedding: callers.shedding(),
        recent: node.recent.clone(),
        subscriptions: feed.subscriptions.clone(),
        calls: node.calls.clone(),
        assertions: Arc::new(Assertions::new(
            node.assertions_for_endpoints,
            &node.directory,
        )),
        used_proofs: Arc::default(),
        federated_clusters: node.federated_clusters.clone(),
    };
    oauth::routes(oauth, handlers)
        .merge(polling::routes(feed))
        .merge(crl::routes(node.certificates.clone()))
}

fn add_gateways(handlers: &mut Handlers, node: &Components, tokens: Tokens) {
    let Components {
        replica, scheduler, ..
    } = node;
    let gateways = Gateways {
        replica: replica.clone(),
        scheduler: scheduler.clone(),
        tokens,
        latest: Arc::default(),
        recent: node.recent.clone(),
    };
    // All connections and budgets can exceed the other services' limit on responses.
    handlers.add_service(accepting!(
        GatewayServiceServer::new(gateways),
        MESSAGE_BYTES
    ));
    let budgets = Budgets {
        replica: replica.clone(),
        scheduler: scheduler.clone(),
    };
    let held_calls = HeldCalls {
        replica: replica.clone(),
        previews: node.previews.clone(),
    };
    add_services!(
        handlers,
        BudgetServiceServer(budgets.clone()),
        HeldCallServiceServer(held_calls.clone())
    );
    let holds = accepting!(HeldCallServiceServer::new(held_calls), Limits::BATCH_BYTES);
    handlers.add_at(HOLD_CALL, holds);
    let prices = PriceServiceServer::new(budgets.clone());
    handlers.add_service(accepting!(prices, PRICES_REQUEST_BYTES));
    let leases = accepting!(BudgetServiceServer::new(budgets), LEASE_REQUEST_BYTES);
    handlers.add_at(LEASE_BUDGETS, leases);
}

fn add_registry(handlers: &mut Handlers, node: &Components, provider_tokens: &Arc<ProviderTokens>) {
    let Components {
        replica, scheduler, ..
    } = node;
    add_services!(
        handlers,
        AgentServiceServer(Agents {
            replica: replica.clone(),
            scheduler: scheduler.clone()
        }),
        ApprovalServiceServer(PendingChanges {
            replica: replica.clone()
        }),
        AudienceServiceServer(Audiences {
            replica: replica.clone()
        }),
        GrantSetServiceServer(GrantSets {
            replica: replica.clone(),
            scheduler: scheduler.clone()
        }),
        InstanceServiceServer(Instances {
            replica: replica.clone(),
            scheduler: scheduler.clone(),
            provider_tokens: provider_tokens.clone()
        }),
        PrincipalServiceServer(Principals {
            replica: replica.clone(),
            scheduler: scheduler.clone(),
            provider_tokens: provider_tokens.clone()
        }),
    );
    let registry = RegistryServiceServer::new(Registry {
        replica: replica.clone(),
        scheduler: scheduler.clone(),
    });
    handlers.add_service(accepting!(registry, Limits::BATCH_BYTES));
}

fn add_federation(handlers: &mut Handlers, node: &Components) {
    add_services!(
        handlers,
        PlatformServiceServer(IdentityProviders {
            replica: node.replica.clone(),
            provider_keys: node.provider_keys.clone()
        }),
        TrustDomainServiceServer(TrustDomains {
            replica: node.replica.clone(),
            federated_clusters: node.federated_clusters.clone()
        }),
    );
}

fn add_cluster(handlers: &mut Handlers, node: &Components, lists: Arc<MemberLists>, admin: Router) {
    let replica = &node.replica;
    let proofs = Arc::new(Proofs::new(
        replica.clone(),
        node.status.records.clone(),
        node.records_heads.clone(),
        node.checkpoint_key.clone(),
    ));
    handlers.add_service(accepting!(
        ProofServiceServer::from_arc(proofs.clone()),
        MESSAGE_BYTES
    ));
    let this_node = Arc::new(ThisNode {
        proofs,
        core_queries: CoreQueries {
            activities: Activities::of(node),
            calls: node.calls.clone(),
        },
        replica: replica.clone(),
        status: node.status.clone(),
        callers: node.callers.clone(),
        directory: node.directory.clone(),
        identity_providers: IdentityProviders {
            replica: replica.clone(),
            provider_keys: node.provider_keys.clone(),
        },
        admin,
    });
    node.forwarded.serve(&this_node, node.runtime.clone());
    add_services!(
        handlers,
        MembershipServiceServer(Members {
            node: this_node.clone(),
            lists
        }),
        ClusterServiceServer(Clusters {
            replica: replica.clone(),
            membership: Membership {
                replica: replica.clone(),
                handover: node.handover.clone()
            },
            this_node
        }),
        PoolServiceServer(Pools {
            replica: replica.clone(),
            oauth_drain: node.status.oauth_drain.clone()
        }),
        SettingsServiceServer(SettingsHandler {
            replica: replica.clone()
        }),
        KeyServiceServer(Keys {
            replica: replica.clone()
        }),
        BackupServiceServer(Backups::new(replica.clone(), node.calls.clone())),
    );
}

fn add_audit(handlers: &mut Handlers, node: &Components) {
    let Components {
        replica,
        scheduler,
        activity,
        ..
    } = node;
    let calls = CallServiceServer::from_arc(node.calls.clone());
    let calls = accepting!(calls, MESSAGE_BYTES);
    handlers.add_service(calls.clone()).add_on(
        node.reports_runtime.clone(),
        REPORT_CALLS,
        calls.clone(),
    );
    handlers.add_on(node.reports_runtime.clone(), RECORD_CALLS, calls);
    add_services!(
        handlers,
        ActivityServiceServer(Activities::of(node)),
        ExportServiceServer(Exports {
            handover: node.handover.clone(),
            readers: Readers::new(),
            exporters: Exporters::default()
        }),
        FindingServiceServer(Findings {
            replica: replica.clone(),
            activity: activity.clone()
        }),
        HistoryServiceServer(Histories::new(replica.clone(), scheduler.clone())),
    );
}

fn add_reflection(handlers: &mut Handlers) -> Result<(), ReflectionError> {
    let failed = |error: tonic_reflection::server::Error| ReflectionError(error.to_string());
    let describe = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(chancery_wire::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
            // A generic client needs these to decode the reason code in a refusal's details.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
    };
    let v1 = describe().build_v1().map_err(failed)?;
    let v1alpha = describe().build_v1alpha().map_err(failed)?;
    handlers
        .add_service(accepting!(v1, MESSAGE_BYTES))
        .add_service(accepting!(v1alpha, MESSAGE_BYTES));
    Ok(())
}
