//! Caches the agent's tokens for local programs.

use std::{convert::Infallible, sync::Arc, time::Duration};

use chancery_client::{BootTime, Clock, Error, Minted, SystemClock, TokenPolicy, TokenSource, v1};
use chancery_credential::{Audience, Scopes};
use parking_lot::Mutex;
use prost::Message as _;
use quick_cache::sync::Cache;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex as AsyncMutex, watch};

use super::{
    answer::Problem,
    grants::{Grants, NotGranted},
    recent::RecentAnswer,
    refusal::{AGAIN, is_stop, problem},
    token_request::{TokenRequest, bearer_request, missing_resource},
};
use crate::identities::{Agent, who_am_i};

/// The capacity of each cache. The entries that are used least are dropped.
const CACHE_ENTRIES: usize = 1_024;
/// The longest time that a program waits for a token. After a refusal the next one comes a little later, so
/// that many agents do not all mint at once.
const LONGEST_WAIT: Duration = Duration::from_secs(15);
/// Grants that were read within this time are not read again.
const GRANTS_LAST: Duration = Duration::from_secs(1);

/// Programs wait for their next token, so the pauses after refusals are short.
const POLICY: TokenPolicy = TokenPolicy {
    refresh_from: 50,
    refresh_to: 80,
    first_pause: Duration::from_secs(2),
    longest_pause: Duration::from_secs(5),
};

/// A token, and what it is good for.
pub(super) struct IssuedToken {
    pub(super) minted: Arc<Minted>,
    pub(super) scopes: Scopes,
}

/// The tokens of whichever agent the endpoint has now.
pub(super) struct Tokens {
    agent: watch::Receiver<Option<Arc<Agent>>>,
    of_agent: Mutex<Option<Arc<OfAgent>>>,
}

type CacheKey = [u8; 32];

/// The caches are separate, so that many people's tokens do not evict the agent's own.
struct Caches {
    /// The agent's own tokens, which are renewed in the background.
    sources: Cache<CacheKey, TokenSource>,
    /// The tokens of delegation chains.
    recent: Cache<CacheKey, Arc<RecentAnswer>>,
}

impl Default for Caches {
    fn default() -> Self {
        Self {
            sources: Cache::new(CACHE_ENTRIES),
            recent: Cache::new(CACHE_ENTRIES),
        }
    }
}

/// The tokens of one instance of an agent.
struct OfAgent {
    agent: Arc<Agent>,
    caches: Arc<Caches>,
    /// Those that came with the agent, or were read since.
    grants: Mutex<Arc<Grants>>,
    /// When they were read because a program wanted more. Locked while they are read.
    read: AsyncMutex<Option<BootTime>>,
}

impl Tokens {
    pub(super) fn of(agent: watch::Receiver<Option<Arc<Agent>>>) -> Self {
        Self {
            agent,
            of_agent: Mutex::default(),
        }
    }

    /// A token that is in force, usually one that is there already.
    pub(super) async fn get(&self, wanted: &TokenRequest<'_>) -> Result<IssuedToken, Problem> {
        let of_agent = self.of_agent().ok_or_else(|| {
            Problem::unavailable(
                AGAIN,
                "the workload agent has no agent identity yet: no node has responded, the cluster \
                 refuses the agent, or no agent profile was given; see the workload agent's log",
            )
        })?;
        match tokio::time::timeout(LONGEST_WAIT, of_agent.get(wanted)).await {
            Ok(given) => given,
            Err(_) => Err(Problem::unavailable(
                AGAIN,
                "timed out waiting for a token: retry the request to continue waiting",
            )),
        }
    }

    fn of_agent(&self) -> Option<Arc<OfAgent>> {
        let agent = self.agent.borrow().clone()?;
        let mut of_agent = self.of_agent.lock();
        if let Some(present) = of_agent
            .as_ref()
            .filter(|it| Arc::ptr_eq(&it.agent, &agent))
        {
            return Some(present.clone());
        }
        let former = of_agent.take();
        let kept = former.filter(|former| agent.keeps_credentials_of(&former.agent));
        let present = Arc::new(OfAgent {
            caches: kept.map(|it| it.caches.clone()).unwrap_or_default(),
            grants: Mutex::new(Arc::new(Grants::of(&agent.who.grants))),
            read: AsyncMutex::default(),
            agent,
        });
        *of_agent = Some(present.clone());
        Some(present)
    }
}

impl OfAgent {
    async fn get(&self, wanted: &TokenRequest<'_>) -> Result<IssuedToken, Problem> {
        let audience = self.audience(wanted)?;
        let scopes = match self.scopes(&audience, wanted) {
            Ok(scopes) => scopes,
            // Perhaps it was granted since.
            Err(_) => self.newer_scopes(&audience, wanted).await?,
        };
        let request = wanted.message(&audience, &scopes, &self.agent.who.trust_domain);
        let minted = if wanted.transaction.is_some() {
            let minted = self.issue(wanted.subject_token, request).await;
            minted.map(Arc::new)
        } else if wanted.subject_token.is_some() || wanted.may_act.is_some() {
            self.recent(wanted.subject_token, request, wanted.refused)
                .await
        } else {
            current(&self.source(request), wanted.refused).await
        };
        match minted {
            Ok(minted) => Ok(IssuedToken { minted, scopes }),
            Err(error) => Err(self.problem(error, &audience, wanted).await),
        }
    }

    /// Gets a new token from the cluster.
    async fn issue(
        &self,
        subject_token: Option<&str>,
        request: v1::MintRequest,
    ) -> Result<Minted, Error> {
        match subject_token {
            Some(subject_token) => self.agent.client.exchange(subject_token, request).await,
            None => self.agent.client.mint(request).await,
        }
    }

    /// The cluster's recent answer to this request, or a new one.
    async fn recent(
        &self,
        subject_token: Option<&str>,
        request: v1::MintRequest,
        refused: Option<&str>,
    ) -> Result<Arc<Minted>, Error> {
        let key = cache_key(subject_token, &request);
        let recent = get_or_insert(&self.caches.recent, &key, Arc::default);
        let issue = self.issue(subject_token, request);
        recent.get(refused, SystemClock::boot, issue).await
    }

    fn source(&self, request: v1::MintRequest) -> TokenSource {
        get_or_insert(&self.caches.sources, &cache_key(None, &request), || {
            TokenSource::new(self.agent.client.clone(), request, POLICY)
        })
    }

    /// As at a node, a person's token can be exchanged without `resource` if there is only one choice.
    fn audience(&self, wanted: &TokenRequest<'_>) -> Result<Audience, Problem> {
        let only = || self.grants.lock().only_audience(SystemClock.now().wall);
        let audience = wanted.audience.clone().or_else(only);
        audience.ok_or_else(missing_resource)
    }

    fn scopes(&self, audience: &Audience, wanted: &TokenRequest<'_>) -> Result<Scopes, NotGranted> {
        let grants = self.grants.lock().clone();
        grants.scopes(audience, wanted.scopes.as_ref(), SystemClock.now().wall)
    }

    /// By the grants as they are now.
    async fn newer_scopes(
        &self,
        audience: &Audience,
        wanted: &TokenRequest<'_>,
    ) -> Result<Scopes, Problem> {
        self.read_grants().await.map_err(|error| problem(&error))?;
        let why = match self.scopes(audience, wanted) {
            Ok(scopes) => return Ok(scopes),
            Err(why) => why,
        };
        // The grants that were read omit suspended grant sets. Only a mint tells of those.
        if !matches!(why, NotGranted::Patterns(_)) {
            let scopes = wanted.scopes.clone().unwrap_or_default();
            let request = bearer_request(audience, &scopes);
            if let Err(Error::Refused(refusal)) = self.recent(None, request, None).await
                && is_stop(&refusal)
            {
                return Err(problem(&Error::Refused(refusal)));
            }
        }
        Err(why.problem(self.name(), audience))
    }

    /// One program reads them for all that wait.
    async fn read_grants(&self) -> Result<(), Error> {
        let mut read = self.read.lock().await;
        let age = read.and_then(|read| SystemClock::boot().since(read));
        if age.is_some_and(|age| age < GRANTS_LAST) {
            return Ok(());
        }
        let who = who_am_i(&self.agent.client).await?;
        *self.grants.lock() = Arc::new(Grants::of(&who.grants));
        *read = Some(SystemClock::boot());
        Ok(())
    }

    /// Why there is no token. What the cluster did not grant is said in the terms of the program.
    async fn problem(
        &self,
        error: Error,
        audience: &Audience,
        wanted: &TokenRequest<'_>,
    ) -> Problem {
        if matches!(error.reason(), Some("NOT_GRANTED" | "BEARER_NOT_GRANTED"))
            && let Err(problem) = self.newer_scopes(audience, wanted).await
        {
            return problem;
        }
        problem(&error)
    }

    fn name(&self) -> &str {
        let principal = &self.agent.who.principal;
        principal.strip_prefix("agent:").unwrap_or(principal)
    }
}

/// The present token, or the one after it if the service refused the present one.
async fn current(source: &TokenSource, refused: Option<&str>) -> Result<Arc<Minted>, Error> {
    let present = source.token().await?;
    if refused != Some(present.token.as_str()) {
        return Ok(present);
    }
    source.refused(&present);
    source.token().await
}

/// Covers every field of the request, so that no other request gets its token.
fn cache_key(subject_token: Option<&str>, request: &v1::MintRequest) -> CacheKey {
    let mut hash = Sha256::new();
    hash.update(request.encode_length_delimited_to_vec());
    hash.update(subject_token.unwrap_or_default());
    hash.finalize().into()
}

fn get_or_insert<T: Clone>(
    cache: &Cache<CacheKey, T>,
    key: &CacheKey,
    make: impl FnOnce() -> T,
) -> T {
    let Ok(value) = cache.get_or_insert_with(key, || Ok::<_, Infallible>(make()));
    value
}
