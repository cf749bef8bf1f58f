//! The caller layer's registry: the directory of principals, as this node has
//! applied it.

use std::{net::IpAddr, sync::Arc, time::Duration};

use chancery_authority::{Actor, Command, Evidence, InstanceRecord, Principal, State};
use chancery_consensus::{Consensus, Missed, Proposal};
use chancery_credential::{CertificateStatement, KeyThumbprint, PrincipalName, Revision};
use chancery_machine::SystemClock;
use chancery_revocation::{Limits, Verdict, validate_certificate};
use chancery_server_activity::AgentsActivity;
use chancery_server_api::LocalCalls;
use chancery_server_listener::caller::{
    Callers, Identity, Registration, Registry, copied_key_reason,
};
use futures::future::BoxFuture;
use tracing::warn;

/// How long an unknown caller waits for this node to prove that it has caught up: several
/// ticks.
const PROOF_WAIT: Duration = Duration::from_millis(1500);
/// The timeout for the background command that suspends an instance whose key was copied.
const PROPOSAL_WAIT: Duration = Duration::from_secs(5);

/// Looks callers up in the published directory.
pub(crate) struct Principals(
    pub(crate) Consensus,
    pub(crate) Arc<AgentsActivity>,
    pub(crate) Arc<LocalCalls>,
);

impl Registry for Principals {
    fn look_up(&self, evidence: &Evidence) -> Option<Registration> {
        let directory = self.0.directory();
        let principal = directory.principal(evidence.key()?)?;
        let expires_at = match principal.expires_at() {
            0 => None,
            seconds => Some(seconds),
        };
        // At time 0, so that the expiry is not checked here but by the layer, which knows the
        // time.
        let blocked = directory.check_authorized(&principal, 0).err();
        let exclusive = match &principal {
            Principal::Agent(agent) => (agent.instance.as_ref())
                .and_then(|instance| instance.record.run.as_ref()?.exclusive),
            _ => None,
        };
        let identity = match principal {
            Principal::Agent(agent) => Identity::Agent {
                id: agent.id.clone(),
                instance: agent.instance.as_ref().map(|it| it.record.number),
            },
            Principal::Operator(record) => Identity::Operator {
                name: record.name.clone(),
                roles: record.roles,
            },
            Principal::Person(login) => Identity::Person {
                id: login.person.id.clone(),
            },
            Principal::Service(record) => Identity::Service {
                name: record.name.clone(),
            },
        };
        Some(Registration {
            identity,
            blocked,
            expires_at,
            exclusive,
        })
    }

    fn version_required_of(&self, evidence: &Evidence) -> Option<u32> {
        let principal = self.0.directory().principal(evidence.key()?)?;
        principal
            .is_gateway()
            .then(|| self.0.read_state(State::version))
    }

    fn begin_gateway_call(&self, name: &PrincipalName, knows: u32) -> Option<Box<dyn Send + Sync>> {
        Some(Box::new(self.0.begin_gateway_call(name, knows)?))
    }

    fn report_copy(&self, evidence: &Evidence, address: IpAddr) {
        let Some(Principal::Agent(agent)) =
            (evidence.key()).and_then(|key| self.0.directory().principal(key))
        else {
            return;
        };
        let Some(instance) = agent.instance.as_ref().map(|it| it.record.clone()) else {
            return;
        };
        tokio::spawn(suspend_copied(self.0.clone(), instance, *evidence, address));
    }

    fn report_unknown(&self, key: KeyThumbprint, address: IpAddr) {
        self.1.note_unknown(key, address);
    }

    fn report_attempt(&self, evidence: &Evidence, call: &str) {
        let (directory, audience) = (
            self.0.directory(),
            call.split(' ').next().unwrap_or_default(),
        );
        let connections = directory.connections();
        if let Some(principal) = evidence.key().and_then(|key| directory.principal(key))
            && let Err(why) = directory.check_authorized(&principal, SystemClock::wall_ms() / 1_000)
            && connections.keys().any(|name| name.audience() == audience)
            && let Some(caller) = self.look_up(evidence)
        {
            self.2
                .add_attempt(&caller.identity, call, why.code().as_str());
        }
    }

    fn validate_certificate(
        &self,
        certificate: &CertificateStatement,
        certified: &KeyThumbprint,
    ) -> Verdict<()> {
        let limits = self.0.directory().settings().map(|settings| Limits {
            leeway: settings.leeway_s,
            ttl_cap: u64::MAX,
        });
        let Some(limits) = limits else {
            return Verdict::Stale;
        };
        let view = self.0.view();
        validate_certificate(certificate, certified, None, limits, view, &SystemClock)
    }

    fn authorization_generation(&self) -> u64 {
        self.0.directory().authorization_generation()
    }

    fn revision(&self) -> Revision {
        self.0.view().revision()
    }

    fn is_fresh(&self) -> bool {
        self.0.view().begin().finish(&SystemClock).is_ok()
    }

    fn catch_up(&self) -> BoxFuture<'_, bool> {
        let proof = self.0.next_read_lease(PROOF_WAIT);
        Box::pin(async { proof.await.is_ok() })
    }
}

/// Suspends an instance whose exclusive key was used by another program, by reporting a run that
/// does not follow the previous run.
async fn suspend_copied(
    consensus: Consensus,
    instance: Arc<InstanceRecord>,
    evidence: Evidence,
    from: IpAddr,
) {
    let (Ok(request), Some(run)) = (consensus.new_request(), &instance.run) else {
        return;
    };
    let reason = copied_key_reason(run.from, from);
    let proposal = Proposal {
        command: Command::BeginRun {
            instance: instance.number,
            previous: 0,
            number: run.number.wrapping_add(1).max(1),
            from,
            exclusive: None,
        },
        actor: Actor::Agent(instance.agent.clone()),
        evidence,
        authorised_at: consensus.view().revision(),
        reason: format!("suspended, because {reason}"),
        request,
        retried: false,
        awaited: false,
        is_from_files: false,
    };
    let number = instance.number;
    let outcome = consensus.propose(proposal, PROPOSAL_WAIT).await;
    let failure = match outcome {
        Ok(outcome) => outcome.verdict.err().map(|rejection| rejection.to_string()),
        Err(error) => Some(error.to_string()),
    };
    match failure {
        None => {
            warn!(
                agent = %instance.agent, instance = %number, reason,
                "suspended an agent instance whose key appears to have been copied"
            )
        }
        // The next call reports it again.
        Some(error) => {
            warn!(
                agent = %instance.agent, instance = %number, reason, error,
                "failed to suspend an agent instance whose key appears to have been copied"
            );
        }
    }
}

/// Makes open streams check their authorization again whenever a principal has lost its own,
/// until the node stops.
pub(crate) async fn revalidate_streams(consensus: Consensus, callers: Callers) {
    let (mut events, mut announced) = (consensus.events(), None);
    while !matches!(events.next().await, Err(Missed::Closed)) {
        let generation = consensus.directory().authorization_generation();
        if announced.replace(generation) != Some(generation) {
            callers.authorization_changed();
            tokio::time::sleep(callers.revalidation_pause()).await;
        }
    }
}
