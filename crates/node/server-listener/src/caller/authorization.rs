//! The authorization of one request's caller, which is checked again for as long as the request
//! lasts.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use chancery_authority::Evidence;
use chancery_wire::reasons::ReasonCode;
use futures::stream::{self, BoxStream, SelectAll, StreamExt as _};
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::Code;

use super::{
    Connection,
    bounds::QuotaKey,
    callers::Shared,
    certified::CertifiedCaller,
    gateway_version,
    identity::Identity,
    quota_counter::QuotaSlots,
    refusal::Refusal,
    route::{Route, Shape},
    rules::authorize,
    session::Session,
    user_agent::UserAgent,
};

/// The longest single sleep until an expiry: the wall clock may be set meanwhile.
const LONGEST_SLEEP: Duration = Duration::from_secs(60);
const SHORTEST_SLEEP: Duration = Duration::from_millis(50);

/// The value of `expires_at` when the registration does not expire.
const NEVER: u64 = u64::MAX;

/// An authorized caller, and the credentials that authenticated it.
pub(super) struct Authorization {
    session: Arc<Session>,
    route: &'static Route,
    evidence: Evidence,
    /// The X.509-SVID that the caller presented instead of its registered key.
    certified: Option<Arc<CertifiedCaller>>,
    user_agent: UserAgent,
    /// For an outdated gateway: delays raising the cluster version until the request ends.
    _gateway_call: Option<Box<dyn Send + Sync>>,
    identity: Identity,
    address: IpAddr,
    /// The quota key against which this caller's rejected requests are counted.
    quota_key: QuotaKey,
    /// The generation of the registry at the last check.
    generation: AtomicU64,
    /// When the caller's registration or certificate expires, in Unix seconds, or [`NEVER`].
    expires_at: AtomicU64,
    /// The quota slots of a request to an OAuth endpoint (`Shape::Form`). They count against the
    /// caller's address at first, and are replaced with the client's own slots once it is
    /// authenticated.
    pub(super) form_slots: Mutex<Option<QuotaSlots>>,
}

impl Authorization {
    /// Authorizes the caller for the first time.
    pub(super) fn begin(
        route: &'static Route,
        connection: &Connection,
        user_agent: UserAgent,
    ) -> Result<Self, Refusal> {
        let (session, shared) = (&connection.session, &connection.session.shared);
        let evidence = connection.evidence(route);
        let certified = connection.certified_for(route).cloned();
        // Read before the look-up, so that a change between the two is noticed.
        let generation = shared.registry.authorization_generation();
        let by = certified.as_deref();
        let authorized = authorize(route, &evidence, by, session, shared.now())?;
        if !route.begins_run() {
            authorized.check_run(user_agent.run)?;
        }
        let mut gateway_call = None;
        if let Identity::Service { name } = &authorized.identity
            && let Some(needed) = session.version_required_of(&evidence)
        {
            gateway_version::check(user_agent.knows_version, needed)?;
            let knows = gateway_version::known(user_agent.knows_version);
            gateway_call = shared.registry.begin_gateway_call(name, knows);
        }
        let is_account = !route.who.is_anyone() && evidence.key() == connection.account().as_ref();
        let quota_key = if is_account {
            QuotaKey::of_process(&authorized.identity)
        } else {
            shared.quota_key(connection)
        };
        let authorization = Self {
            session: session.clone(),
            route,
            evidence,
            certified,
            user_agent,
            _gateway_call: gateway_call,
            identity: authorized.identity,
            address: connection.remote.ip().to_canonical(),
            quota_key,
            generation: AtomicU64::new(generation),
            expires_at: AtomicU64::new(authorized.expires_at.unwrap_or(NEVER)),
            form_slots: Mutex::new(None),
        };
        authorization.refuse_if_draining()?;
        Ok(authorization)
    }

    pub(super) fn shared(&self) -> &Shared {
        &self.session.shared
    }

    pub(super) const fn route(&self) -> &'static Route {
        self.route
    }

    pub(super) const fn knows_version(&self) -> Option<u32> {
        self.user_agent.knows_version
    }

    pub(super) fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Refuses a caller with too many recent rejections. Routes without authentication are exempt,
    /// as are routes whose request may authenticate a different caller than the connection.
    pub(super) fn check_rejections(&self) -> Result<(), Refusal> {
        if self.route.asks_for_no_proof() || self.route.shape == Shape::Form {
            return Ok(());
        }
        self.shared().rejections.check(&self.quota_key)
    }

    /// Counts a response, if it is a rejection that is the caller's fault.
    pub(super) fn count(&self, code: Code) {
        self.shared().rejections.count(&self.quota_key, code);
    }

    /// Checks the authorization again. That is cheap while no principal has lost its
    /// authorization.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        self.refuse_if_draining()?;
        if self.route.who.is_anyone() {
            return Ok(());
        }
        let generation = self.shared().registry.authorization_generation();
        let expires_at = self.expires_at.load(Ordering::Relaxed);
        let unchanged = generation == self.generation.load(Ordering::Relaxed);
        if unchanged && (expires_at == NEVER || self.shared().now() < expires_at) {
            return Ok(());
        }
        self.authorize_again()
    }

    /// Checks that no other run has reserved an instance's key since the stream was opened. A new
    /// run does not change the registry's generation.
    pub(super) fn check_run(self: &Arc<Self>) -> Result<(), Refusal> {
        match self.identity {
            Identity::Agent {
                instance: Some(_), ..
            } => self.authorize_again().inspect_err(|refusal| {
                if refusal.reason == ReasonCode::KEY_COPIED {
                    tokio::spawn(self.clone().report_copy());
                }
            }),
            _ => Ok(()),
        }
    }

    /// Reports a copied key, unless this node was merely behind.
    async fn report_copy(self: Arc<Self>) {
        let registry = &self.shared().registry;
        if registry.catch_up().await
            && let Err(refusal) = self.authorize_again()
            && refusal.reason == ReasonCode::KEY_COPIED
        {
            registry.report_copy(&self.evidence, self.address);
        }
    }

    fn authorize_again(&self) -> Result<(), Refusal> {
        let generation = self.shared().registry.authorization_generation();
        let authorized = authorize(
            self.route,
            &self.evidence,
            self.certified.as_deref(),
            &self.session,
            self.shared().now(),
        )?;
        if !self.route.begins_run() {
            authorized.check_run(self.user_agent.run)?;
        }
        if let Identity::Service { .. } = &authorized.identity
            && let Some(needed) = self.session.version_required_of(&self.evidence)
        {
            gateway_version::check(self.user_agent.knows_version, needed)?;
        }
        if !authorized.identity.is_same_principal(&self.identity) {
            return Err(self.key_moved(&authorized.identity));
        }
        self.expires_at
            .store(authorized.expires_at.unwrap_or(NEVER), Ordering::Relaxed);
        self.generation.store(generation, Ordering::Relaxed);
        Ok(())
    }

    /// Refuses streams while the node shuts down, so that their clients move to another node. Unary
    /// requests may finish.
    fn refuse_if_draining(&self) -> Result<(), Refusal> {
        if !self.route.shape.is_stream() || !self.shared().is_draining() {
            return Ok(());
        }
        Err(Refusal::new(
            Code::Unavailable,
            ReasonCode::DRAINING,
            "this node is stopping",
            "open the stream on another node, and resend the unanswered messages there",
        ))
    }

    fn key_moved(&self, other: &Identity) -> Refusal {
        Refusal::new(
            Code::PermissionDenied,
            ReasonCode::KEY_MOVED,
            format!(
                "the key that opened this stream has been reassigned from {} to {other}",
                self.identity
            ),
            "open the stream again",
        )
    }

    fn until_expiry(&self) -> Option<Duration> {
        match self.expires_at.load(Ordering::Relaxed) {
            NEVER => None,
            at => {
                let left = Duration::from_secs(at.saturating_sub(self.shared().now()));
                Some(left.clamp(SHORTEST_SLEEP, LONGEST_SLEEP))
            }
        }
    }
}

/// Wakes a stream when its caller may have lost its authorization.
pub(super) struct Revalidator {
    authorization: Arc<Authorization>,
    /// `SelectAll` polls its stream only when that was woken. Otherwise every message would take the
    /// lock of the channel that all streams share.
    wake_ups: SelectAll<BoxStream<'static, ()>>,
}

impl Revalidator {
    pub(super) fn new(authorization: Arc<Authorization>) -> Self {
        let changes = authorization.shared().revalidations();
        let wake_ups = stream::unfold(
            (authorization.clone(), changes),
            |(authorization, mut changes)| async move {
                match authorization.until_expiry() {
                    Some(left) => drop(timeout(left, changes.changed()).await),
                    None => changes.changed().await.ok()?,
                }
                Some(((), (authorization, changes)))
            },
        );
        Self {
            authorization,
            wake_ups: stream::select_all([wake_ups.boxed()]),
        }
    }

    /// Ready with the refusal once the caller is no longer authorized. Otherwise the task is
    /// woken when the authorization has to be checked again.
    pub(super) fn poll_refusal(&mut self, cx: &mut Context<'_>) -> Poll<Refusal> {
        loop {
            if let Err(refusal) = self.authorization.check() {
                return Poll::Ready(refusal);
            }
            // The channel remembers a change between the check and this poll.
            if self.wake_ups.poll_next_unpin(cx) != Poll::Ready(Some(())) {
                return Poll::Pending;
            }
        }
    }
}
