//! Caches each agent's short-lived credentials. An entry has at most one fetch in progress, which
//! runs on a task of its own.

use std::{collections::HashMap, sync::Arc, time::Duration};

use chancery_connection::Refusal;
use chancery_credential::SpiffeId;
use futures::future::{BoxFuture, FutureExt, Shared};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::Issued;
use crate::refusals::PROVIDER_UNAVAILABLE;

/// How often an agent can cause a valid credential to be discarded.
const DISCARD_INTERVAL: Duration = Duration::from_secs(5);
const MIN_BACKOFF: Duration = Duration::from_secs(2);
const MAX_BACKOFF: Duration = Duration::from_secs(16);
const MAX_RETRY_AFTER: Duration = Duration::from_secs(600);
/// A credential is not used this close to its expiry, or in the last tenth of its lifetime if that
/// is shorter.
const EXPIRY_MARGIN: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(900);
/// Bounds the cache: an agent chooses its tokens' rules, and each set of rules may need its own
/// credential.
const MAX_ENTRIES_PER_AGENT: usize = 64;
/// How long an entry must be unused before another may replace it.
const MIN_IDLE: Duration = Duration::from_secs(300);

#[derive(Clone)]
pub(super) enum Failure {
    /// A failure that would affect any of the agent's requests. `retry_after` comes from the
    /// provider.
    Provider(Refusal),
    /// A failure that concerns only the token of the request that began the fetch.
    Token(Refusal),
}

pub(super) type Outcome = Result<Arc<Issued>, Failure>;
type Fetch = Shared<BoxFuture<'static, Outcome>>;

#[derive(Default)]
pub(super) struct Cache(Mutex<HashMap<SpiffeId, Entries>>);

#[derive(Default)]
struct Entries {
    by_narrowing: Vec<(String, Arc<Mutex<Entry>>)>,
    discarded_at: Option<Instant>,
}

struct Entry {
    current: Option<Arc<Issued>>,
    fetch: Option<Fetch>,
    /// The last fetch's refusal, which is repeated until `next_fetch_at` if no credential is
    /// cached.
    failure: Option<Refusal>,
    backoff: Duration,
    next_fetch_at: Instant,
    used_at: Instant,
}

enum Step {
    Done(Result<Arc<Issued>, Refusal>),
    Wait { fetch: Fetch, is_own: bool },
}

impl Cache {
    /// Returns a valid credential at once if there is one, and renews it in the background after
    /// two thirds of its life.
    pub(super) async fn get(
        &self,
        agent: &SpiffeId,
        narrowing: &str,
        start: impl Fn() -> BoxFuture<'static, Outcome>,
    ) -> Result<Arc<Issued>, Refusal> {
        let entry = self.entry(agent, narrowing)?;
        for _ in 0..2 {
            let (fetch, is_own) = match step(&entry, &start, Instant::now()) {
                Step::Done(result) => return result,
                Step::Wait { fetch, is_own } => (fetch, is_own),
            };
            match fetch.await {
                Ok(issued) => return Ok(issued),
                Err(Failure::Token(_)) if !is_own => {}
                Err(Failure::Token(refusal) | Failure::Provider(refusal)) => return Err(refusal),
            }
        }
        Err(interrupted())
    }

    fn entry(&self, agent: &SpiffeId, narrowing: &str) -> Result<Arc<Mutex<Entry>>, Refusal> {
        let (mut agents, now) = (self.0.lock(), Instant::now());
        let entries = &mut agents.entry(agent.clone()).or_default().by_narrowing;
        if let Some((_, entry)) = entries.iter().find(|(key, _)| key == narrowing) {
            return Ok(entry.clone());
        }
        if entries.len() >= MAX_ENTRIES_PER_AGENT {
            entries.retain(|(_, entry)| now < entry.lock().used_at + MIN_IDLE);
        }
        if entries.len() >= MAX_ENTRIES_PER_AGENT {
            return Err(PROVIDER_UNAVAILABLE.because(format!(
                "the agent's tokens need over {MAX_ENTRIES_PER_AGENT} different credentials: use \
                 fewer sets of rules, or wait a few minutes"
            )));
        }
        let entry = Arc::new(Mutex::new(Entry {
            current: None,
            fetch: None,
            failure: None,
            backoff: MIN_BACKOFF,
            next_fetch_at: now,
            used_at: now,
        }));
        entries.push((narrowing.to_owned(), entry.clone()));
        Ok(entry)
    }

    /// Discards the credential that matches, unless the agent has just had one discarded.
    pub(super) fn discard(&self, agent: &SpiffeId, matches: impl Fn(&str, &Arc<Issued>) -> bool) {
        let mut agents = self.0.lock();
        let may_discard = |it: &&mut Entries| {
            it.discarded_at
                .is_none_or(|at| at.elapsed() >= DISCARD_INTERVAL)
        };
        let Some(entries) = agents.get_mut(agent).filter(may_discard) else {
            return;
        };
        for (narrowing, entry) in &entries.by_narrowing {
            if entry
                .lock()
                .current
                .take_if(|issued| matches(narrowing, issued))
                .is_some()
            {
                entries.discarded_at = Some(Instant::now());
            }
        }
    }

    pub(super) fn sweep(&self, now: Instant) {
        self.0.lock().retain(|_, entries| {
            (entries.by_narrowing).retain(|(_, entry)| now < entry.lock().used_at + IDLE_TIMEOUT);
            !entries.by_narrowing.is_empty()
        });
    }
}

/// Returns the cached credential, the cached failure or a fetch to wait for. Starts a fetch if one
/// is due.
fn step(
    shared: &Arc<Mutex<Entry>>,
    start: &impl Fn() -> BoxFuture<'static, Outcome>,
    now: Instant,
) -> Step {
    let mut entry = shared.lock();
    entry.used_at = now;
    entry.current.take_if(|it| {
        let lifetime = it.answer.lifetime;
        now + EXPIRY_MARGIN.min(lifetime / 10) >= it.requested_at + lifetime
    });
    let current = entry.current.clone();
    let is_due = (current.as_ref())
        .is_none_or(|issued| now >= issued.requested_at + issued.answer.lifetime * 2 / 3);
    let failure = entry.failure.as_ref().filter(|_| now < entry.next_fetch_at);
    let failure = failure.map(|it| with_wait(it.clone(), entry.next_fetch_at - now));
    let is_own = is_due && failure.is_none() && entry.fetch.is_none();
    if is_own {
        let (shared, fetching, not_before) = (shared.clone(), start(), entry.next_fetch_at);
        let task = tokio::spawn(async move {
            if not_before > now {
                sleep_until(not_before).await;
            }
            let outcome = fetching.await;
            shared.lock().finish(outcome)
        });
        let fetch = task.map(|it| it.unwrap_or_else(|_| Err(Failure::Provider(interrupted()))));
        entry.fetch = Some(fetch.boxed().shared());
    }
    match (current, entry.fetch.clone()) {
        (Some(issued), _) => Step::Done(Ok(issued)),
        (None, Some(fetch)) => Step::Wait { fetch, is_own },
        (None, None) => Step::Done(Err(failure.unwrap_or_else(interrupted))),
    }
}

impl Entry {
    fn finish(&mut self, outcome: Outcome) -> Outcome {
        (self.fetch, self.failure) = (None, None);
        match &outcome {
            Ok(issued) => (self.current, self.backoff) = (Some(issued.clone()), MIN_BACKOFF),
            // An agent that revokes its own tokens must not cause one fetch after another.
            Err(Failure::Token(_)) => self.next_fetch_at = Instant::now() + MIN_BACKOFF,
            Err(Failure::Provider(refusal)) => {
                let wait = refusal
                    .retry_after
                    .unwrap_or_default()
                    .clamp(self.backoff, MAX_RETRY_AFTER);
                self.backoff = MAX_BACKOFF.min(self.backoff * 2);
                self.next_fetch_at = Instant::now() + wait;
                self.failure = Some(refusal.clone());
                return Err(Failure::Provider(with_wait(refusal.clone(), wait)));
            }
        }
        outcome
    }
}

fn with_wait(refusal: Refusal, wait: Duration) -> Refusal {
    Refusal {
        retry_after: refusal.retry_after.map(|_| wait),
        ..refusal
    }
}

fn interrupted() -> Refusal {
    PROVIDER_UNAVAILABLE.because("the fetch of a credential was interrupted: try again")
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures::future::{join_all, pending, ready};

    use super::*;
    use crate::{providers::FetchedCredential, scrub::Scrubber};

    const HOUR: Duration = Duration::from_secs(3_600);

    fn issued() -> Outcome {
        Ok(Arc::new(Issued {
            answer: FetchedCredential::new("token".to_owned(), HOUR).unwrap(),
            scrubber: Scrubber::of("token"),
            requested_at: Instant::now(),
        }))
    }

    fn agent() -> SpiffeId {
        "spiffe://test/triage".parse().unwrap()
    }

    fn never() -> BoxFuture<'static, Outcome> {
        panic!("no fetch is due")
    }

    #[tokio::test]
    async fn concurrent_requests_share_one_fetch_even_if_the_first_is_cancelled() {
        let (cache, agent) = (Cache::default(), agent());
        assert!(
            cache
                .get(&agent, "", || ready(issued()).boxed())
                .now_or_never()
                .is_none()
        );
        let all = join_all((0..10).map(|_| cache.get(&agent, "", never))).await;
        assert!(all.iter().all(Result::is_ok));
        cache.sweep(Instant::now() + IDLE_TIMEOUT);
        assert!(cache.0.lock().is_empty());
    }

    #[tokio::test]
    async fn a_cached_credential_is_used_during_its_renewal_but_not_near_its_expiry() {
        let cache = Cache::default();
        cache
            .get(&agent(), "", || ready(issued()).boxed())
            .await
            .unwrap();
        let (entry, now) = (cache.entry(&agent(), "").unwrap(), Instant::now());
        let renewing = step(&entry, &|| pending().boxed(), now + HOUR * 3 / 4);
        assert!(matches!(renewing, Step::Done(Ok(_))));
        let expired = step(&entry, &never, now + HOUR - EXPIRY_MARGIN);
        assert!(matches!(expired, Step::Wait { is_own: false, .. }));
    }

    #[tokio::test]
    async fn a_provider_failure_is_cached_until_its_retry_after_has_passed() {
        let (cache, minute) = (Cache::default(), HOUR / 60);
        let busy = || ready(Err(Failure::Provider(with_wait(interrupted(), minute)))).boxed();
        let refusal = cache.get(&agent(), "", busy).await.err().unwrap();
        assert_eq!(refusal.retry_after, Some(minute));
        let (entry, now) = (cache.entry(&agent(), "").unwrap(), Instant::now());
        assert!(matches!(
            step(&entry, &never, now + minute / 2),
            Step::Done(Err(_))
        ));
        assert!(matches!(
            step(&entry, &busy, now + minute),
            Step::Wait { is_own: true, .. }
        ));
    }

    #[tokio::test]
    async fn a_fetch_failure_caused_by_one_token_is_not_cached_for_other_tokens() {
        let cache = Cache::default();
        let revoked = || ready(Err(Failure::Token(interrupted()))).boxed();
        assert!(cache.get(&agent(), "", revoked).await.is_err());
        let next = step(
            &cache.entry(&agent(), "").unwrap(),
            &revoked,
            Instant::now(),
        );
        assert!(matches!(next, Step::Wait { is_own: true, .. }));
    }

    #[tokio::test(start_paused = true)]
    async fn an_agent_cannot_force_one_fetch_after_another() {
        let (cache, fetches) = (Cache::default(), AtomicUsize::new(0));
        let start = || {
            fetches.fetch_add(1, Ordering::Relaxed);
            ready(issued()).boxed()
        };
        for _ in 0..10 {
            cache.get(&agent(), "", start).await.unwrap();
            cache.discard(&agent(), |_, _| true);
        }
        assert_eq!(fetches.load(Ordering::Relaxed), 2);
        assert!(
            (0..MAX_ENTRIES_PER_AGENT).any(|it| cache.entry(&agent(), &it.to_string()).is_err())
        );
    }
}
