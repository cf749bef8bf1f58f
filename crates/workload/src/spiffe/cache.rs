//! A cached value that all streams share. It is fetched on first use, and refreshed from then on.

use std::{future::Future, sync::Arc, time::Duration};

use chancery_client::{BootTime, Error, SystemClock};
use tokio::{
    sync::{Notify, watch},
    task::AbortHandle,
};
use tonic::Status;

use super::refusal;
use crate::identities::Agent;

/// How long a program waits for the first answer of the cluster.
const FIRST_FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest single sleep before the boot clock is checked again. Tokio's timers stop while the
/// machine is suspended, but certificates still age.
const MAX_SLEEP: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// The minimum interval between fetches, however many callers request a refresh.
const MIN_FETCH_INTERVAL: Duration = Duration::from_secs(1);
/// How long a request from Envoy may wait. Envoy times out after three seconds.
const ENVOY_WAIT: Duration = Duration::from_secs(2);

/// A value that is fetched from the cluster.
pub(crate) trait Source: PartialEq + Send + Sync + Sized + 'static {
    /// Fetches the value, and returns it with the delay until the next refresh. `previous` is the
    /// currently cached value.
    fn fetch(
        agent: &Agent,
        previous: Option<&Self>,
    ) -> impl Future<Output = Result<(Self, Duration), Error>> + Send;
    /// Whether a value fetched for the agent `before` must be fetched again for the agent `now`.
    fn is_outdated(before: &Agent, now: &Agent) -> bool;
    /// Whether the agent's change from `before` to `now` revokes the cached value, which is then
    /// withdrawn even if no replacement can be fetched.
    fn is_revoked(_before: &Agent, _now: &Agent) -> bool {
        false
    }
    /// Whether the value has expired.
    fn is_expired(&self) -> bool;
}

enum State<T> {
    /// The value has not been requested yet.
    Unasked,
    /// The value is being fetched. The string says why it is not available yet.
    Awaited(String),
    Known(Arc<T>),
    /// The cluster refused the request, which will be retried.
    Refused(Status),
}

/// Caches a [`Source`]'s value, and refreshes it in the background until the last clone is dropped.
pub(crate) struct Cached<S: Source>(Arc<Inner<S>>);

struct Inner<S: Source> {
    state: watch::Sender<State<S>>,
    asked: Arc<Notify>,
    /// When the last completed fetch started.
    read: watch::Sender<Option<BootTime>>,
    keeping: AbortHandle,
}

impl<S: Source> Drop for Inner<S> {
    fn drop(&mut self) {
        self.keeping.abort();
    }
}

impl<S: Source> Clone for Cached<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: Source> Cached<S> {
    /// Creates a cache for the agent that the workload agent acts as.
    pub(crate) fn of(agent: watch::Receiver<Option<Arc<Agent>>>) -> Self {
        let (state, asked) = (watch::Sender::new(State::Unasked), Arc::new(Notify::new()));
        let read = watch::Sender::new(None);
        let keeping = keep::<S>(agent, state.clone(), asked.clone(), read.clone());
        let keeping = tokio::spawn(keeping);
        Self(Arc::new(Inner {
            state,
            asked,
            read,
            keeping: keeping.abort_handle(),
        }))
    }

    /// Returns the cached value. If there is none yet, waits up to two seconds for it, and then
    /// returns an error that says why it is missing.
    pub(crate) async fn get(&self) -> Result<Arc<S>, Status> {
        let mut follower = self.follow();
        let first = tokio::time::timeout(ENVOY_WAIT, follower.next()).await;
        first.unwrap_or_else(|_| Err(follower.awaited()))
    }

    /// Refreshes the value, for a caller that found the cached one incomplete. Concurrent callers
    /// share one fetch, and there is at most one fetch per second.
    pub(crate) async fn refresh(&self) -> Result<Arc<S>, Status> {
        let since = SystemClock::boot();
        let mut read = self.0.read.subscribe();
        self.0.asked.notify_one();
        let is_later = read.wait_for(|began| began.is_some_and(|began| began >= since));
        let is_read = matches!(tokio::time::timeout(ENVOY_WAIT, is_later).await, Ok(Ok(_)));
        if !is_read {
            return Err(Status::unavailable("no node of the cluster answers"));
        }
        self.get().await
    }

    /// Subscribes to the cached value and its updates, starting the first fetch if necessary.
    pub(crate) fn follow(&self) -> Follower<S> {
        if matches!(*self.0.state.borrow(), State::Unasked) {
            self.0.asked.notify_one();
        }
        Follower {
            state: self.0.state.subscribe(),
            last: None,
            _kept: self.clone(),
        }
    }
}

/// A subscription that yields each new value once.
pub(crate) struct Follower<S: Source> {
    state: watch::Receiver<State<S>>,
    last: Option<Arc<S>>,
    _kept: Cached<S>,
}

impl<S: Source> Follower<S> {
    /// The next value. This is cancel-safe.
    ///
    /// # Errors
    /// The cluster refuses it, or has not answered for [`FIRST_FETCH_TIMEOUT`] when there is none yet.
    pub(crate) async fn next(&mut self) -> Result<Arc<S>, Status> {
        let last = self.last.clone();
        let is_next = |state: &State<S>| match state {
            State::Unasked | State::Awaited(_) => false,
            State::Known(value) => !last.as_ref().is_some_and(|last| Arc::ptr_eq(last, value)),
            State::Refused(_) => true,
        };
        if last.is_none() {
            let first = tokio::time::timeout(FIRST_FETCH_TIMEOUT, self.state.wait_for(is_next));
            let is_late = first.await.is_err();
            if is_late {
                return Err(self.awaited());
            }
        }
        let next = match self.state.wait_for(is_next).await.as_deref() {
            Ok(State::Known(value)) => value.clone(),
            Ok(State::Refused(status)) => return Err(status.clone()),
            _ => return Err(Status::unavailable("the workload agent is shutting down")),
        };
        self.last = Some(next.clone());
        Ok(next)
    }

    /// The current value, even if this subscriber has already seen it.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub(crate) async fn present(&mut self) -> Result<Arc<S>, Status> {
        self.last = None;
        self.next().await
    }

    fn awaited(&self) -> Status {
        let why = match &*self.state.borrow() {
            State::Awaited(why) => why.clone(),
            _ => "no node has responded, the cluster refuses the agent, or no agent profile was \
                 given"
                .to_owned(),
        };
        Status::unavailable(format!(
            "the workload agent has no identity yet: {why}; try again"
        ))
    }
}

async fn keep<S: Source>(
    mut agents: watch::Receiver<Option<Arc<Agent>>>,
    state: watch::Sender<State<S>>,
    asked: Arc<Notify>,
    read: watch::Sender<Option<BootTime>>,
) {
    asked.notified().await;
    let mut failures = 0;
    let mut previous: Option<Arc<Agent>> = None;
    loop {
        let agent = match agents.wait_for(Option::is_some).await.as_deref() {
            Ok(Some(agent)) => agent.clone(),
            _ => return,
        };
        let previous = previous.replace(agent.clone());
        if previous.is_some_and(|previous| S::is_revoked(&previous, &agent)) {
            state.send_if_modified(withdraw);
        }
        let cached = match &*state.borrow() {
            State::Known(value) => Some(value.clone()),
            _ => None,
        };
        let fetch_and_wait = async {
            let began = SystemClock::boot();
            let after = match S::fetch(&agent, cached.as_deref()).await {
                Ok((value, after)) => {
                    failures = 0;
                    state.send_if_modified(|state| known(state, value));
                    read.send_replace(Some(began));
                    after
                }
                Err(error) => {
                    failures += 1;
                    tracing::warn!(%error, failures, "cannot get a certificate or keys from the cluster");
                    state.send_if_modified(|state| failed::<S>(state, &error));
                    pause_after(failures)
                }
            };
            tokio::select! {
                () = sleep_by_boot_clock(after) => {}
                () = until_asked(&asked, began) => {}
            }
        };
        tokio::select! {
            () = fetch_and_wait => {}
            () = until_changed::<S>(&mut agents, &agent) => {}
        }
    }
}

/// Stops serving the current value. Returns whether there was one.
fn withdraw<T>(state: &mut State<T>) -> bool {
    let is_known = matches!(state, State::Known(_));
    if is_known {
        *state = State::Awaited("the agent's previous credential was revoked".to_owned());
    }
    is_known
}

/// Waits until a caller requests a refresh, and the minimum interval since `began` has passed.
async fn until_asked(asked: &Notify, began: BootTime) {
    asked.notified().await;
    let passed = SystemClock::boot().since(began).unwrap_or_default();
    tokio::time::sleep(MIN_FETCH_INTERVAL.saturating_sub(passed)).await;
}

/// Stores a fetched value, and returns whether it changed.
fn known<T: PartialEq>(state: &mut State<T>, value: T) -> bool {
    let is_same = matches!(state, State::Known(before) if **before == value);
    if !is_same {
        *state = State::Known(Arc::new(value));
    }
    !is_same
}

/// Records a failed fetch, and returns whether the state changed. An unexpired cached value
/// survives an outage, but not a refusal.
fn failed<S: Source>(state: &mut State<S>, error: &Error) -> bool {
    *state = match (error, &*state) {
        (Error::Refused(refusal), _) => State::Refused(refusal::status_of_refusal(refusal)),
        (_, State::Known(value)) if !value.is_expired() => return false,
        (other, _) => State::Awaited(other.to_string()),
    };
    true
}

/// Exponential backoff from one second. The clock's low digits add jitter, so that workload agents
/// do not retry in lockstep.
fn pause_after(failures: u32) -> Duration {
    let longest = Duration::from_secs(1 << failures.min(6)).min(MAX_PAUSE);
    let spread = SystemClock::boot().0 % 1_000;
    longest / 2 + longest.mul_f64(spread as f64 / 2_000.0)
}

/// Sleeps for a duration that includes the time in which the machine is suspended.
async fn sleep_by_boot_clock(duration: Duration) {
    let began = SystemClock::boot();
    loop {
        let passed = SystemClock::boot().since(began).unwrap_or_default();
        let left = duration.saturating_sub(passed);
        if left.is_zero() {
            return;
        }
        tokio::time::sleep(left.min(MAX_SLEEP)).await;
    }
}

/// Waits until the value that was fetched for `agent` has to be fetched again.
async fn until_changed<S: Source>(agents: &mut watch::Receiver<Option<Arc<Agent>>>, agent: &Agent) {
    let has_changed = |now: &Option<Arc<Agent>>| {
        (now.as_ref()).is_some_and(|now| S::is_outdated(agent, now) || S::is_revoked(agent, now))
    };
    let is_closed = agents.wait_for(has_changed).await.is_err();
    if is_closed {
        // The sender was dropped, so the agent can no longer change.
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use chancery_client::v1;
    use futures::FutureExt as _;

    use super::*;
    use crate::identities::tests::unused_client;

    /// A source whose value is the number of fetches so far.
    #[derive(PartialEq)]
    struct Reading(u64);

    impl Source for Reading {
        async fn fetch(_: &Agent, _: Option<&Self>) -> Result<(Self, Duration), Error> {
            static READINGS: AtomicU64 = AtomicU64::new(1);
            let number = READINGS.fetch_add(1, Ordering::SeqCst);
            Ok((Self(number), Duration::from_secs(3600)))
        }

        fn is_outdated(_: &Agent, _: &Agent) -> bool {
            false
        }

        fn is_expired(&self) -> bool {
            false
        }
    }

    /// A credential that the cluster issues only until the agent's first revocation.
    #[derive(PartialEq)]
    struct Credential;

    impl Source for Credential {
        async fn fetch(agent: &Agent, _: Option<&Self>) -> Result<(Self, Duration), Error> {
            if agent.who.revoked_before > 0 {
                std::future::pending::<()>().await;
            }
            Ok((Self, Duration::from_secs(3600)))
        }

        fn is_outdated(_: &Agent, _: &Agent) -> bool {
            false
        }

        fn is_revoked(before: &Agent, now: &Agent) -> bool {
            !now.keeps_credentials_of(before)
        }

        fn is_expired(&self) -> bool {
            false
        }
    }

    #[tokio::test]
    async fn a_revoked_credential_is_withdrawn_before_there_is_another() {
        let (client, sender) = (unused_client(), watch::Sender::new(None));
        let mut who = v1::WhoAmIResponse::default();
        Agent::publish(&sender, &client, Ok(&who));
        let kept = Cached::<Credential>::of(sender.subscribe());
        let mut stream = kept.follow();
        assert!(stream.present().await.is_ok());

        let mut state = kept.0.state.subscribe();
        who.revoked_before = 7;
        Agent::publish(&sender, &client, Ok(&who));
        let changed = tokio::time::timeout(Duration::from_secs(60), state.changed());
        changed.await.unwrap().unwrap();
        assert!(kept.follow().present().now_or_never().is_none());
        assert!(stream.present().now_or_never().is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn without_an_agent_identity_a_cache_read_fails_before_envoy_times_out() {
        let (_sender, receiver) = watch::channel(None);
        let kept = Cached::<Reading>::of(receiver);
        let got = tokio::time::timeout(Duration::from_secs(3), kept.get()).await;
        let why = got.unwrap().err().unwrap();
        assert!(why.message().contains("agent profile"), "{why}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_forced_refresh_returns_the_clusters_current_value() {
        let agent = Agent::new(unused_client(), v1::WhoAmIResponse::default());
        let (_sender, receiver) = watch::channel(Some(Arc::new(agent)));
        let kept = Cached::<Reading>::of(receiver);
        assert_eq!(kept.get().await.unwrap().0, 1);
        assert_eq!(kept.get().await.unwrap().0, 1, "it is due in an hour");
        let both = tokio::join!(kept.refresh(), kept.refresh());
        assert_eq!((both.0.unwrap().0, both.1.unwrap().0), (2, 2));
    }
}
