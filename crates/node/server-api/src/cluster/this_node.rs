//! What operators can read and change on one particular node: its status, its metrics and its
//! server certificate.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::{Duration, SystemTime},
};

use axum::{
    Router,
    body::{Body, to_bytes},
};
use chancery_admission::{AdmissionError, JoinBundle, NodeKeys};
use chancery_authority::{NodeRecord, Reason, Rejection};
use chancery_consensus::SnapshotProgress;
use chancery_machine::{cpu_time, resident_bytes};
use chancery_server_listener::caller::{Callers, refuse, route::METRICS_PATH};
use chancery_server_replica::{Replica, command::rejected};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, platform_service_server::PlatformService as _},
};
use tonic::{Code, Request, Status};
use tower::ServiceExt as _;

use super::core_queries::CoreQueries;
use crate::{
    audit::proofs::Proofs, federation::identity_providers::IdentityProviders, health::NodeStatus,
};

/// The size limit for a node's metrics, well above their real size.
const METRICS_BYTES: usize = 1 << 20;

/// The local node's components for reporting its status and renewing its server certificate.
pub(crate) struct ThisNode {
    pub(crate) replica: Replica,
    pub(crate) status: NodeStatus,
    pub(crate) callers: Callers,
    /// The node's directory, with its keys and its join bundle.
    pub(crate) directory: PathBuf,
    pub(crate) identity_providers: IdentityProviders,
    pub(crate) core_queries: CoreQueries,
    pub(crate) proofs: Arc<Proofs>,
    /// The routes of probes and metrics.
    pub(crate) admin: Router,
}

impl ThisNode {
    pub(super) fn status(&self) -> v1::StatusResponse {
        let raft = self.replica.consensus.status();
        let health = self.status.health();
        let settings = self.replica.settings();
        let state = self.replica.consensus.read_state(|state| {
            let nodes = state.nodes().map(|record| node(record, &raft)).collect();
            (
                state.version(),
                state.revision(),
                state.registry_digest(),
                state.agent_count(),
                state.epoch(),
                nodes,
            )
        });
        let (cluster_version, revision, digest, agents, epoch, nodes) = state;
        v1::StatusResponse {
            cluster_version,
            consistency_token: self.replica.token_for(revision),
            node: self.replica.consensus.node().0,
            leader: raft.leader.map_or(0, |leader| leader.0),
            term: raft.term,
            revision: revision.0,
            nodes,
            age_ms: self.replica.age_ms(),
            fresh: health.fresh,
            issuer: health.signing_key.map(|signing_key| signing_key.0),
            settling: health.settling,
            draining: health.draining,
            epoch: epoch.map_or(0, |epoch| epoch.number.0),
            trust_domain: settings
                .map(|settings| settings.trust_domain.to_string())
                .unwrap_or_default(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            state_digest: hex::encode(digest),
            agents: agents as u64,
            behind: raft.behind,
            receiving: raft.receiving.map(progress),
            records_behind: health.records_behind,
            records_reach: (self.status.records.retention_estimate_ms())
                .and_then(|reach| Duration::from_millis(reach).try_into().ok()),
            open_alerts: self.replica.consensus.read_state(|state| {
                let open = state
                    .findings()
                    .filter(|finding| finding.is_alert && finding.closed.is_none());
                u32::try_from(open.count()).unwrap_or(u32::MAX)
            }),
            records_keep: self.status.records_keep.try_into().ok(),
            tolerated_failures: raft.tolerated_failures,
            diverged: raft.diverged_for.is_some(),
            membership_changing: raft.joint,
            cpu_time: cpu_time().try_into().ok(),
            resident_bytes: resident_bytes().unwrap_or(0),
        }
    }

    pub(super) async fn inspect(&self) -> Result<v1::InspectNodeResponse, Status> {
        let status = self.status();
        let mut identity_providers = Vec::new();
        if status.fresh {
            let request = Request::new(v1::ListPlatformsRequest::default());
            let listed = self.identity_providers.list(request).await;
            identity_providers.extend(
                listed
                    .into_iter()
                    .flat_map(|response| response.into_inner().platforms),
            );
        }
        Ok(v1::InspectNodeResponse {
            status: Some(status),
            metrics: self.metrics().await?,
            platforms: identity_providers,
        })
    }

    async fn metrics(&self) -> Result<String, Status> {
        let request = http::Request::get(METRICS_PATH).body(Body::empty());
        let request = request.map_err(|error| Status::internal(error.to_string()))?;
        let Ok(response) = self.admin.clone().oneshot(request).await;
        let text = to_bytes(response.into_body(), METRICS_BYTES).await;
        let text = text.map_err(|error| Status::internal(error.to_string()))?;
        Ok(String::from_utf8_lossy(&text).into_owned())
    }

    pub(super) async fn renew_certificate(
        &self,
        chain: String,
    ) -> Result<v1::RenewCertificateResponse, Status> {
        if self.replica.consensus.is_pooled() && !chain.is_empty() {
            return Err(rejected(&Rejection::new(
                Reason::PoolReplica,
                self.replica.consensus.node(),
            )));
        }
        let directory = self.directory.clone();
        let renewing = tokio::task::spawn_blocking(move || renew(&directory, chain));
        let admission = renewing
            .await
            .map_err(|error| Status::internal(error.to_string()))?
            .map_err(|error| {
                refuse(
                    Code::InvalidArgument,
                    ReasonCode::CERTIFICATE_UNUSABLE,
                    format!("the new certificate cannot replace this node's certificate: {error}"),
                    "issue a certificate from the cluster's root CA, for the same key and address",
                )
            })?;
        Ok(v1::RenewCertificateResponse {
            chain: admission.server_certificate_chain,
            name: admission.name.to_string(),
            api_address: admission.api_address,
        })
    }
}

/// Installs `chain` as the node's server certificate, unless it is empty. Returns the node's
/// resulting join bundle.
fn renew(directory: &Path, chain: String) -> Result<JoinBundle, AdmissionError> {
    let present = JoinBundle::load(directory)?;
    if chain.is_empty() {
        return Ok(present);
    }
    let now = SystemTime::now();
    let renewed = present.with_chain(chain, now)?;
    renewed.install(directory, &NodeKeys::load(directory)?, now)?;
    Ok(renewed)
}

fn node(record: &NodeRecord, raft: &chancery_consensus::Status) -> v1::Node {
    use v1::node::Standing;
    let member = raft
        .members
        .iter()
        .find(|member| member.number == record.number);
    let role = match member {
        _ if record.removed_at.is_some() => Standing::Removed,
        Some(member) if member.voter => Standing::Voter,
        Some(_) => Standing::Learner,
        None => Standing::Admitted,
    };
    let heard = member.and_then(|member| member.heard);
    v1::Node {
        number: record.number.0,
        name: record.name.clone(),
        api_address: record.api_address.clone(),
        peer_address: record.peer_address.clone(),
        standing: role.into(),
        peer_key_thumbprint: record.peer_key.thumbprint().to_string(),
        barred: record.quarantined,
        peer_public_key: record.peer_key.spki().to_vec(),
        retiring: record.retiring,
        check_only: record.check_only,
        pool: record
            .pool
            .as_ref()
            .map(|it| it.name.to_string())
            .unwrap_or_default(),
        serving: member.and_then(|member| member.serving),
        lag: member.and_then(|member| member.lag),
        heard_ms: heard.map(|ago| u64::try_from(ago.as_millis()).unwrap_or(u64::MAX)),
        sending: member.and_then(|member| member.sending).map(progress),
        knows_version: member.and_then(|member| member.knows_version),
        clock_ahead_ms: member.and_then(|member| member.clock_ahead_ms),
    }
}

fn progress(progress: SnapshotProgress) -> v1::SnapshotProgress {
    v1::SnapshotProgress {
        rows: progress.rows,
        bytes: progress.bytes,
        of_rows: progress.of_rows,
    }
}
