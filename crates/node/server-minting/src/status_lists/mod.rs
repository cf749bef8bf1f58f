//! Status lists (draft-ietf-oauth-status-list), from which verifiers that use only the JWKS learn
//! that a token was revoked.
//!
//! ```text
//! mint ─► takes the next index, stored in the token's id and record ─► its claims are kept here
//! list ─► checks each token's claims against the revocation state ─► one bit per token
//! ```
//!
//! After a node's removal, the voters build its lists from their copies of its issuance log.

mod compressed;
mod inherited;
mod protocol;

use std::{
    collections::{HashMap, HashSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use chancery_authority::State;
use chancery_consensus::Consensus;
use chancery_credential::{NodeNumber, Revision, SigningKeyNumber, StatusListId, StatusPosition};
use chancery_machine::SystemClock;
use chancery_records::Filter;
use chancery_revocation::{BootTime, KnownSigningKey, SigningKeyState, Stale, View};
use chancery_server_listener::caller::route::STATUS_LIST_PATH;
use chancery_server_replica::feed::recent::Recent;
use parking_lot::Mutex;
use tracing::warn;

use compressed::compressed;
use inherited::InheritedTokens;
pub use protocol::FetchError;

use crate::issued::{IssuedCredentials, LONGEST};

/// The maximum number of cached lists, from any node. Each has up to 20 KiB.
const MAX_CACHED: usize = 1_024;
/// The delay before reading the issuance log again after a failed attempt, and between checks for
/// removed nodes whose tokens have expired.
const RECALL_EVERY: Duration = Duration::from_secs(60);

/// The status of each token of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusList {
    /// Whatever was revoked by this revision is in the list.
    pub revision: Revision,
    /// A bit for each token, 1 if it was revoked, compressed as in the list's JWT.
    pub compressed: Bytes,
}

impl StatusList {
    fn new(revision: Revision, revoked: impl Iterator<Item = u32>) -> Self {
        let compressed = compressed(StatusPosition::LIST_LENGTH, revoked).into();
        Self {
            revision,
            compressed,
        }
    }
}

/// The tokens from which a list is built.
enum Tokens {
    /// This node's. An index without a token is valid, because it may be assigned while a verifier
    /// caches the list.
    Own,
    /// A removed node's. An index without a token is revoked, because the copy may be incomplete.
    Inherited(Arc<IssuedCredentials<StatusListId>>),
}

/// The tokens of this node that are in status lists, and the newest lists.
pub struct StatusLists {
    pub issued: Arc<IssuedCredentials<StatusListId>>,
    inherited: InheritedTokens,
    /// How many tokens this process has put into lists.
    count: AtomicU32,
    /// This process's first signing key with lists. Keys of previous processes have lower numbers.
    first: AtomicU32,
    recent: Arc<Recent>,
    held: Mutex<HashMap<StatusListId, StatusList>>,
    /// The earliest time for building the next list. Builds are serialized and rate-limited,
    /// because anyone can request a list.
    next_at: tokio::sync::Mutex<BootTime>,
}

impl StatusLists {
    pub fn new(recent: Arc<Recent>) -> Self {
        Self {
            issued: Arc::default(),
            inherited: InheritedTokens::default(),
            count: AtomicU32::new(0),
            first: AtomicU32::new(u32::MAX),
            recent,
            held: Mutex::default(),
            next_at: tokio::sync::Mutex::new(BootTime(0)),
        }
    }

    /// Allocates a unique status list index. `signing_key` is this process's in-memory key,
    /// which no other process ever uses.
    pub(crate) fn next_position(&self, signing_key: SigningKeyNumber) -> StatusPosition {
        if self.first.load(Ordering::Relaxed) > signing_key.0 {
            self.first.fetch_min(signing_key.0, Ordering::Relaxed);
        }
        // The signing key rotates before the counter can wrap at 2^32.
        StatusPosition::new(signing_key, self.count.fetch_add(1, Ordering::Relaxed))
    }

    /// The cached list, if nothing was revoked since it was built. It shows later tokens as valid,
    /// which is correct because a node never returns a revoked token.
    pub fn current(&self, list: &StatusListId) -> Option<StatusList> {
        let revoked_at = self.recent.revoked_at();
        let held = self.held.lock().get(list).cloned();
        held.filter(|held| held.revision >= revoked_at)
    }

    /// Caches a status list, unless the cached version is at least as new or the cache is full.
    pub fn hold(&self, id: StatusListId, list: StatusList) {
        let revoked_at = self.recent.revoked_at();
        let mut held = self.held.lock();
        if held.len() >= MAX_CACHED {
            held.retain(|_, held| held.revision >= revoked_at);
        }
        let is_newer = |previous: &StatusList| previous.revision < list.revision;
        if held.get(&id).map_or(held.len() < MAX_CACHED, is_newer) {
            held.insert(id, list);
        }
    }

    /// Loads the tokens of this node's previous processes from the issuance log. Never returns.
    /// Their lists are not served until then, because a missing token would appear valid.
    pub async fn run(self: Arc<Self>, records: PathBuf, consensus: Consensus) {
        let started = SystemClock::boot();
        self.inherited.records.get_or_init(|| records.clone());
        loop {
            let now_s = consensus.read_state(now_s);
            let issued = self.issued.clone();
            let records = records.clone();
            let recall = move || recall(&issued, &records, now_s);
            match tokio::task::spawn_blocking(recall).await {
                Ok(Ok(())) => break,
                Ok(Err(why)) => warn!(
                    why,
                    "this node's issuance log is damaged: status lists are unavailable for tokens \
                     that the node minted before it started, until those tokens expire"
                ),
                Err(error) => {
                    warn!(%error, "could not read this node's issuance log to build status lists")
                }
            }
            tokio::time::sleep(RECALL_EVERY).await;
            let age = SystemClock::boot().since(started);
            if age.is_some_and(|age| age > LONGEST + LONGEST / 10) {
                break;
            }
        }
        self.issued.set_loaded();
        loop {
            tokio::time::sleep(RECALL_EVERY).await;
            consensus.read_state(|state| self.inherited.drop_expired(state));
        }
    }

    /// Makes a list. `None`: it has no unexpired tokens. The error says why the list cannot be made
    /// at present.
    async fn make(
        &self,
        list: StatusListId,
        tokens: Tokens,
        view: &Arc<View>,
    ) -> Result<Option<StatusList>, &'static str> {
        let is_own = matches!(tokens, Tokens::Own);
        if is_own && list.issuer.0 < self.first.load(Ordering::Relaxed) && !self.issued.is_loaded()
        {
            return Err("the node has just started, and is still reading its issuance log");
        }
        let mut next_at = self.next_at.lock().await;
        if let Some(current) = self.current(&list) {
            return Ok(Some(current));
        }
        if let Some(rest) = next_at.since(SystemClock::boot()) {
            tokio::time::sleep(rest).await;
        }
        let begun = SystemClock::boot();
        let issued = match tokens {
            Tokens::Own => self.issued.clone(),
            Tokens::Inherited(issued) => issued,
        };
        let view = view.clone();
        let made = tokio::task::spawn_blocking(move || made(&issued, &list, is_own, &view)).await;
        let made = made.map_err(|_| "the node is shutting down")?;
        let ended = SystemClock::boot();
        *next_at = ended.plus(3 * ended.since(begun).unwrap_or_default());
        let made =
            made.map_err(|Stale| "the node has no read lease, so its state may be out of date")?;
        if let Some(made) = &made {
            self.hold(list, made.clone());
        }
        Ok(made)
    }
}

/// The time at which tokens are recalled. After a restart the local clock may be ahead, which would
/// hide unexpired tokens.
fn now_s(state: &State) -> u64 {
    SystemClock::wall_ms().min(state.wall_clock_ms()) / 1_000
}

/// Loads the unexpired tokens of the issuance log in `records` that are in status lists.
fn recall(
    issued: &IssuedCredentials<StatusListId>,
    records: &Path,
    now_s: u64,
) -> Result<(), String> {
    let filter = Filter {
        listed: true,
        ..Filter::default()
    };
    let list_of = |id: &_| StatusPosition::of(id).list;
    issued.recall(records, filter, list_of, now_s, SystemClock::boot())
}

/// Builds a list by checking each token for revocation. The view is read before the tokens; a token
/// that is added later is checked by its mint.
fn made(
    issued: &IssuedCredentials<StatusListId>,
    list: &StatusListId,
    is_own: bool,
    view: &View,
) -> Result<Option<StatusList>, Stale> {
    let clock = SystemClock;
    let (made, _) = view.answer(&clock, |serving| {
        let Some(tokens) = issued.list(list, SystemClock::boot()) else {
            return Ok(None);
        };
        let indexes = |is_revoked: bool| {
            let tokens = tokens
                .iter()
                .filter(move |token| token.is_revoked(view, &SystemClock) == is_revoked);
            tokens.map(|token| StatusPosition::of(&token.id).index)
        };
        Ok::<_, Stale>(Some(match is_own {
            true => StatusList::new(serving.revision(), indexes(true)),
            false => {
                let valid: HashSet<u32> = indexes(false).collect();
                let others =
                    (0..StatusPosition::LIST_LENGTH).filter(|index| !valid.contains(index));
                StatusList::new(serving.revision(), others)
            }
        }))
    })?;
    Ok(made)
}

/// A list that marks every token as revoked, if all of the node's signing keys are revoked. Such a
/// node may be compromised, so it is not asked.
pub fn all_revoked(view: &View, node: NodeNumber) -> Option<StatusList> {
    let revision = view.revision();
    let signing_keys = view.signing_keys();
    let is_revoked = |signing_key: &KnownSigningKey| {
        signing_key.node != node || signing_key.state == SigningKeyState::Revoked
    };
    let is_all = signing_keys.iter().all(is_revoked);
    is_all.then(|| StatusList::new(revision, 0..StatusPosition::LIST_LENGTH))
}

/// The list of a removed node whose tokens no member knows. Any revocation since the key was
/// registered may cover any of them, so it marks all as revoked.
pub fn without_tokens(signing_key: &KnownSigningKey, revoked_at: Revision) -> StatusList {
    let revoked = match revoked_at <= signing_key.opened_at {
        true => 0,
        false => StatusPosition::LIST_LENGTH,
    };
    StatusList::new(revoked_at, 0..revoked)
}

/// The URL of a list, in the tokens and in the list itself.
pub fn uri(issuer_url: &str, list: &StatusListId) -> String {
    let path = STATUS_LIST_PATH.replace("{list}", &list.to_string());
    format!("{}{path}", issuer_url.trim_end_matches('/'))
}
