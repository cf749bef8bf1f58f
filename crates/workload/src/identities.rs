//! The agent and service identities that the workload agent acts as.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use chancery_client::{Client, Error, Refusal, Verifier, VerifierConfig, v1};
use parking_lot::Mutex;
use tokio::sync::watch;
use tonic::Code;

/// How often the agent's identity and grants are refreshed. This also keeps an instance from
/// expiring, and bounds how long a revoked credential is served.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// The retry delay when no node responds, in addition to the client's own retries.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The workload agent's identities. A route that needs a missing identity returns an error.
#[derive(Clone, Debug)]
pub struct Identities {
    /// The agent whose tokens and certificates programs get. `None` until the cluster has answered. It changes
    /// with [`Agent::publish`].
    pub agent: watch::Receiver<Option<Arc<Agent>>>,
    /// Validates the tokens and certificates that callers of a service present.
    pub verifier: VerifierSlot,
}

/// Holds the verifier, which is set once a profile turns out to belong to a service.
#[derive(Clone, Debug, Default)]
pub struct VerifierSlot(Arc<State>);

#[derive(Debug, Default)]
struct State {
    verifier: OnceLock<Verifier>,
    /// The number of profiles that may still turn out to belong to a service.
    unknown: AtomicUsize,
    /// Whether the verifier has reached a node.
    has_started: AtomicBool,
    /// The latest refusal that a node returned when asked whether a profile belongs to an agent or
    /// a service.
    refusal: Mutex<Option<Refusal>>,
}

impl VerifierSlot {
    /// An empty slot, to be filled if one of `profiles` unidentified profiles belongs to a service.
    #[must_use]
    pub fn awaited(profiles: usize) -> Self {
        Self(Arc::new(State {
            unknown: AtomicUsize::new(profiles),
            ..State::default()
        }))
    }

    /// The verifier, if there is one by now.
    #[must_use]
    pub fn get(&self) -> Option<&Verifier> {
        self.0.verifier.get()
    }

    /// Whether a verifier may still be set.
    #[must_use]
    pub fn is_awaited(&self) -> bool {
        self.0.unknown.load(Ordering::Relaxed) > 0
    }

    /// Waits up to `within` for the verifier to first reach a node, unless there is no verifier.
    pub(crate) async fn started(&self, within: Duration) {
        if self.0.has_started.load(Ordering::Relaxed) {
            return;
        }
        let starting = async {
            while self.get().is_none() && self.is_awaited() {
                tokio::time::sleep(within / 50).await;
            }
            self.get()?.ready(within).await.ok()
        };
        if let Ok(Some(())) = tokio::time::timeout(within, starting).await {
            self.0.has_started.store(true, Ordering::Relaxed);
        }
    }

    /// Sets the verifier, unless one is set already.
    pub fn begin(&self, verifier: Verifier) {
        let _ = self.0.verifier.set(verifier);
    }

    /// Records the error from a failed attempt to ask a node whether a profile belongs to an agent
    /// or a service. `refusal` uses it to explain why there is no verifier yet.
    pub fn record_error(&self, error: &Error) {
        *self.0.refusal.lock() = match error {
            Error::Unavailable { refusal, .. } => refusal.as_deref().cloned(),
            _ => None,
        };
    }

    /// Returns the refusal that explains why there is no verifier yet. A verifier needs a service's
    /// profile, and this is a node's latest refusal of the request that identifies a profile.
    /// `None` if there was no refusal, or if no profile remains to be identified.
    pub(crate) fn refusal(&self) -> Option<Refusal> {
        self.0.refusal.lock().clone().filter(|_| self.is_awaited())
    }

    /// Records that one profile belongs to an agent, and so will not provide a verifier.
    pub fn record_agent_profile(&self) {
        self.0.unknown.fetch_sub(1, Ordering::Relaxed);
    }
}

impl From<Option<Verifier>> for VerifierSlot {
    fn from(verifier: Option<Verifier>) -> Self {
        let checking = Self::default();
        if let Some(verifier) = verifier {
            checking.begin(verifier);
        }
        checking
    }
}

/// An agent, and what the cluster last said about it.
#[derive(Debug)]
pub struct Agent {
    /// A client that authenticates as the agent.
    pub client: Client,
    /// The cluster's latest `WhoAmI` response: the agent's name, instance and grants.
    pub who: v1::WhoAmIResponse,
    /// How often the cluster has refused to identify the agent.
    refusals: u64,
}

impl Agent {
    /// The agent that `client` calls as, with the cluster's answer to `WhoAmI`.
    #[must_use]
    pub const fn new(client: Client, who: v1::WhoAmIResponse) -> Self {
        Self {
            client,
            who,
            refusals: 0,
        }
    }

    /// Passes the outcome of a `WhoAmI` call by `client` to the receivers, if it changes anything.
    ///
    /// The cluster refuses an agent that is suspended, removed or expired. Every refusal invalidates the
    /// cached credentials, so requests go to the cluster and succeed as soon as the agent is resumed. An
    /// outage changes nothing.
    pub fn publish(
        sender: &watch::Sender<Option<Arc<Self>>>,
        client: &Client,
        outcome: Result<&v1::WhoAmIResponse, &Error>,
    ) {
        sender.send_if_modified(|current| {
            let (who, refusals) = match (outcome, current.as_deref()) {
                (Ok(who), None) => (who, 0),
                (Ok(who), Some(known)) if known.who != *who => (who, known.refusals),
                (Err(error), Some(known)) if is_denial(error) => {
                    (&known.who, known.refusals.wrapping_add(1))
                }
                _ => return false,
            };
            *current = Some(Arc::new(Self {
                client: client.clone(),
                who: who.clone(),
                refusals,
            }));
            true
        });
    }

    /// Whether the credentials that were issued while `previous` was current may still be served.
    #[must_use]
    pub fn keeps_credentials_of(&self, previous: &Self) -> bool {
        let (now, then) = (&self.who, &previous.who);
        self.refusals == previous.refusals
            && now.revoked_before == then.revoked_before
            && now.principal == then.principal
            && now.instance == then.instance
            && now.key_thumbprint == then.key_thumbprint
    }
}

/// Whether the cluster refuses the caller itself, and is not just busy or unreachable.
fn is_denial(error: &Error) -> bool {
    matches!(error, Error::Refused(refusal)
        if matches!(refusal.code, Code::PermissionDenied | Code::Unauthenticated))
}

impl Identities {
    /// Creates the identities for an agent, a service or both, with fixed keys. It does not wait
    /// for the cluster. Call it within a Tokio runtime.
    #[must_use]
    pub fn of(agent: Option<Client>, service: Option<&Client>) -> Self {
        let (sender, receiver) = watch::channel(None);
        if let Some(client) = agent {
            tokio::spawn(poll_identity(client, sender));
        }
        Self {
            agent: receiver,
            verifier: service
                .map(|client| Verifier::follow(client, VerifierConfig::default()))
                .into(),
        }
    }
}

/// Polls `WhoAmI` and publishes the result, until all receivers are dropped.
async fn poll_identity(client: Client, sender: watch::Sender<Option<Arc<Agent>>>) {
    loop {
        let asked = tokio::select! {
            asked = who_am_i(&client) => asked,
            () = sender.closed() => return,
        };
        Agent::publish(&sender, &client, asked.as_ref());
        if let Err(error) = &asked {
            tracing::warn!(%error, "cannot read the agent's grants from the cluster");
        }
        let pause = match asked {
            Ok(_) => REFRESH_INTERVAL,
            Err(Error::Refused(_)) if sender.borrow().is_some() => REFRESH_INTERVAL,
            Err(_) => RETRY_DELAY,
        };
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = sender.closed() => return,
        }
    }
}

/// Who the caller is to the cluster, and what it may mint.
pub(crate) async fn who_am_i(client: &Client) -> Result<v1::WhoAmIResponse, Error> {
    client.who_am_i(v1::WhoAmIRequest::default()).await
}

#[cfg(test)]
pub(crate) mod tests {
    use chancery_client::{Config, Identity, Refusal, RetryPolicy};
    use futures::FutureExt as _;

    use super::*;

    /// A client that never makes a call.
    pub(crate) fn unused_client() -> Client {
        let identity = Identity::generate().unwrap();
        let config = Config {
            endpoints: vec!["127.0.0.1:1".to_owned()],
            root: identity.certificate_pem(),
            identity: Some(identity),
            retry: RetryPolicy::default(),
        };
        Client::new(config).unwrap()
    }

    #[tokio::test]
    async fn waiting_for_the_verifier_ends_once_no_profile_can_belong_to_a_service() {
        let checking = VerifierSlot::awaited(1);
        let mut started = std::pin::pin!(checking.started(Duration::from_secs(60)));
        assert!(started.as_mut().now_or_never().is_none());
        checking.record_agent_profile();
        assert!(checking.started(Duration::MAX).now_or_never().is_some());
    }

    #[tokio::test]
    async fn each_refusal_and_revocation_invalidates_credentials_and_an_outage_does_not() {
        let refused = |code| Err(Error::Refused(Refusal::new(code, "", "")));
        let who = |revoked_before, grants| {
            Ok(v1::WhoAmIResponse {
                revoked_before,
                grants: vec![v1::Grant::default(); grants],
                ..v1::WhoAmIResponse::default()
            })
        };
        let outage = Err(Error::Unavailable {
            last: String::new(),
            refusal: None,
        });
        let (client, sender) = (unused_client(), watch::Sender::new(None));
        Agent::publish(&sender, &client, who(0, 0).as_ref());
        for (outcome, is_kept) in [
            (who(0, 1), true),
            (outage, true),
            (refused(Code::ResourceExhausted), true),
            (who(7, 1), false),
            (refused(Code::PermissionDenied), false),
            // The agent may have been resumed, and suspended again, since the last refusal.
            (refused(Code::PermissionDenied), false),
            (refused(Code::Unauthenticated), false),
        ] {
            let current = || sender.borrow().clone().unwrap();
            let previous = current();
            Agent::publish(&sender, &client, outcome.as_ref());
            assert_eq!(
                current().keeps_credentials_of(&previous),
                is_kept,
                "{outcome:?}"
            );
        }
    }
}
