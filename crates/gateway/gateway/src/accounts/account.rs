//! Gives requests an account's current access token. A request waits for a refresh, and never
//! performs one.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use chancery_client::v1;
use chancery_connection::{
    Refusal, SealingKey,
    account::{Binding, now_ms},
};
use metrics::Gauge;
use tokio::{
    sync::{Mutex, Notify, watch},
    time::timeout,
};

use super::{generation::Generation, view::View};
use crate::{
    issued::Issued,
    refusals::{NO_SECRET, NOT_READY, PROVIDER_UNAVAILABLE, SIGN_IN_NEEDED},
    telemetry::{Meters, Telemetry},
};

/// How long a request waits for a token.
const TIMEOUT: Duration = Duration::from_secs(15);
/// How long news of another gateway's refresh may take to arrive.
const PROPAGATION: Duration = Duration::from_secs(2);
/// About ten minutes of failed refreshes.
const DOUBTFUL_ATTEMPTS: u64 = 15;

pub(crate) struct Account {
    views: watch::Sender<Arc<View>>,
    wake: Arc<Notify>,
    /// This gateway's consecutive failed attempts. Locked during an attempt and the pause after it.
    pub(super) failures: Arc<Mutex<u32>>,
    /// The previous sign-in, until this gateway has tried to revoke it.
    pub(super) superseded: parking_lot::Mutex<Option<Arc<View>>>,
    pub(super) meters: Meters,
    pub(super) sign_in_gauge: Gauge,
}

impl Account {
    pub(super) fn new(name: &str, wake: Arc<Notify>, telemetry: &Telemetry) -> Self {
        Self {
            views: watch::Sender::new(Arc::default()),
            wake,
            failures: Arc::default(),
            superseded: parking_lot::Mutex::default(),
            meters: telemetry.meters(name),
            sign_in_gauge: telemetry.sign_in_needed(name),
        }
    }

    pub(super) fn view(&self) -> Arc<View> {
        self.views.borrow().clone()
    }

    /// Why the tokens cannot be opened.
    pub(crate) fn problem(&self) -> Option<String> {
        self.view().problem.clone()
    }

    pub(crate) fn key_id(&self) -> Option<String> {
        self.view()
            .record
            .tokens
            .as_ref()
            .map(|it| it.key_id.clone())
    }

    pub(super) fn update(&self, record: &v1::Account, binding: Binding<'_>, keys: &[SealingKey]) {
        let previous = self.view();
        if previous.record == *record
            && previous.spec == *binding.spec
            && previous.problem.is_none()
        {
            return;
        }
        let is_same = (previous.record.sign_in, previous.record.generation)
            == (record.sign_in, record.generation);
        let opened = record.tokens.as_ref().map(|sealed| {
            let (tokens, key) = binding.open(keys, sealed)?;
            let generation = match previous.generation().filter(|_| is_same) {
                Some(known) => known.clone(),
                None => Arc::new(Generation::new(
                    tokens,
                    previous.latest.as_deref(),
                    self.meters.scrubbed.clone(),
                )?),
            };
            Ok::<_, String>((generation, key))
        });
        let (opened, problem) = match opened.transpose() {
            Ok(opened) => (opened, None),
            Err(problem) => (None, Some(problem)),
        };
        if problem.is_some() && problem != previous.problem {
            tracing::error!(
                connection = record.connection,
                problem,
                "cannot open an account's tokens"
            );
        }
        // A client that was registered for one sign-in shares no grant that a revocation could end.
        if let Some((old, (new, _))) = previous.generation().zip(opened.as_ref())
            && previous.setting("client-id").is_none()
            && old.tokens.client.id != new.tokens.client.id
        {
            *self.superseded.lock() = Some(previous.clone());
        }
        self.views.send_replace(Arc::new(View {
            record: record.clone(),
            spec: binding.spec.clone(),
            trust_domain: binding.trust_domain.to_owned(),
            latest: opened
                .as_ref()
                .map(|it| &it.0)
                .or(previous.latest.as_ref())
                .cloned(),
            opened,
            problem,
            failure: None,
        }));
    }

    pub(super) fn note_attempt(&self, result: Result<(), String>) {
        if let Err(problem) = &result {
            let view = self.view();
            self.meters.fetch_unavailable.increment(1);
            tracing::warn!(connection = view.spec.name, %problem, "cannot refresh or revoke an account; trying again");
        }
        self.views
            .send_modify(|view| Arc::make_mut(view).failure = result.err());
    }

    /// The access token for a request that was admitted under `spec`, other than a `rejected` one.
    pub(crate) async fn credential(
        &self,
        spec: &v1::ConnectionSpec,
        rejected: Option<&Arc<Issued>>,
    ) -> Result<Arc<Issued>, Refusal> {
        let answer = |view: &View| usable_token(view, spec, rejected);
        if let Some(answer) = answer(&self.view()) {
            return answer;
        }
        self.wake.notify_one();
        self.wait_until(TIMEOUT, |view| answer(view).is_some())
            .await;
        let view = self.view();
        let cause = match view.record.detail.as_str() {
            "" => "the refresh has not finished",
            detail => detail,
        };
        answer(&view).unwrap_or_else(|| Err(unavailable(&view, cause)))
    }

    /// Fails if a new sign-in is needed, even while the last access token has not expired.
    pub(crate) fn require_signed_in(&self) -> Result<(), Refusal> {
        let view = self.view();
        view.sign_in_cause(now_ms())
            .map_or(Ok(()), |cause| Err(sign_in_needed(&view.spec.name, cause)))
    }

    /// Handles a 401. Returns whether the token is to blame, or might be, so that the request should
    /// ask for another.
    pub(crate) async fn reject(&self, used: &Arc<Issued>) -> bool {
        let view = self.view();
        if let Some(current) = view.generation().filter(|it| Arc::ptr_eq(&it.issued, used))
            && current.may_refresh_early()
        {
            current.is_rejected.store(true, Ordering::Relaxed);
            return true;
        }
        // Another gateway's refresh may have ended the token.
        self.wait_until(PROPAGATION, |view| {
            view.record.state() != v1::AccountState::SignedIn
                || view
                    .generation()
                    .is_none_or(|it| !Arc::ptr_eq(&it.issued, used) || now_ms() >= it.due_ms())
        })
        .await
    }

    /// Handles a successful response, which disproves an earlier 401.
    pub(crate) fn accept(&self, used: &Arc<Issued>) {
        let view = self.views.borrow();
        if view.record.state() == v1::AccountState::SignInNeeded
            && let Some(current) = view.generation().filter(|it| Arc::ptr_eq(&it.issued, used))
        {
            current.is_accepted.store(true, Ordering::Relaxed);
        }
    }

    /// Waits briefly for a refresh in progress, which may end the current token.
    pub(crate) async fn await_refresh(&self) {
        self.wait_until(PROPAGATION, |view| !view.is_refreshing(now_ms()))
            .await;
    }

    async fn wait_until(
        &self,
        limit: Duration,
        holds: impl Fn(&View) -> bool + Send + Sync,
    ) -> bool {
        let mut views = self.views.subscribe();
        timeout(limit, views.wait_for(|view| holds(view)))
            .await
            .is_ok()
    }
}

/// `None` if a refresh is worth waiting for.
fn usable_token(
    view: &View,
    spec: &v1::ConnectionSpec,
    rejected: Option<&Arc<Issued>>,
) -> Option<Result<Arc<Issued>, Refusal>> {
    let now_ms = now_ms();
    // Tokens go only to the hosts for which they were sealed.
    if view.spec != *spec || view.record.removed.is_some() {
        return Some(Err(
            NOT_READY.because("the connection has just changed: try again")
        ));
    }
    if let Some(current) = view.generation()
        && now_ms < current.tokens.expires_ms()
        && rejected.is_none_or(|it| !Arc::ptr_eq(it, &current.issued))
    {
        return Some(Ok(current.issued.clone()));
    }
    let wait = Duration::from_millis(view.wait_ms(now_ms));
    Some(Err(if let Some(cause) = view.sign_in_cause(now_ms) {
        sign_in_needed(&spec.name, cause)
    } else if view.problem.is_some() {
        NO_SECRET.because("this gateway cannot open the account's tokens: its log says why")
    } else if wait >= TIMEOUT {
        Refusal {
            retry_after: Some(wait),
            ..unavailable(view, &view.record.detail)
        }
    } else {
        unavailable(view, view.failure.as_ref()?)
    }))
}

fn unavailable(view: &View, cause: &str) -> Refusal {
    // Some providers answer a dead refresh token as they do in an outage.
    let next = match view.record.attempt < DOUBTFUL_ATTEMPTS {
        true => "try again".to_owned(),
        false => format!(
            "try again or, if the provider is up, ask an admin to run `chancery connection login {}`",
            view.spec.name
        ),
    };
    PROVIDER_UNAVAILABLE.because(format!(
        "the account has no valid token at present ({cause}): {next}"
    ))
}

pub(crate) fn sign_in_needed(name: &str, cause: &str) -> Refusal {
    SIGN_IN_NEEDED.because(format!(
        "connection {name} needs a new sign-in, because {cause}. Ask an admin to run \
         `chancery connection login {name}`"
    ))
}
