//! The parts of a node that the API is built from.

use std::{path::PathBuf, sync::Arc};

use chancery_machine::SystemClock;
use chancery_server_activity::AgentsActivity;
use chancery_server_federation::{
    identity_providers::{ProviderKeys, TokenReviewer},
    suspensions::FederatedClusters,
};
use chancery_server_listener::{caller::Callers, scheduler::FairScheduler};
use chancery_server_minting::{
    certificates::Certificates, checkpoint_key::CheckpointKey, log_heads::LogHeads, tokens::Minter,
};
use chancery_server_replica::{
    Replica,
    feed::{recent::Recent, subscriptions::Subscriptions},
};
use tokio::runtime::Handle;

use crate::{Calls, ForwardedRequests, Handover, Previews, health::NodeStatus};

/// The parts of a node that the API is built from. No service holds all of them.
pub struct Components {
    pub replica: Replica,
    pub minter: Arc<Minter<SystemClock>>,
    /// Shares the time for signing, verifying and building large responses fairly between callers.
    pub scheduler: FairScheduler,
    pub callers: Callers,
    pub status: NodeStatus,
    pub recent: Arc<Recent>,
    pub subscriptions: Arc<Subscriptions>,
    pub provider_keys: Arc<ProviderKeys>,
    pub reviewer: TokenReviewer,
    pub certificates: Arc<Certificates>,
    /// Whether a client assertion may name an endpoint's URL as its audience.
    pub assertions_for_endpoints: bool,
    pub federated_clusters: Arc<FederatedClusters>,
    /// The node's directory, with its keys and its join bundle.
    pub directory: PathBuf,
    pub activity: Arc<AgentsActivity>,
    pub calls: Arc<Calls>,
    pub handover: Arc<Handover>,
    pub previews: Arc<Previews>,
    pub records_heads: Arc<LogHeads>,
    pub checkpoint_key: Arc<CheckpointKey>,
    pub forwarded: Arc<ForwardedRequests>,
    /// The API's runtime, on which forwarded requests run too.
    pub runtime: Handle,
    /// The Tokio runtime that handles the call log reports that gateways and services send.
    pub reports_runtime: Handle,
}
