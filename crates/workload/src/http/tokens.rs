//! Caches the agent's tokens for local programs.

use std::{convert::Infallible, sync::Arc, time::Duration};

use chancery_check_api::Problem;
use chancery_client::{
    BootTime, Clock, Error, Minted, SystemClock, TokenPolicy, TokenSource, reasons, v1,
};
use chancery_credential::{Audience, Scopes};
use parking_lot::Mutex;
use prost::Message as _;
use quick_cache::sync::Cache;
use sha2::{Digest as _, Sha256};
use tokio::sync::{Mutex as AsyncMutex, watch};

use super::{
    grants::{Grants, NotGranted},
    recent::RecentAnswer,
    refusal::{RETRY_AFTER, problem},
    token_request::{TokenRequest, bearer_request, missing_resource},
};
use crate::identities::{Agent, who_am_i};

/// The capacity of each cache. The entries that are used least are dropped.
const CACHE_ENTRIES: usize = 1_024;
/// The timeout of a token request. It allows for the backoff that follows a refused token.
const LONGEST_WAIT: Duration = Duration::from_secs(15);
/// Grants that were read within this time are not read again.
const GRANTS_TTL: Duration = Duration::from_secs(1);

/// Renews each token before half of its lifetime has passed, so that a program always gets a token
/// with enough time left for a long-lived stream. The backoff after a refused mint is short,
/// because local programs are waiting for the token.
const POLICY: TokenPolicy = TokenPolicy {
    refresh_from: 35,
    refresh_to: 45,
    first_pause: Duration::from_secs(2),
    longest_pause: Duration::from_secs(5),
};

/// The longest time for which a refusal is cached. It is short, so that a program gets a token as
/// soon as its agent is resumed.
const LONGEST_REFUSAL: Duration = Duration::from_millis(100);

/// A minted token and the access that it grants.
pub(super) struct IssuedToken {
    pub(super) minted: Arc<Minted>,
    pub(super) scopes: Scopes,
}

/// The token caches of the agent that the workload agent currently acts as.
pub(super) struct Tokens {
    agent: watch::Receiver<Option<Arc<Agent>>>,
    of_agent: Mutex<Option<Arc<AgentTokens>>>,
}

type CacheKey = [u8; 32];

/// An agent's two token caches. They are separate, so that delegated tokens do not evict its own.
struct Caches {
    /// The agent's own tokens, which are renewed in the background.
    sources: Cache<CacheKey, TokenSource>,
    /// Briefly cached results of token exchanges, and of mints with `may_act` or `tenant`.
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
struct AgentTokens {
    agent: Arc<Agent>,
    caches: Arc<Caches>,
    /// The agent's most recently fetched grants.
    grants: Mutex<Arc<Grants>>,
    /// When the grants were last fetched because a request exceeded them. Locked during the fetch.
    read: AsyncMutex<Option<BootTime>>,
}

impl Tokens {
    pub(super) fn of(agent: watch::Receiver<Option<Arc<Agent>>>) -> Self {
        Self {
            agent,
            of_agent: Mutex::default(),
        }
    }

    /// Returns a valid token, usually from the cache.
    pub(super) async fn get(&self, requested: &TokenRequest<'_>) -> Result<IssuedToken, Problem> {
        let of_agent = self.of_agent().ok_or_else(|| {
            Problem::unavailable(
                RETRY_AFTER,
                "the workload agent has no agent identity yet: no node has responded, the cluster \
                 refuses the agent, or no agent profile was given; see the workload agent's log",
            )
        })?;
        match tokio::time::timeout(LONGEST_WAIT, of_agent.get(requested)).await {
            Ok(given) => given,
            Err(_) => Err(Problem::unavailable(
                RETRY_AFTER,
                "timed out waiting for a token: retry the request to continue waiting",
            )),
        }
    }

    fn of_agent(&self) -> Option<Arc<AgentTokens>> {
        let agent = self.agent.borrow().clone()?;
        let mut of_agent = self.of_agent.lock();
        if let Some(present) = of_agent
            .as_ref()
            .filter(|it| Arc::ptr_eq(&it.agent, &agent))
        {
            return Some(present.clone());
        }
        let previous = of_agent.take();
        let kept = previous.filter(|previous| agent.keeps_credentials_of(&previous.agent));
        let present = Arc::new(AgentTokens {
            caches: kept.map(|it| it.caches.clone()).unwrap_or_default(),
            grants: Mutex::new(Arc::new(Grants::of(&agent.who.grants))),
            read: AsyncMutex::default(),
            agent,
        });
        *of_agent = Some(present.clone());
        Some(present)
    }
}

impl AgentTokens {
    async fn get(&self, requested: &TokenRequest<'_>) -> Result<IssuedToken, Problem> {
        let (audience, scopes) = match self.granted(requested)? {
            (audience, Ok(scopes)) => (audience, scopes),
            // The cached grants may be outdated, so fetch them again.
            (_, Err(_)) => self.granted_now(requested).await?,
        };
        let request = requested.message(&audience, &scopes, &self.agent.who.trust_domain);
        let minted = if requested.transaction.is_some() {
            let minted = self
                .issue(requested.subject_token, requested.tenant, request)
                .await;
            minted.map(Arc::new)
        } else if requested
            .subject_token
            .or(requested.may_act)
            .or(requested.tenant)
            .is_some()
        {
            self.recent(
                requested.subject_token,
                requested.tenant,
                request,
                requested.refused,
            )
            .await
        } else {
            current(&self.source(request), requested.refused).await
        };
        match minted {
            Ok(minted) => Ok(IssuedToken { minted, scopes }),
            Err(error) => Err(self.problem(error, requested).await),
        }
    }

    /// Gets a new token from the cluster.
    async fn issue(
        &self,
        subject_token: Option<&str>,
        tenant: Option<&str>,
        request: v1::MintRequest,
    ) -> Result<Minted, Error> {
        let for_tenant = tenant.map(|it| self.agent.client.for_tenant(it));
        let client = for_tenant.as_ref().unwrap_or(&self.agent.client);
        match subject_token {
            Some(subject_token) => client.exchange(subject_token, request).await,
            None => client.mint(request).await,
        }
    }

    /// The cluster's recent answer to this request, or a new one.
    async fn recent(
        &self,
        subject_token: Option<&str>,
        tenant: Option<&str>,
        request: v1::MintRequest,
        refused: Option<&str>,
    ) -> Result<Arc<Minted>, Error> {
        let key = cache_key(subject_token, tenant, &request);
        let recent = get_or_insert(&self.caches.recent, &key, Arc::default);
        let issue = self.issue(subject_token, tenant, request);
        recent.get(refused, SystemClock::boot, issue).await
    }

    fn source(&self, request: v1::MintRequest) -> TokenSource {
        get_or_insert(
            &self.caches.sources,
            &cache_key(None, None, &request),
            || {
                TokenSource::new(self.agent.client.clone(), request, POLICY)
                    .refusing_for(LONGEST_REFUSAL)
            },
        )
    }

    /// The audience to request, and the scopes that the grants which were last read allow for it.
    fn granted(
        &self,
        requested: &TokenRequest<'_>,
    ) -> Result<(Audience, Result<Scopes, NotGranted>), Problem> {
        let (grants, now_s) = (self.grants.lock().clone(), SystemClock.now().wall);
        let audience = match &requested.audience {
            Some(named) => grants.as_granted(named),
            // As at a node, a person's token needs no `resource` if there is only one choice.
            None => grants.only_audience(now_s).ok_or_else(missing_resource)?,
        };
        let scopes = grants.scopes(&audience, requested.scopes.as_ref(), now_s);
        Ok((audience, scopes))
    }

    /// Refreshes the agent's grants, then returns the audience and scopes to request, or an error
    /// that explains why no grant allows the request.
    async fn granted_now(
        &self,
        requested: &TokenRequest<'_>,
    ) -> Result<(Audience, Scopes), Problem> {
        self.read_grants().await.map_err(|error| problem(&error))?;
        let (audience, why) = match self.granted(requested)? {
            (audience, Ok(scopes)) => return Ok((audience, scopes)),
            (audience, Err(why)) => (audience, why),
        };
        // The fetched grants omit suspended grant sets. Only an attempted mint reveals such a
        // suspension.
        if !matches!(why, NotGranted::Patterns(_)) {
            let scopes = requested.scopes.clone().unwrap_or_default();
            let request = bearer_request(&audience, &scopes);
            if let Err(Error::Refused(refusal)) = self.recent(None, None, request, None).await
                && refusal.is_stop()
            {
                return Err(problem(&Error::Refused(refusal)));
            }
        }
        Err(why.problem(self.name(), &audience, &self.grants.lock()))
    }

    /// Fetches the grants. Concurrent requests share one fetch.
    async fn read_grants(&self) -> Result<(), Error> {
        let mut read = self.read.lock().await;
        let age = read.and_then(|read| SystemClock::boot().since(read));
        if age.is_some_and(|age| age < GRANTS_TTL) {
            return Ok(());
        }
        let who = who_am_i(&self.agent.client).await?;
        *self.grants.lock() = Arc::new(Grants::of(&who.grants));
        *read = Some(SystemClock::boot());
        Ok(())
    }

    /// Converts a failed mint to an error response. A missing grant is explained in terms of the
    /// program's request.
    async fn problem(&self, error: Error, requested: &TokenRequest<'_>) -> Problem {
        if matches!(
            error.reason(),
            Some(reasons::NOT_GRANTED | reasons::BEARER_NOT_GRANTED)
        ) && let Err(problem) = self.granted_now(requested).await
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

/// The current token, or the one after it if the service refused the current one.
async fn current(source: &TokenSource, refused: Option<&str>) -> Result<Arc<Minted>, Error> {
    let present = source.token().await?;
    if refused != Some(present.token.as_str()) {
        return Ok(present);
    }
    source.refused(&present);
    source.token().await
}

/// Hashes the subject token, the tenant and every field of the request, so that different requests never share
/// a cached token.
fn cache_key(
    subject_token: Option<&str>,
    tenant: Option<&str>,
    request: &v1::MintRequest,
) -> CacheKey {
    let mut hash = Sha256::new();
    hash.update(request.encode_length_delimited_to_vec());
    hash.update(Sha256::digest(tenant.unwrap_or_default()));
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
