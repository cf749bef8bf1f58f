//! Verifies tokens in this process, against a local copy of the revocation state (the view).

mod admission;
mod catching_up;
mod certificates;
mod changes;
mod ended;
#[cfg(test)]
pub(crate) mod fixture;
mod followed;
mod follower;
mod following;
mod hold;
mod outcome;
mod pauses;
mod presented;
mod reuse;
mod svid;
mod terms;
#[cfg(test)]
mod tests;

use std::{
    fmt,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use chancery_credential::SeenProofs;
use chancery_revocation::{
    Clock, ExpectationsRef, Now, Possession, Proof, SignedTokens, Standing, Verdict,
};
use parking_lot::Mutex;
use tokio::{sync::Semaphore, task::AbortHandle};

pub(crate) use admission::OpenRequest;
use catching_up::CheckResult;
pub use certificates::{CertifiedAgent, InvalidRoots, WorkloadRoots};
pub use chancery_enforcement::{
    Ended, Expectations, IncomingCall, KeyProof, Presented, RecordCall, Rejected, RequiredToken,
};
#[cfg(any(test, fuzzing))]
pub(crate) use changes::decode_changes;
use ended::end_when_stale;
use following::{CurrentView, Shared, SharedClock, follow, keep_addresses_current};
pub use hold::Hold;
pub use outcome::{Accepted, NotReady};

use crate::{
    client::Client, clock::SystemClock, endpoints::Endpoints, error::Refusal, retry::RetryPolicy,
};

/// The maximum number of calls that wait at once for the view to catch up; any more get
/// [`Rejected::Unsure`].
const MAX_WAITING: usize = 4_096;

/// What a verifier does with tokens while its view is not fresh.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WhenStale {
    /// Tokens are refused with [`Rejected::Stale`].
    #[default]
    Refuse,
    /// Tokens are accepted for a limited time, **outside Chancery's guarantees**: a token that was
    /// revoked in the meantime is accepted too. [`Accepted::is_outside_the_promise`] identifies
    /// tokens that were accepted this way.
    AcceptOutsideThePromise {
        /// How long to keep accepting tokens after the view becomes stale. No token is accepted
        /// before the view has been fresh once.
        at_most: Duration,
    },
}

/// The configuration of a [`Verifier`].
#[derive(Clone)]
pub struct VerifierConfig {
    /// The verifier max age (V): how old the view may become, in whole milliseconds. `None` takes
    /// the cluster's default. If it is longer than the cluster allows, every node refuses it, and
    /// the verifier never becomes ready.
    pub max_age: Option<Duration>,
    /// What to do with tokens while the view is older than `max_age`.
    pub when_stale: WhenStale,
    /// How long to wait for the view to catch up when a token may be newer than the view.
    pub catch_up: Duration,
    /// The approximate size limit, in bytes, of the cache of tokens with verified signatures.
    pub signatures_bytes: usize,
    /// The source of time: the system's clocks, except in a simulation.
    pub clock: Arc<dyn Clock + Send + Sync>,
}

impl Default for VerifierConfig {
    fn default() -> Self {
        Self {
            max_age: None,
            when_stale: WhenStale::Refuse,
            catch_up: Duration::from_millis(1_500),
            signatures_bytes: 16 << 20,
            clock: Arc::new(SystemClock),
        }
    }
}

impl fmt::Debug for VerifierConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("VerifierConfig")
            .field("max_age", &self.max_age)
            .field("when_stale", &self.when_stale)
            .field("catch_up", &self.catch_up)
            .field("signatures_bytes", &self.signatures_bytes)
            .finish_non_exhaustive()
    }
}

/// Verifies tokens in this process. Create one and clone it into every task; clones are cheap.
///
/// The verifier subscribes to changes at one node, and fails over to others. It keeps a local copy
/// of the revocation state, called its view. The view counts as fresh only while a node replies to
/// the verifier's pings.
///
/// ```no_run
/// # use chancery_client::{Client, Expectations, Proof, Rejected, Verifier, VerifierConfig};
/// # async fn f(client: &Client, token: &str, proof: Proof) -> Result<(), Box<dyn std::error::Error>> {
/// let verifier = Verifier::follow(client, VerifierConfig::default());
/// let ledger = Expectations::of("https://ledger.example/v1".parse()?);
/// // `proof` names the certificate of the TLS connection on which the token arrived.
/// match verifier.verify(token, &ledger, &proof).await {
///     Ok(token) => println!("{} may {}", token.sub, token.scope),
///     Err(Rejected::Refused(reason)) => println!("401: {reason}"),
///     Err(other) => println!("503: {other}"),
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct Verifier(Arc<Inner>);

struct Inner {
    shared: Arc<Shared>,
    signatures: SignedTokens,
    when_stale: WhenStale,
    catch_up: Duration,
    clock: SharedClock,
    waiting: Semaphore,
    seen_proofs: Mutex<SeenProofs>,
    following: AbortHandle,
    /// Redeems single-use tokens. `None` in a simulation.
    client: Option<Client>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.following.abort();
        self.shared.calls.close();
    }
}

impl Verifier {
    /// Creates a verifier that subscribes to the cluster, using the endpoints and identity of
    /// `client`. The identity must be a service or an operator. Call this within a Tokio runtime.
    /// The subscription lasts until the verifier's last clone is dropped.
    #[must_use]
    pub fn follow(client: &Client, config: VerifierConfig) -> Self {
        let (endpoints, retry) = (client.endpoints().clone(), client.retry());
        let verifier = Self::follow_over(endpoints, retry, config, Some(client.clone()));
        tokio::spawn(verifier.calls().clone().report(client.clone()));
        verifier
    }

    /// Like [`Self::follow`], but with a simulation's connections and clock.
    #[cfg(simulation)]
    #[must_use]
    pub fn follow_simulated(
        channels: Vec<tonic::transport::Channel>,
        config: VerifierConfig,
    ) -> Self {
        let endpoints = Arc::new(Endpoints::over(channels));
        Self::follow_over(endpoints, RetryPolicy::default(), config, None)
    }

    fn follow_over(
        endpoints: Arc<Endpoints>,
        retry: RetryPolicy,
        config: VerifierConfig,
        client: Option<Client>,
    ) -> Self {
        let shared = Arc::new(Shared::new());
        let max_age = config
            .max_age
            .map_or(0, |max_age| max_age.as_millis().max(1));
        let (watched, when_stale, clock) =
            (shared.clone(), config.when_stale, config.clock.clone());
        let resolving = endpoints.clone();
        let follow = follow(
            shared.clone(),
            endpoints,
            retry,
            u64::try_from(max_age).unwrap_or(u64::MAX),
            config.clock.clone(),
        );
        let following = tokio::spawn(async move {
            tokio::join!(
                follow,
                watched.pauses.watch(clock.clone()),
                end_when_stale(&watched, when_stale, clock),
                keep_addresses_current(&resolving),
            );
        });
        Self(Arc::new(Inner {
            shared,
            signatures: SignedTokens::with_capacity(config.signatures_bytes),
            when_stale: config.when_stale,
            catch_up: config.catch_up,
            clock: config.clock,
            waiting: Semaphore::new(MAX_WAITING),
            seen_proofs: Mutex::default(),
            following: following.abort_handle(),
            client,
        }))
    }

    /// Verifies a token, given the client's proof of possession. It neither throttles nor records
    /// the call; [`admit`](Self::admit) does both. A token with tool limits is refused, unless the
    /// service is declared to check them.
    ///
    /// This usually returns immediately. If the token may be newer than the verifier's view of the
    /// revocations, it waits for a node to confirm the current state, and concurrent calls share
    /// that wait. If this process was just resumed after a freeze, it waits up to three seconds for
    /// a fresh view.
    ///
    /// # Errors
    /// [`Rejected`]: do not serve the request.
    pub async fn verify(
        &self,
        token: &str,
        expected: &Expectations,
        proof: &Proof,
    ) -> Result<Accepted, Rejected> {
        let valid = self
            .verify_possession(token, expected, proof.into())
            .await?;
        valid.allowing(&expected.scopes)
    }

    /// Validates a token. The caller must still decide whether it allows the call.
    async fn verify_possession(
        &self,
        token: &str,
        expected: &Expectations,
        proof: Possession<'_>,
    ) -> Result<Accepted, Rejected> {
        let validate = |current: &CurrentView| self.0.validate_by(current, token, expected, proof);
        self.0.settle(validate).await
    }

    /// Like [`Self::verify`], but never waits. A token that may be newer than the view is rejected
    /// with [`Rejected::Unsure`].
    ///
    /// # Errors
    /// [`Rejected`].
    pub fn verify_now(
        &self,
        token: &str,
        expected: &Expectations,
        proof: &Proof,
    ) -> Result<Accepted, Rejected> {
        let validate =
            |current: &CurrentView| self.0.validate_by(current, token, expected, proof.into());
        match self.0.by_present_view(validate) {
            CheckResult::Done(outcome) => outcome?.allowing(&expected.scopes),
            CheckResult::Behind(_) => Err(Rejected::Unsure),
        }
    }

    /// Waits until the view is fresh for the first time. Call this before serving requests, so that
    /// valid tokens are not rejected during start-up.
    ///
    /// # Errors
    /// [`NotReady`], with the last error.
    pub async fn ready(&self, within: Duration) -> Result<(), NotReady> {
        let mut answered = self.0.shared.answered.subscribe();
        let first = answered.wait_for(Option::is_some);
        match tokio::time::timeout(within, first).await {
            Ok(Ok(_)) => Ok(()),
            _ => Err(NotReady {
                within,
                last: match (self.0.shared.last_error.lock().clone(), self.refusal()) {
                    // If a node refused this verifier earlier, report that refusal as well as the
                    // last error. Otherwise an error from an unreachable node would hide it.
                    (last, Some(refusal)) if !last.contains(&refusal.reason) => {
                        format!("{last}; before that: {refusal}")
                    }
                    (last, _) => last,
                },
            }),
        }
    }

    /// The most recent refusal of this verifier by a node, for example because of a quota. `None`
    /// if there was none, or if a node has answered the verifier since.
    #[must_use]
    pub fn refusal(&self) -> Option<Refusal> {
        self.0.shared.refusal.lock().clone()
    }

    /// An upper bound on the view's staleness, for health checks. `None` if the view cannot be
    /// used.
    #[must_use]
    pub fn age(&self) -> Option<Duration> {
        self.standing().map(|standing| standing.age)
    }

    /// The view's current revision and maximum staleness. `None` if the view cannot be used.
    #[must_use]
    pub fn standing(&self) -> Option<Standing> {
        let current = self.0.shared.current.load_full()?;
        let validated_by = current.view.begin().finish(&self.0.clock).ok()?;
        Some(Standing {
            revision: validated_by.revision,
            age: validated_by.age,
        })
    }

    /// The consistency token of the view. `None` before a node has answered.
    #[must_use]
    pub fn consistency_token(&self) -> Option<String> {
        Some(self.0.shared.view()?.consistency_token().to_string())
    }

    /// The cluster's issuer URL, the `iss` of its tokens. `None` before a node has answered.
    #[must_use]
    pub fn issuer(&self) -> Option<String> {
        let current = self.0.shared.current.load();
        current.as_ref().map(|current| current.issuer.clone())
    }

    /// The number of calls that are missing from the call log because this verifier's buffer was
    /// full, or because the cluster refused its reports. Alert when the number grows.
    #[must_use]
    pub fn lost_calls(&self) -> u64 {
        self.calls().lost()
    }

    /// The gate with which a gateway holds this verifier's view back until it has applied the
    /// matching changes to connections and budgets.
    #[doc(hidden)]
    #[must_use]
    pub fn connections_gate(&self) -> &crate::PolicyGate {
        &self.0.shared.connections_gate
    }

    /// The number of subscriptions that ended because a node violated the protocol, with changes
    /// out of order or replies to pings that were never sent. The view remains safe, but this
    /// indicates a bug in the node or in this SDK. Alert when the number grows.
    #[must_use]
    pub fn broken_feeds(&self) -> u64 {
        self.0.shared.broken_feeds.load(Ordering::Relaxed)
    }
}

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier")
            .field("age", &self.age())
            .finish_non_exhaustive()
    }
}

impl Inner {
    fn validate_by(
        &self,
        current: &CurrentView,
        token: &str,
        expected: &Expectations,
        proof: Possession<'_>,
    ) -> CheckResult<Accepted> {
        let expected_by_validator = ExpectationsRef {
            issuer: &current.issuer,
            audience: Some(&expected.audience),
            limits: current.limits,
        };
        let view = &*current.view;
        let (verdict, signed) = self.signatures.validate_signing(
            token,
            expected_by_validator,
            proof,
            view,
            &self.clock,
        );
        let (standing, outside_the_promise) = match verdict {
            Verdict::Valid((), standing) => (standing, false),
            Verdict::Refused(reason) => return CheckResult::Done(Err(Rejected::Refused(reason))),
            Verdict::Behind(behind) => return CheckResult::Behind(behind),
            _ => match self.check_with_stale_view(token, expected_by_validator, proof, current) {
                Some(standing) => (standing, true),
                None => return CheckResult::Done(Err(Rejected::Stale)),
            },
        };
        let Some(token) = signed else {
            return CheckResult::Done(Err(Rejected::Stale));
        };
        // A JWT-SVID gives no access, and any workload may validate one.
        if !proof.svid && !current.serves(&expected.audience) {
            return CheckResult::Done(Err(Rejected::OtherAudience));
        }
        let service = current.service.as_ref();
        CheckResult::Done(Ok(Accepted {
            token,
            standing,
            outside_the_promise,
            service_checks_tool_limits: service.is_some_and(|it| it.checks_tool_limits),
            request: None,
        }))
    }

    /// Validates a token against a stale view, if [`WhenStale`] allows that. Only the freshness
    /// check is skipped.
    fn check_with_stale_view(
        &self,
        token: &str,
        expected: ExpectationsRef<'_>,
        proof: Possession<'_>,
        current: &CurrentView,
    ) -> Option<Standing> {
        let WhenStale::AcceptOutsideThePromise { at_most } = self.when_stale else {
            return None;
        };
        let fresh = current.view.freshness()?;
        let now = self.clock.now();
        let age = now.boot.since(fresh.as_of)?;
        if age >= fresh.bound.saturating_add(at_most) {
            return None;
        }
        let as_if_fresh = Now {
            boot: fresh.as_of,
            wall: now.wall,
        };
        match self
            .signatures
            .validate_signing(token, expected, proof, &current.view, &as_if_fresh)
        {
            (Verdict::Valid((), standing), _) => Some(Standing { age, ..standing }),
            _ => None,
        }
    }
}
