//! Keeps a token ready: mints it when it is first needed, and again before it expires or after it
//! was refused.

mod policy;
mod schedule;

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use chancery_revocation::BootTime;
use chancery_wire::v1::MintRequest;
use parking_lot::Mutex;
use tokio::sync::Mutex as AsyncMutex;

pub use policy::TokenPolicy;
use schedule::{Elapsed, Next, Schedule};

use crate::{
    client::{Client, Minted},
    clock::SystemClock,
    error::Error,
};

/// The longest single sleep while waiting to mint. Tokio's clock stops while the machine is
/// suspended, so the time must be checked again.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// How long callers wait for a renewal, counted from its start, before they use the old token
/// instead.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Caches and renews one token for one audience and one set of scopes. Create one source for each
/// such pair, and clone it into every task. The source mints only on demand, and tasks that wait at
/// the same time share one mint.
///
/// ```no_run
/// # use chancery_client::{Client, Error, TokenPolicy, TokenSource, v1};
/// # async fn call(token: &str) -> u16 { 200 }
/// # async fn f(client: Client) -> Result<(), Error> {
/// let ledger = TokenSource::new(client, v1::MintRequest {
///     audience: "https://ledger.example/v1".to_owned(),
///     scopes: vec!["ledger:read".to_owned()],
///     ..v1::MintRequest::default()
/// }, TokenPolicy::default());
/// let token = ledger.token().await?;
/// if call(&token.token).await == 401 {
///     ledger.refused(&token);
///     call(&ledger.token().await?.token).await;
/// }
/// # Ok(()) }
/// ```
#[derive(Clone)]
pub struct TokenSource(Arc<Inner>);

struct Inner {
    client: Client,
    request: MintRequest,
    is_prefetching: AtomicBool,
    began: BootTime,
    schedule: Mutex<Schedule>,
    /// Locked by the task that mints.
    minting: Arc<AsyncMutex<MintAttempts>>,
    /// When the last renewal began.
    refreshed: Mutex<Elapsed>,
}

/// Counts the mints that were tried, with the error of the last if it failed.
#[derive(Default)]
struct MintAttempts {
    count: u64,
    failure: Option<Error>,
}

impl TokenSource {
    /// Creates a source that mints tokens with `request`. Nothing is minted until the first use.
    #[must_use]
    pub fn new(client: Client, request: MintRequest, policy: TokenPolicy) -> Self {
        Self(Arc::new(Inner {
            client,
            request,
            is_prefetching: AtomicBool::new(false),
            began: SystemClock::boot(),
            schedule: Mutex::new(Schedule::new(policy)),
            minting: Arc::default(),
            refreshed: Mutex::default(),
        }))
    }

    /// Keeps this source's mints from counting as use of their grant, until [`Self::report_use`].
    #[doc(hidden)]
    #[must_use]
    pub fn prefetching(self) -> Self {
        self.0.is_prefetching.store(true, Ordering::Relaxed);
        self
    }

    /// Limits how long the source returns a cached refusal for a suspended agent before it asks the
    /// cluster again.
    #[doc(hidden)]
    #[must_use]
    pub fn refusing_for(self, longest: Duration) -> Self {
        self.0.schedule.lock().longest_refusal = longest;
        self
    }

    /// Ends prefetching with one ordinary mint. If that fails, the next renewal counts instead.
    #[doc(hidden)]
    pub async fn report_use(&self) {
        if self.0.is_prefetching.load(Ordering::Relaxed) {
            let _ = self.0.client.mint(self.0.request.clone()).await;
            self.0.is_prefetching.store(false, Ordering::Relaxed);
        }
    }

    /// Returns an unexpired token, usually from the cache without waiting. With the default policy,
    /// the token has more than half of its lifetime left, unless its renewal fails or takes over a
    /// second.
    ///
    /// If you reported the previous token as [refused](Self::refused), this waits for a random
    /// delay before minting the next one. [`TokenPolicy`] limits the delay.
    ///
    /// # Errors
    /// As [`Client::mint`]. While the agent is suspended, the last refusal is returned immediately.
    /// The source checks whether the suspension has ended at randomized intervals, not on every
    /// call.
    pub async fn token(&self) -> Result<Arc<Minted>, Error> {
        loop {
            match self.0.next() {
                Next::Use(token) => return Ok(token),
                Next::Refresh(token) => {
                    self.refresh();
                    return Ok(token);
                }
                Next::Replace(_) => {
                    self.refresh();
                    let until = *self.0.refreshed.lock() + RENEWAL_TIMEOUT;
                    let left = until.saturating_sub(self.0.now());
                    drop(tokio::time::timeout(left, self.0.minting.lock()).await);
                    if let Next::Use(token) | Next::Refresh(token) | Next::Replace(token) =
                        self.0.next()
                    {
                        return Ok(token);
                    }
                }
                Next::Refuse(refusal) => return Err(Error::Refused(refusal)),
                Next::Wait(until) => {
                    let left = until.saturating_sub(self.0.now());
                    tokio::time::sleep(left.min(MAX_SLEEP)).await;
                }
                Next::Mint => self.mint().await?,
            }
        }
    }

    /// Reports that a verifier refused this token: it is not returned again. Changes nothing if the
    /// token was replaced meanwhile.
    pub fn refused(&self, token: &Minted) {
        let mut schedule = self.0.schedule.lock();
        schedule.token_refused(&token.token_id, self.0.now(), entropy());
    }

    /// Mints one token for all tasks that wait. If that fails, all of them get the error.
    async fn mint(&self) -> Result<(), Error> {
        let before = self
            .0
            .minting
            .try_lock()
            .ok()
            .map(|attempts| attempts.count);
        let mut attempts = self.0.minting.lock().await;
        // Another task may have minted, or failed to, while this one waited for the lock.
        let another = before.is_none_or(|count| count != attempts.count);
        if !matches!(self.0.next(), Next::Mint) {
            return Ok(());
        }
        if another && let Some(failure) = attempts.failure.clone() {
            return Err(failure);
        }
        self.0.mint(&mut attempts).await
    }

    /// Mints in the background, unless another task is minting.
    fn refresh(&self) {
        let mut refreshed = self.0.refreshed.lock();
        let Ok(mut attempts) = self.0.minting.clone().try_lock_owned() else {
            return;
        };
        *refreshed = self.0.now();
        let inner = self.0.clone();
        tokio::spawn(async move {
            if matches!(
                inner.next(),
                Next::Refresh(_) | Next::Replace(_) | Next::Mint
            ) {
                // The schedule records the outcome, and a task without a valid token gets the error
                // of its own mint.
                let _ = inner.mint(&mut attempts).await;
            }
        });
    }
}

impl Inner {
    fn now(&self) -> Elapsed {
        SystemClock::boot().since(self.began).unwrap_or_default()
    }

    fn next(&self) -> Next {
        self.schedule.lock().next(self.now())
    }

    async fn mint(&self, attempts: &mut MintAttempts) -> Result<(), Error> {
        // If this mint is cancelled, there is no error to return to other tasks.
        attempts.failure = None;
        let began = self.now();
        let outcome = match self.is_prefetching.load(Ordering::Relaxed) {
            // Boxed, so that other sources do not carry this future.
            true => Box::pin(self.client.prefetch(self.request.clone())).await,
            false => self.client.mint(self.request.clone()).await,
        };
        attempts.count += 1;
        let mut schedule = self.schedule.lock();
        match outcome {
            Ok(token) => {
                // Count the lifetime from the request's start, which is never later than the mint.
                schedule.minted(Arc::new(token), began, entropy());
                Ok(())
            }
            Err(error) => {
                match &error {
                    Error::Refused(refusal) => {
                        schedule.mint_refused(refusal, self.now(), entropy())
                    }
                    _ => schedule.mint_failed(self.now(), entropy()),
                }
                attempts.failure = Some(error.clone());
                Err(error)
            }
        }
    }
}

impl std::fmt::Debug for TokenSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenSource")
            .field("audience", &self.0.request.audience)
            .field("scopes", &self.0.request.scopes)
            .finish_non_exhaustive()
    }
}

/// Randomness for jitter. If the RNG fails, renewals still work, without jitter.
fn entropy() -> u64 {
    let mut bytes = [0x80; 8];
    let _ = getrandom::fill(&mut bytes);
    u64::from_be_bytes(bytes)
}
