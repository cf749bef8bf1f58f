//! Caches the public keys of identity providers, and fetches them before they are needed.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use chancery_authority::{
    IdentityProviderRecord, IdentityProviderSpec, ProviderKeySource as Source,
};
use chancery_consensus::Consensus;
use chancery_credential::PrincipalName;
use chancery_machine::SystemClock;
use chancery_outbound::fetch::Fetcher;
use chancery_revocation::BootTime;
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::sync::{Notify, watch};
use tracing::{info, warn};

use super::{jwks::ProviderJwks, kubernetes::KubernetesAccess};

/// How often the replicated list of identity providers is polled.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// How old the keys may become before they are fetched again.
const FETCH_EVERY: Duration = Duration::from_secs(600);
/// The minimum delay before keys are fetched again after a failure or an unknown key ID.
const FETCH_AGAIN: Duration = Duration::from_secs(10);
/// How long after their last successful fetch cached keys stay usable. The identity provider may
/// have revoked them since.
const KEEP: Duration = Duration::from_secs(24 * 3_600);
/// How long a request waits for the keys of a newly added identity provider.
const WAIT: Duration = Duration::from_secs(3);

/// What this node knows about an identity provider's keys.
struct CachedJwks {
    identity_provider: Arc<IdentityProviderRecord>,
    keys: Option<Arc<ProviderJwks>>,
    /// When the keys were last fetched successfully.
    fetched: BootTime,
    /// When this node last tried to fetch the keys.
    asked: BootTime,
    /// The error of the last fetch; empty if it succeeded.
    problem: String,
}

type Table = HashMap<PrincipalName, Arc<CachedJwks>>;

/// A cache of every identity provider's public keys. Requests wait only for the first fetch after a
/// provider is added or changed.
pub struct ProviderKeys {
    table: watch::Sender<Table>,
    /// Triggers an early fetch, when a token names an unknown key or a provider whose keys were not
    /// fetched yet.
    wanted: Notify,
    kubernetes: Arc<KubernetesAccess>,
}

impl ProviderKeys {
    pub fn new(kubernetes: Arc<KubernetesAccess>) -> Self {
        Self {
            table: watch::Sender::default(),
            wanted: Notify::new(),
            kubernetes,
        }
    }

    /// Like [`Self::of`], but waits for the first attempt to fetch the keys.
    pub async fn tried(
        &self,
        identity_provider: &IdentityProviderRecord,
    ) -> Option<Arc<ProviderJwks>> {
        let is_tried = |table: &Table| {
            let known = table.get(&identity_provider.spec.name);
            known.is_some_and(|known| *known.identity_provider == *identity_provider)
        };
        if !is_tried(&self.table.borrow()) {
            self.refresh();
            let mut changes = self.table.subscribe();
            let trying = changes.wait_for(is_tried);
            // Ignore a timeout: the cache shows whether the keys arrived.
            let _ = tokio::time::timeout(WAIT, trying).await.is_ok();
        }
        self.of(identity_provider)
    }

    /// An identity provider's cached keys; `None` if they are missing, too old, or were fetched for
    /// another configuration of the provider.
    pub fn of(&self, identity_provider: &IdentityProviderRecord) -> Option<Arc<ProviderJwks>> {
        let table = self.table.borrow();
        let known = table.get(&identity_provider.spec.name)?;
        let is_given = matches!(identity_provider.spec.keys, Source::Given(_));
        let is_usable = *known.identity_provider == *identity_provider
            && (is_given || elapsed(known.fetched) < KEEP);
        known.keys.clone().filter(|_| is_usable)
    }

    /// The number of cached keys of an identity provider, and the last fetch error.
    pub fn status(&self, name: &PrincipalName) -> (usize, String) {
        match self.table.borrow().get(name) {
            Some(known) => {
                let keys = known.keys.as_ref().map_or(0, |keys| keys.len());
                (keys, known.problem.clone())
            }
            None => (0, "not fetched yet".to_owned()),
        }
    }

    /// Schedules an early refetch of the keys.
    pub fn refresh(&self) {
        self.wanted.notify_one();
    }

    /// Fetches and periodically refreshes the keys of all registered identity providers. Never
    /// returns.
    pub async fn run(self: Arc<Self>, consensus: Consensus) {
        let mut fetches = FuturesUnordered::new();
        let mut in_flight = HashSet::new();
        let mut is_requested = false;
        loop {
            let identity_providers: Vec<Arc<IdentityProviderRecord>> =
                consensus.read_state(|state| state.identity_providers().cloned().collect());
            self.forget_all_but(&identity_providers);
            for identity_provider in identity_providers {
                let name = identity_provider.spec.name.clone();
                let known = self.table.borrow().get(&name).cloned();
                let known = known.filter(|known| known.identity_provider == identity_provider);
                let is_due = known
                    .as_ref()
                    .is_none_or(|known| is_due(known, is_requested));
                // One identity provider that hangs keeps no other waiting.
                if is_due && in_flight.insert(name.clone()) {
                    fetches.push(async {
                        let renewed = Arc::new(self.renew(identity_provider, known).await);
                        self.table
                            .send_modify(|table| _ = table.insert(name.clone(), renewed));
                        name
                    });
                }
            }
            is_requested = tokio::select! {
                () = tokio::time::sleep(POLL_INTERVAL) => false,
                () = self.wanted.notified() => true,
                Some(name) = fetches.next() => {
                    in_flight.remove(&name);
                    false
                }
            };
        }
    }

    fn forget_all_but(&self, identity_providers: &[Arc<IdentityProviderRecord>]) {
        let names: HashSet<_> = identity_providers.iter().map(|it| &it.spec.name).collect();
        self.table.send_if_modified(|table| {
            let before = table.len();
            table.retain(|name, _| names.contains(name));
            table.len() != before
        });
    }

    async fn renew(
        &self,
        identity_provider: Arc<IdentityProviderRecord>,
        previous: Option<Arc<CachedJwks>>,
    ) -> CachedJwks {
        let name = &identity_provider.spec.name;
        let now = SystemClock::boot();
        let (keys, fetched, problem) = match self.fetch(&identity_provider.spec).await {
            Ok(keys) => {
                if previous
                    .as_ref()
                    .is_none_or(|cached| !cached.problem.is_empty())
                {
                    info!(platform = %name, keys = keys.len(), "loaded the public keys of an \
                        identity provider");
                }
                (Some(Arc::new(keys)), now, String::new())
            }
            Err(problem) => {
                if previous
                    .as_ref()
                    .is_none_or(|cached| cached.problem != problem)
                {
                    warn!(platform = %name, problem, "could not fetch the public keys of an \
                        identity provider");
                }
                let keys = previous.as_ref().and_then(|cached| cached.keys.clone());
                (
                    keys,
                    previous.map_or(now, |previous| previous.fetched),
                    problem,
                )
            }
        };
        CachedJwks {
            identity_provider,
            keys,
            fetched,
            asked: now,
            problem,
        }
    }

    async fn fetch(&self, spec: &IdentityProviderSpec) -> Result<ProviderJwks, String> {
        let (url, roots) = match &spec.keys {
            Source::Given(keys) => return ProviderJwks::parse(keys),
            Source::Fetched { url, roots } => (url, roots),
        };
        if !url.is_empty() || !self.kubernetes.is_for(&spec.review_url) {
            return self.fetch_from_issuer(spec, url, roots).await;
        }
        // The issuer's URL may be a public server with other roots, or another name of the API
        // server, to which the node must not send its token.
        let first = match self.fetch_from_api_server(roots).await {
            Ok(keys) => return Ok(keys),
            Err(first) => first,
        };
        let second = self.fetch_from_issuer(spec, url, roots).await;
        second.map_err(|second| {
            format!("{first}; fetching the keys from the issuer also failed: {second}")
        })
    }

    /// Fetches the JWKS from the Kubernetes API server with this node's token. The role
    /// `system:service-account-issuer-discovery` lets every service account do that.
    async fn fetch_from_api_server(&self, roots: &str) -> Result<ProviderJwks, String> {
        let url = format!(
            "{}/openid/v1/jwks",
            self.kubernetes.server.trim_end_matches('/')
        );
        let (fetcher, token) = (self.kubernetes.fetcher(roots)?, self.kubernetes.token()?);
        let keys = fetcher.get(&url, Some(&token)).await?;
        ProviderJwks::parse(&keys).map_err(|why| format!("`{url}`: {why}"))
    }

    /// Fetches `url`, or if it is empty, the URL in the issuer's discovery document.
    async fn fetch_from_issuer(
        &self,
        spec: &IdentityProviderSpec,
        url: &str,
        roots: &str,
    ) -> Result<ProviderJwks, String> {
        let fetcher = Fetcher::new(roots)?;
        // A Kubernetes API server serves its JWKS only to authenticated clients.
        let bearer = |url: &str| match self.kubernetes.is_for(url) && !spec.review_url.is_empty() {
            true => self.kubernetes.token().map(Some),
            false => Ok(None),
        };
        let discovered;
        let url = if url.is_empty() {
            let bearer = bearer(&spec.issuer)?;
            let bearer = bearer.as_deref().map(String::as_str);
            discovered = fetcher.discover(&spec.issuer, bearer).await?;
            &discovered
        } else {
            url
        };
        let bearer = bearer(url)?;
        let keys = fetcher
            .get(url, bearer.as_deref().map(String::as_str))
            .await?;
        ProviderJwks::parse(&keys).map_err(|why| format!("`{url}`: {why}"))
    }
}

fn elapsed(since: BootTime) -> Duration {
    SystemClock::boot().since(since).unwrap_or_default()
}

fn is_due(known: &CachedJwks, is_requested: bool) -> bool {
    let since = elapsed(known.asked);
    if matches!(known.identity_provider.spec.keys, Source::Given(_)) {
        return false;
    }
    let failed = !known.problem.is_empty();
    since >= FETCH_EVERY || since >= FETCH_AGAIN && (failed || is_requested)
}
