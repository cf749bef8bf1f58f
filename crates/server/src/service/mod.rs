//! The public API: one file for each gRPC service, and what they share.
//!
//! A service parses its request into the model's types, reads the node's state or proposes a
//! command, and writes the answer. The caller layer has authorized the call before; a command is
//! authorized again when it is applied.

mod activity;
mod agent_messages;
mod agents;
mod approvals;
mod audiences;
mod backups;
mod batch;
mod certificates;
mod changes;
mod check_stream;
mod checks;
mod cluster;
mod command;
mod consistency;
mod enforcement;
mod exchange;
mod facts;
mod feed;
mod findings;
#[cfg(any(test, fuzzing))]
#[allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
pub(crate) mod fuzz_targets;
mod grant_sets;
mod history;
mod history_filter;
mod id_jag;
mod in_force;
mod instances;
mod keys;
mod last_responder;
mod leaving_suspension;
mod membership;
mod mint_refusal;
pub(crate) mod oauth;
mod page;
mod parse;
mod platform_enrolment;
mod platforms;
mod possession;
mod principals;
mod proofs;
mod reason;
mod redeem;
mod refusals;
mod request_batch;
mod restrictions;
mod revocation;
mod session;
mod settings;
mod sign_ins;
mod spawn_abort_on_drop;
mod streamed_mints;
mod tokens;
mod trust_domains;
mod verdict;
mod verifier_session;
mod watch;

use std::{path::PathBuf, sync::Arc};

use chancery_consensus::Consensus;
use chancery_revocation::SignedTokens;
use tonic::{Request, Status};

use crate::{
    activity::AgentsActivity,
    caller::{Caller, Shedding},
    certificates as certifying,
    checkpoint_key::CheckpointKey,
    clock::SystemClock,
    followers::{recent::Recent, subscriptions::Subscriptions},
    minting::{FairScheduler, Minter},
    node::status::NodeStatus,
    passed_stops::OtherClusters,
    platforms::{PlatformKeys, Reviewer},
    records_heads::RecordsHeads,
};

pub(crate) use activity::Activities;
pub(crate) use agents::Agents;
pub(crate) use approvals::Approvals;
pub(crate) use audiences::Audiences;
pub(crate) use backups::Backups;
pub(crate) use certificates::Certificates;
pub(crate) use changes::Page;
pub(crate) use cluster::Clusters;
pub(crate) use findings::Findings;
pub(crate) use grant_sets::GrantSets;
pub(crate) use history::Histories;
pub(crate) use instances::Instances;
pub(crate) use keys::Keys;
pub(crate) use platforms::Platforms;
pub(crate) use principals::Principals;
pub(crate) use proofs::Proofs;
pub(crate) use revocation::Revocations;
pub(crate) use settings::SettingsHandler;
pub(crate) use tokens::Tokens;
pub(crate) use trust_domains::TrustDomains;

/// The caller that the caller layer identified, and the message.
fn split<T>(mut request: Request<T>) -> Result<(Caller, T), Status> {
    let caller = Caller::take(&mut request)?;
    Ok((caller, request.into_inner()))
}

/// The parts of the node that every service uses.
pub(crate) struct NodeContext {
    pub(crate) consensus: Consensus,
    pub(crate) minter: Minter<SystemClock>,
    /// So that a token which is checked again costs no second verification of its signature.
    pub(crate) signed_tokens: SignedTokens,
    /// Shares the time for signing, verifying and building large answers fairly between callers.
    pub(crate) scheduler: FairScheduler,
    pub(crate) shedding: Arc<Shedding>,
    pub(crate) status: NodeStatus,
    pub(crate) recent: Arc<Recent>,
    pub(crate) subscriptions: Arc<Subscriptions>,
    pub(crate) platform_keys: Arc<PlatformKeys>,
    pub(crate) reviewer: Reviewer,
    pub(crate) certificates: Arc<certifying::Certificates>,
    pub(crate) assertions: oauth::Assertions,
    pub(crate) other_clusters: OtherClusters,
    /// The node's directory, with its keys and its admission.
    pub(crate) directory: PathBuf,
    pub(crate) activity: Arc<AgentsActivity>,
    pub(crate) records_heads: Arc<RecordsHeads>,
    pub(crate) checkpoint_key: CheckpointKey,
}
