//! Mints one token: reads the node's state in the required order, and signs.

use std::{net::IpAddr, sync::Arc, time::Duration};

use chancery_authority::{AgentEntry, Directory, Principal, Settings};
use chancery_credential::{
    Audience, CertificateThumbprint, Claims, GrantSetName, KeyThumbprint, Revision, Scopes,
    SpiffeId, TokenId,
};
use chancery_records::{Issued, Network, RecordError, Recorder, Refused};
use chancery_revocation::{Clock, Reason, Serving, Stale, View};
use chancery_server_listener::{caller::CertifiedCaller, rate_limit::Rates};
use chancery_wire::reasons;
use thiserror::Error;

use super::{
    authorize::{MintRefusal, TokenRequest},
    certify::TrackError,
    chain::NotDelegated,
    delegate::Delegator,
    single_use::SingleUse,
    stages::{Signed, is_single_use},
    throttle::Throttles,
};
use crate::{
    signing_keys::{ActiveSigningKey, PersistentSigningKey, Signer},
    status_lists::StatusLists,
};

/// Why there is no token.
#[derive(Debug, Error)]
pub enum MintError {
    /// Final: the caller may not have the token.
    #[error(transparent)]
    Refused(#[from] MintRefusal),
    /// Final: the token that the caller sent cannot be exchanged for what it wants.
    #[error(transparent)]
    NotDelegated(#[from] NotDelegated),
    /// The proved key does not, or no longer, belong to the agent.
    #[error("the caller's key no longer belongs to agent `{0}`")]
    KeyLost(SpiffeId),
    /// The caller's certificate is no longer valid, so the token would be invalid too.
    #[error("the caller's certificate is no longer valid: {0}")]
    Certificate(Reason),
    /// The agent has used up its rate of mints on this node.
    #[error("the agent has reached its rate limit of {rate} mints per second on each node")]
    RateLimited {
        /// The agent's limit, in mints per second on each node.
        rate: u32,
        /// The time until the next mint is allowed.
        wait: Duration,
    },
    /// The agent is throttled, and has minted as much as it may.
    #[error(
        "the agent is throttled to {tokens} tokens per five minutes on each node, and has reached \
         that limit"
    )]
    Throttle {
        /// The number of tokens that the throttle allows per five minutes on each node.
        tokens: u64,
        /// The time until the next mint is allowed.
        wait: Duration,
    },
    /// This node has no read lease.
    #[error("this node has no read lease, so its state may be out of date")]
    Stale,
    /// This node has no usable signing key, or is waiting for its ES256 key.
    #[error("this node has no active signing key")]
    NoSigningKey,
    /// The system gave no entropy.
    #[error("could not get random numbers from the operating system: {0}")]
    Entropy(String),
    /// The mint could not be recorded.
    #[error(transparent)]
    RecordError(#[from] RecordError),
    /// This node has reached its limit of certificates tracked for revocation.
    #[error("this node has reached its limit of unexpired certificates")]
    TooManyCertificates,
    /// This node has reached its limit of tokens tracked for status lists.
    #[error(
        "this node has reached its limit of unexpired tokens in status lists, in total or for this \
         agent"
    )]
    TooManyListed,
    /// The agent, or the credential that it used, was suspended or revoked during the mint.
    #[error("the credential was revoked while it was being issued")]
    Revoked,
    /// This node has reached its limit of outstanding single-use tokens.
    #[error(
        "this node has reached its limit of single-use tokens that are minted but not yet redeemed"
    )]
    TooManyUnused,
    /// The token or certificate could not be encoded, for example because it is too large.
    #[error("the token cannot be encoded: {0}")]
    Encoding(String),
}

impl MintError {
    /// The reason code under which this refusal is recorded as agent activity. `None` unless the
    /// mint was denied by authorization, delegation rules, a rate limit or a throttle.
    const fn refusal(&self) -> Option<&'static str> {
        match self {
            Self::Refused(refusal) => Some(refusal.code().as_str()),
            Self::NotDelegated(refusal) => Some(refusal.code().as_str()),
            Self::RateLimited { .. } | Self::Throttle { .. } => Some(reasons::RATE_LIMITED),
            _ => None,
        }
    }
}

impl From<getrandom::Error> for MintError {
    fn from(error: getrandom::Error) -> Self {
        Self::Entropy(error.to_string())
    }
}

impl From<Stale> for MintError {
    fn from(_: Stale) -> Self {
        Self::Stale
    }
}

/// A token, with the facts about it that the response contains.
pub struct MintedToken {
    pub token: String,
    pub id: TokenId,
    pub expires_at: u64,
    /// The seconds from its issue to its expiry.
    pub expires_in: u64,
    /// The revision of the state from which the token was minted.
    pub revision: Revision,
    /// Whether the token is in a status list. If so, return it only once its record [is
    /// synced](Minter::synced), because the list is rebuilt from the records after a crash.
    pub is_listed: bool,
}

/// Mints from this node's own state.
pub struct Minter<C: Clock + Clone> {
    pub view: Arc<View>,
    pub directory: Arc<Directory>,
    pub signer: Arc<Signer>,
    pub records: Arc<Recorder>,
    /// The remaining allowance of each rate-limited agent.
    pub rates: Rates<SpiffeId, C>,
    pub single_use: Arc<SingleUse<C>>,
    pub status_lists: Arc<StatusLists>,
    /// The remaining allowance of each throttled agent.
    pub throttles: Throttles,
    pub clock: C,
}

/// The agent that requests a token, the key that it proved, and the certificate that carried
/// the key.
#[derive(Debug, Clone, Copy)]
pub struct Requester<'a> {
    pub agent: &'a SpiffeId,
    pub key: KeyThumbprint,
    /// `None` if the request proved the key with a signed assertion instead of TLS.
    pub certificate: Option<CertificateThumbprint>,
    /// The X.509-SVID that authenticated the agent instead of `key`.
    pub certified: Option<&'a CertifiedCaller>,
    /// The requester's IP address.
    pub address: Option<IpAddr>,
    /// Whether the requester says that nobody needs the token yet.
    pub is_prefetch: bool,
}

/// The state needed to issue a credential. It is read after the credential's revision.
pub(super) struct IssuingState<'a> {
    pub rev: Revision,
    pub signing_key: &'a ActiveSigningKey,
    /// Use it through [`Minter::es256_key`].
    pub shared_key: Option<&'a PersistentSigningKey>,
    pub agent: AgentEntry,
    pub settings: &'a Settings,
    /// Seconds since the Unix epoch, no earlier than log time.
    pub now: u64,
}

impl IssuingState<'_> {
    /// The claims of a credential for the requester. `sets`: the grant sets whose grants
    /// allow it.
    pub(super) fn claims(
        &self,
        jti: TokenId,
        audience: Audience,
        scope: Scopes,
        ttl_seconds: u64,
        mut sets: Vec<GrantSetName>,
        cnf: Option<CertificateThumbprint>,
    ) -> Claims {
        sets.extend(self.agent.revocation_names());
        Claims {
            iss: self.settings.issuer_url.clone(),
            sub: self.agent.id.clone(),
            aud: audience,
            client_id: self.agent.id.clone(),
            iat: self.now,
            exp: self.now.saturating_add(ttl_seconds),
            jti,
            scope,
            rev: self.rev,
            own: self.agent.terms.owners.to_vec(),
            set: sets,
            anc: Vec::new(),
            act: Vec::new(),
            cnf,
            narrowed: None,
        }
    }
}

impl<C: Clock + Clone> Minter<C> {
    /// Mints for `requester`, and reads the state in the order that [`View::begin`] prescribes. A
    /// revocation that races with a mint is therefore newer than the token's `rev`: the token
    /// is revoked from its first moment, and never outlives the revocation.
    ///
    /// Its record is enqueued last, when nothing else can fail: no token is returned without a
    /// record (unless the settings say `drop`), and none is recorded that is not returned.
    ///
    /// With a `delegator`, the token lets the requester act on the delegator's behalf.
    pub fn mint_for(
        &self,
        requester: Requester<'_>,
        requested: &TokenRequest,
        delegator: Option<Delegator<'_>>,
    ) -> Result<MintedToken, MintError> {
        let minted = self.mint_recorded(requester, requested, delegator);
        if let Err(error) = &minted
            && let Some(refusal) = error.refusal()
        {
            self.records.refused(Refused {
                agent: requester.agent.clone(),
                audience: Some(requested.audience.clone()),
                network: requester.address.map(Network::of),
                refusal,
                at: self.clock.now().wall,
            });
        }
        minted
    }

    fn mint_recorded(
        &self,
        requester: Requester<'_>,
        requested: &TokenRequest,
        delegator: Option<Delegator<'_>>,
    ) -> Result<MintedToken, MintError> {
        let serving = self.view.begin();
        let signed = self.authorise_and_sign(&serving, requester, requested, delegator);
        // Without a read lease, a refusal may be out of date too, so that error comes first.
        let current = serving.finish(&self.clock)?;
        let Signed {
            token,
            claims,
            grant,
            when_behind,
            place,
        } = signed?;
        let minted = MintedToken {
            token,
            id: claims.jti,
            expires_at: claims.exp,
            expires_in: claims.exp.saturating_sub(claims.iat),
            revision: current.revision,
            is_listed: place.is_some(),
        };
        if is_single_use(claims.restrictions()) {
            let lasts = Duration::from_secs(minted.expires_in);
            if !self.single_use.add(minted.id, lasts) {
                return Err(MintError::TooManyUnused);
            }
        }
        if let Some(place) = place {
            self.track_for_revocation(&self.status_lists.issued, place.list, &claims)
                .map_err(|error| match error {
                    TrackError::Full => MintError::TooManyListed,
                    TrackError::Revoked => MintError::Revoked,
                })?;
        }
        let issued = Issued {
            listed: minted.is_listed,
            grant: Some(grant),
            address: requester.address,
            is_prefetch: requester.is_prefetch,
            ..Issued::new(claims, requester.key)
        };
        self.records.record(issued, when_behind)?;
        Ok(minted)
    }

    /// Authorizes the request and signs the token.
    ///
    /// A caller may request part of a grant that requires approval without repeating
    /// `approval=required`. To allow that, a refused request for a connection is retried with
    /// `approval=required` on every rule.
    fn authorise_and_sign(
        &self,
        serving: &Serving,
        requester: Requester<'_>,
        requested: &TokenRequest,
        delegator: Option<Delegator<'_>>,
    ) -> Result<Signed, MintError> {
        let may_inherit = || {
            let rules = &requested.narrowed.tool_calls;
            rules.iter().any(|rule| !rule.needs_approval())
                && self.directory.connection(&requested.audience).is_some()
        };
        match self.sign_as_requested(serving, requester, requested, delegator) {
            Err(MintError::Refused(_) | MintError::NotDelegated(_)) if may_inherit() => {
                let mut requested = requested.clone();
                for rule in &mut requested.narrowed.tool_calls {
                    *rule = rule.clone().with_approval(true);
                }
                self.sign_as_requested(serving, requester, &requested, delegator)
            }
            signed => signed,
        }
    }

    fn sign_as_requested(
        &self,
        serving: &Serving,
        requester: Requester<'_>,
        requested: &TokenRequest,
        delegator: Option<Delegator<'_>>,
    ) -> Result<Signed, MintError> {
        self.issue(serving, requester, |issuing| {
            let authorized = self.authorize(issuing, &requester, requested, delegator)?;
            let key_chosen = self.choose_key(&authorized)?;
            self.build_claims(authorized, key_chosen)?.sign()
        })
    }

    /// Reads the state needed to issue a credential, in the order that `mint_for` requires, and
    /// passes it to `sign`.
    pub(super) fn issue<T>(
        &self,
        serving: &Serving,
        requester: Requester<'_>,
        sign: impl FnOnce(&IssuingState<'_>) -> Result<T, MintError>,
    ) -> Result<T, MintError> {
        let rev = serving.view_revision();
        self.signer.with_keys(|active, shared_key| {
            let signing_key = self.signing_key(active, rev)?;
            let agent = self.agent(requester)?;
            let signed = self.directory.with_settings(|settings| {
                if self.records.refuses(settings.records_when_behind) {
                    return Err(RecordError::Full.into());
                }
                sign(&IssuingState {
                    rev,
                    signing_key,
                    shared_key,
                    agent,
                    settings,
                    now: self.clock.now().wall.max(serving.time()),
                })
            });
            signed.ok_or(MintError::Stale)?
        })
    }

    /// Charges a mint to the agent's rate limit on this node, and to any throttles of the agent and
    /// its templates. Fails if one is exhausted. A mint that fails later still counts.
    pub(super) fn take_from_rate(&self, agent: &AgentEntry) -> Result<(), MintError> {
        let rate = agent.terms.limits.rate;
        let limited = |wait| MintError::RateLimited { rate, wait };
        self.rates.take(&agent.id, rate).map_err(limited)?;
        let now = self.clock.now().wall;
        let now_ms = now.saturating_mul(1_000);
        // The agent's own throttle comes first, so that its refused mints cost its siblings
        // nothing.
        for id in std::iter::once(&agent.id).chain(&agent.templates) {
            if let Some(throttled) = self.directory.throttled(id, now_ms) {
                let tokens = throttled.tokens;
                let taken = self.throttles.take(id, throttled, now);
                taken.map_err(|wait| MintError::Throttle { tokens, wait })?;
            }
        }
        Ok(())
    }

    /// The key that signs. A process signs only from a state in which its key is active:
    /// verifiers would refuse any other token.
    pub(super) fn signing_key<'k>(
        &self,
        active: Option<&'k ActiveSigningKey>,
        rev: Revision,
    ) -> Result<&'k ActiveSigningKey, MintError> {
        let open = active.filter(|key| key.opened_at <= rev && key.is_open_in(&self.view));
        open.ok_or(MintError::NoSigningKey)
    }

    /// Returns the shared key, which signs ES256 tokens. Fails with `NoSigningKey` if this node
    /// does not have an active one.
    pub(super) fn es256_key<'k>(
        &self,
        shared: Option<&'k PersistentSigningKey>,
        rev: Revision,
        now_s: u64,
    ) -> Result<&'k PersistentSigningKey, MintError> {
        self.signer.note_es256_request(now_s);
        let open = shared.filter(|key| key.opened_at <= rev && key.is_open_in(&self.view));
        open.ok_or(MintError::NoSigningKey)
    }

    /// The registration that the proved key belongs to *now*, after the revision was read. If
    /// the key was removed since the request came in, the watermark of the removal is not above
    /// the token's `rev`, and would not revoke it.
    fn agent(&self, requester: Requester<'_>) -> Result<AgentEntry, MintError> {
        match self.directory.principal(&requester.key) {
            Some(Principal::Agent(entry)) if entry.id == *requester.agent => Ok(entry),
            _ => Err(MintError::KeyLost(requester.agent.clone())),
        }
    }
}
