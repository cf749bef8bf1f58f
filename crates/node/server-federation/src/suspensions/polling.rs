//! Polls federated clusters, and suspends an agent's local identity as soon as its own cluster has
//! suspended it.
//!
//! Every node runs this task, but only the leader acts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use chancery_authority::{
    Actor, Command, Evidence, IdentityProviderRecord, IdentityProviderSpec,
    ProviderKeySource as Source, State,
};
use chancery_consensus::{Consensus, EnforcementState, Proposal, Wait};
use chancery_credential::{
    InstanceNumber, PrincipalName, Revision, SecretHash, SpiffeId, Subject, SuspensionMessageKind,
};
use chancery_machine::SystemClock;
use chancery_outbound::fetch::Fetcher;
use chancery_server_minting::signing_keys::Signer;
use serde::Deserialize;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use super::Statement;
use crate::identity_providers::{ProviderKeys, signed_hash};

/// How often the list of identity providers is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval between polls of a federated cluster for its suspended agents.
const ASK_EVERY: Duration = Duration::from_secs(1);
const AFTER_FAILURE: Duration = Duration::from_secs(3);
/// How often to recheck an issuer that is not a Chancery cluster, or whose release does not
/// propagate suspensions.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);
/// How long a poll waits for recent local suspensions to be enforced.
const ENFORCEMENT_WAIT: Duration = Duration::from_secs(2);

/// What the task needs of its node.
#[derive(Clone)]
struct Node {
    consensus: Consensus,
    signer: Arc<Signer>,
    keys: Arc<ProviderKeys>,
}

/// While this node leads, polls each federated cluster for suspended agents, and suspends their
/// local identities. Never returns.
pub async fn propagate_suspensions(
    consensus: Consensus,
    signer: Arc<Signer>,
    keys: Arc<ProviderKeys>,
) {
    let node = Node {
        consensus,
        signer,
        keys,
    };
    let mut asking: BTreeMap<PrincipalName, (Revision, AbortOnDropHandle<()>)> = BTreeMap::new();
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let identity_providers = node.identity_providers();
        asking.retain(|name, (changed_at, task)| {
            let is_same = |it: &&Arc<IdentityProviderRecord>| {
                it.spec.name == *name && it.changed_at == *changed_at
            };
            !task.is_finished() && identity_providers.iter().any(|it| is_same(&it))
        });
        for identity_provider in identity_providers {
            let changed_at = identity_provider.changed_at;
            asking
                .entry(identity_provider.spec.name.clone())
                .or_insert_with(|| {
                    let task =
                        tokio::spawn(PolledCluster::of(node.clone(), identity_provider).keep());
                    (changed_at, AbortOnDropHandle::new(task))
                });
        }
    }
}

impl Node {
    /// The identity providers that may be federated clusters; empty unless this node is the leader.
    fn identity_providers(&self) -> Vec<Arc<IdentityProviderRecord>> {
        let status = self.consensus.status();
        if status.leader != Some(status.node) {
            return Vec::new();
        }
        self.consensus.read_state(|state| {
            let identity_providers = state
                .identity_providers()
                .filter(|it| !federated_agents(&it.spec).is_empty());
            identity_providers.cloned().collect()
        })
    }
}

/// Maps each remote SPIFFE ID in an identity provider's rules to the local agents that its tokens
/// enrol.
fn federated_agents(
    identity_provider: &IdentityProviderSpec,
) -> BTreeMap<String, BTreeSet<SpiffeId>> {
    let mut federated_agents: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    if matches!(identity_provider.keys, Source::Given(_)) {
        // Nodes never contact a provider whose JWKS was supplied directly.
        return federated_agents;
    }
    for rule in identity_provider
        .rules
        .iter()
        .filter(|rule| rule.people.is_none())
    {
        let subject = rule.claims.iter().find(|claim| claim.name == "sub");
        let subject = subject.filter(|claim| claim.value.parse::<SpiffeId>().is_ok());
        // A rule that takes part of the name from another claim can lead to many agents.
        if let (Some(subject), Ok(agent)) = (subject, rule.agent_of(&rule.claims)) {
            federated_agents
                .entry(subject.value.clone())
                .or_default()
                .insert(agent);
        }
    }
    federated_agents
}

/// A federated cluster that this node polls for suspensions.
struct PolledCluster {
    node: Node,
    identity_provider: Arc<IdentityProviderRecord>,
    /// Maps its agents' SPIFFE IDs to their local IDs.
    agents: BTreeMap<String, BTreeSet<SpiffeId>>,
    /// The HTTP client and URL for polling, once discovered.
    endpoint: Option<(Arc<Fetcher>, String)>,
    /// The revision of the local Raft log up to which suspensions are known to be enforced on all
    /// local nodes.
    enforced: Revision,
}

impl PolledCluster {
    fn of(node: Node, identity_provider: Arc<IdentityProviderRecord>) -> Self {
        Self {
            agents: federated_agents(&identity_provider.spec),
            node,
            identity_provider,
            endpoint: None,
            enforced: Revision(0),
        }
    }

    async fn keep(mut self) {
        let name = self.identity_provider.spec.name.clone();
        let mut problem = String::new();
        loop {
            let pause = match self.ask().await {
                Ok(pause) => {
                    if !std::mem::take(&mut problem).is_empty() {
                        info!(platform = %name, "the federated cluster is answering requests for its suspended agents \
                             again");
                    }
                    pause
                }
                Err(why) => {
                    if why != problem {
                        warn!(
                            platform = %name, why,
                            "could not get the suspended agents from a federated cluster; trying \
                             again"
                        );
                        problem = why;
                    }
                    // Discover the endpoint again, because it may have moved.
                    self.endpoint = None;
                    AFTER_FAILURE
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Polls once, and suspends the agents that are suspended remotely. Returns the delay until the
    /// next poll.
    async fn ask(&mut self) -> Result<Duration, String> {
        let Source::Fetched { roots, .. } = &self.identity_provider.spec.keys else {
            return Ok(RECHECK_INTERVAL);
        };
        let Some(keys) = self.node.keys.of(&self.identity_provider) else {
            // The provider's keys are unavailable; `platform list` shows why.
            return Ok(ASK_EVERY);
        };
        let (fetcher, endpoint) = match self.endpoint.clone() {
            Some(known) => known,
            None => {
                let fetcher = Arc::new(Fetcher::new(roots)?);
                let Some(found) =
                    endpoint_of(&fetcher, &self.identity_provider.spec.issuer).await?
                else {
                    return Ok(RECHECK_INTERVAL);
                };
                self.endpoint.insert((fetcher, found)).clone()
            }
        };
        let settings = self.node.consensus.directory().settings();
        let settings = settings.ok_or("this node has not received the cluster settings yet")?;
        let own = settings.issuer_url.clone();
        let question = Statement::new(
            (own.clone(), settings.trust_domain.to_string()),
            self.identity_provider.spec.issuer.clone(),
            now_s(),
            self.agents.keys().cloned().collect(),
            self.suspended_locally().await,
        );
        let question = question.signed(SuspensionMessageKind::Question, &self.node.signer);
        let question = question.ok_or("this node has no signing key to sign the request with")?;
        // A JWT has nothing that would have to be escaped.
        let form = format!("question={question}");
        let answer = fetcher.post_form(&endpoint, form).await?;
        let said = Statement::read(
            answer.trim(),
            SuspensionMessageKind::Answer,
            &keys,
            &own,
            now_s(),
        );
        let said = said.map_err(|why| {
            // It may have signed with a newer key.
            self.node.keys.refresh();
            format!("the federated cluster's response was refused: {why}")
        })?;
        let is_new = self.stop(&said, signed_hash(answer.trim())).await?;
        // Poll again at once: the operator who suspended them is waiting for confirmation from this
        // cluster.
        Ok(if is_new { Duration::ZERO } else { ASK_EVERY })
    }

    /// The remote agents whose local suspensions are enforced on all nodes.
    async fn suspended_locally(&mut self) -> Vec<String> {
        let since = |state: &State, agents: &BTreeSet<SpiffeId>| {
            let since = agents
                .iter()
                .map(|id| state.suspended_since(&Subject::Agent(id.clone())));
            since.collect::<Option<BTreeSet<_>>>()?.pop_last()
        };
        let stopped: Vec<_> = self.node.consensus.read_state(|state| {
            let agents = self.agents.iter();
            let stopped =
                agents.filter_map(|(name, here)| Some((name.clone(), since(state, here)?)));
            stopped.collect()
        });
        let newest = stopped.iter().map(|(_, since)| *since).max();
        if let Some(newest) = newest.filter(|newest| *newest > self.enforced) {
            let enforcement =
                self.node
                    .consensus
                    .enforcement(newest, Wait::Nodes, ENFORCEMENT_WAIT);
            if enforcement.await.state == EnforcementState::Enforced {
                self.enforced = newest;
            }
        }
        let enforced = stopped
            .into_iter()
            .filter(|(_, since)| *since <= self.enforced);
        enforced.map(|(name, _)| name).collect()
    }

    /// Suspends the local agents and instances that stand for suspended remote ones. Returns true if
    /// any was newly suspended.
    async fn stop(&self, said: &Statement, evidence: SecretHash) -> Result<bool, String> {
        let agents = said.stopped.iter().filter_map(|name| self.agents.get(name));
        let mut subjects: Vec<_> = agents.flatten().cloned().map(Subject::Agent).collect();
        self.node.consensus.read_state(|state| {
            for remote in said.instances.iter().copied().map(InstanceNumber) {
                let local = state.instances_enrolled_from(&self.identity_provider.spec, remote);
                subjects.extend(local.map(InstanceNumber::subject));
            }
        });
        let mut is_new = false;
        for subject in subjects {
            if (self.node.consensus).read_state(|state| state.is_suspended(&subject)) {
                continue;
            }
            self.suspend(subject.clone(), said, evidence).await?;
            info!(
                %subject, by = said.trust_domain,
                "applied a suspension from a federated cluster; to undo this, resume in both clusters"
            );
            is_new = true;
        }
        Ok(is_new)
    }

    async fn suspend(
        &self,
        subject: Subject,
        said: &Statement,
        evidence: SecretHash,
    ) -> Result<(), String> {
        let consensus = &self.node.consensus;
        let proposal = Proposal {
            command: Command::Suspend(subject),
            actor: Actor::IdentityProvider(self.identity_provider.spec.name.clone()),
            evidence: Evidence::ProviderToken(evidence),
            authorised_at: consensus.view().revision(),
            reason: format!(
                "suspended in the federated trust domain {}",
                said.trust_domain.escape_default()
            ),
            request: consensus.new_request().map_err(|error| error.to_string())?,
            retried: false,
            awaited: true,
            is_from_files: false,
        };
        let outcome = consensus.propose(proposal, PROPOSAL_WAIT).await;
        let outcome = outcome.map_err(|error| error.to_string())?;
        outcome
            .verdict
            .map(drop)
            .map_err(|rejection| rejection.to_string())
    }
}

/// Discovers the suspension endpoint of the cluster with this issuer URL; `None` if the issuer has
/// none.
async fn endpoint_of(fetcher: &Fetcher, issuer: &str) -> Result<Option<String>, String> {
    #[derive(Deserialize)]
    struct Metadata {
        chancery_stops_endpoint: Option<String>,
    }
    let url = format!(
        "{}/.well-known/openid-configuration",
        issuer.trim_end_matches('/')
    );
    let metadata = fetcher.get(&url, None).await?;
    let metadata: Metadata =
        serde_json::from_str(&metadata).map_err(|error| format!("`{url}`: {error}"))?;
    Ok(metadata.chancery_stops_endpoint)
}

fn now_s() -> u64 {
    SystemClock::wall_ms() / 1_000
}
