//! Notifies a service when a token that it accepted is revoked.

use std::{sync::Arc, time::Duration};

use chancery_credential::{Audience, Claims, Revision};
use chancery_enforcement::check_not_revoked;
use chancery_revocation::{BootTime, Clock, Freshness, View};
use tokio::sync::oneshot;

use super::{
    Accepted, Ended, Verifier, WhenStale,
    followed::{Basis, Listener},
    following::{Shared, SharedClock},
};

/// The longest sleep between staleness checks. It is short because Tokio's clock, unlike
/// `CLOCK_BOOTTIME`, stops while the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

impl Verifier {
    /// Waits until work that was authorized by a token should stop. That happens when the token or
    /// a token that it was derived from is revoked, when its agent or an owner is suspended, or
    /// when the verifier's view becomes stale. The token's expiry does not trigger this: work that
    /// began in time may continue.
    ///
    /// Use it for long-running work such as streams, transfers and jobs, and start waiting when the
    /// work starts. Waiting costs nothing until a change affects the token, even with tens of
    /// thousands of tokens.
    ///
    /// ```no_run
    /// # use chancery_client::{Accepted, Ended, Verifier};
    /// # async fn transfer() {}
    /// # async fn f(verifier: Verifier, accepted: Accepted) -> Result<(), Ended> {
    /// tokio::select! {
    ///     () = transfer() => Ok(()),
    ///     ended = verifier.ended(&accepted) => Err(ended),
    /// }
    /// # }
    /// ```
    pub async fn ended(&self, accepted: &Accepted) -> Ended {
        let listen = || {
            let (sender, receiver) = oneshot::channel();
            (Listener::Future(sender), receiver)
        };
        match Registration::new(&self.0.shared, accepted, listen) {
            Ok((_registration, ended)) => ended.await.unwrap_or(Ended::Stale),
            Err(ended) => ended,
        }
    }

    /// Like [`ended`](Self::ended), but answers at once, for a token that was accepted earlier.
    /// **It does not authorize a request**: expiry, scopes and proofs are not checked.
    #[must_use]
    pub fn has_ended(&self, audience: &Audience, token: &str) -> Option<Ended> {
        let view = self.0.shared.view().filter(|_| !self.fresh_for().is_zero());
        let Some((view, token)) = view.zip(self.signed(token, audience)) else {
            return Some(Ended::Stale);
        };
        check_still_valid(token.claims(), token.claims().rev, &view).err()
    }
}

/// Keeps a token monitored for revocation until this is dropped.
pub(super) struct Registration {
    shared: Arc<Shared>,
    number: u64,
}

impl Registration {
    /// Starts to monitor a token, unless it is already invalid. `listen` creates the listener and
    /// its receiver.
    pub(super) fn new<T>(
        shared: &Arc<Shared>,
        accepted: &Accepted,
        listen: impl Fn() -> (Listener, T),
    ) -> Result<(Self, T), Ended> {
        let check = |view: &View| check_still_valid(accepted, accepted.standing.revision, view);
        Self::checked(shared, &Basis::Token(accepted.token.clone()), listen, check)
    }

    /// Starts to monitor a token for revocation, unless `check` rejects it in the current view.
    pub(super) fn checked<T>(
        shared: &Arc<Shared>,
        basis: &Basis,
        listen: impl Fn() -> (Listener, T),
        check: impl Fn(&View) -> Result<(), Ended>,
    ) -> Result<(Self, T), Ended> {
        loop {
            let view = shared.view().ok_or(Ended::Stale)?;
            let (listener, receiver) = listen();
            let registration = Self {
                number: shared.followed.add(basis.clone(), &view, listener),
                shared: shared.clone(),
            };
            // Replacing a view notifies only tokens that are already registered, so retry if it was
            // replaced meanwhile.
            if (shared.view()).is_some_and(|present| Arc::ptr_eq(&present, &view)) {
                // Check for revocations between the token's acceptance and this registration, which
                // notified no listener.
                check(&view)?;
                return Ok((registration, receiver));
            }
        }
    }

    pub(super) fn valid_at(&self) -> Revision {
        self.shared.followed.valid_at(self.number)
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.shared.followed.remove(self.number);
    }
}

/// Checks an accepted token against the current view, which may have replaced the view that
/// accepted it.
fn check_still_valid(claims: &Claims, accepted_at: Revision, view: &View) -> Result<(), Ended> {
    // Dropping a signing key also drops its revoked token IDs, which could hide a revocation since
    // the token was accepted.
    let mut ids = std::iter::once(&claims.jti).chain(&claims.anc);
    let are_keys_known = ids.all(|id| view.signing_key(id.issuer()).is_some());
    if view.revision() < accepted_at || !are_keys_known {
        return Err(Ended::Stale);
    }
    check_not_revoked(claims, view, accepted_at)
}

/// Notifies all monitored tokens whenever the view becomes stale. Runs until the future is dropped.
pub(super) async fn end_when_stale(shared: &Shared, when_stale: WhenStale, clock: SharedClock) {
    let beyond = match when_stale {
        WhenStale::Refuse => Duration::ZERO,
        WhenStale::AcceptOutsideThePromise { at_most } => at_most,
    };
    // A reset view has no freshness proof yet, so keep using the previous view's proof.
    let mut last = None;
    loop {
        if shared.followed.is_empty() {
            shared.followed.began.notified().await;
            last = None;
        }
        let mut left = || {
            last = shared.view().and_then(|view| view.freshness()).or(last);
            left(last?, beyond, clock.now().boot)
        };
        match left() {
            Some(left) => tokio::time::sleep(left.min(MAX_SLEEP)).await,
            None => shared.followed.end_all_if(|| left().is_none()),
        }
    }
}

/// The time until a view's freshness, plus the grace period `beyond`, expires; `None` if it has.
fn left(proof: Freshness, beyond: Duration, now: BootTime) -> Option<Duration> {
    let age = now.since(proof.as_of)?;
    let left = proof.bound.saturating_add(beyond).checked_sub(age)?;
    (!left.is_zero()).then_some(left)
}

#[cfg(test)]
mod tests;
