//! The stages of a mint: authorized, key chosen, claims built, and signed. Each step takes the
//! previous step's type, so none can be skipped. The key comes before the claims, because a token's
//! ID names its key. These types are moved for every token, so keep them small.

use chancery_authority::{TokenRules, WhenBehind};
use chancery_credential::{
    Algorithm, Claims, ExtraClaims, OwnerName, Restrictions, StatusPosition, StatusReference,
};
use chancery_records::GrantUsed;
use chancery_revocation::{Clock, Facts, Limits, Verdict, validate_certificate_facts};
use chancery_server_listener::caller::{CertifiedCaller, Identity};

use super::{
    authorize::{Allowed, MintRefusal, TokenRequest, authorize_delegated},
    chain::{NotDelegated, add_missing, check_length},
    delegate::{Delegator, SignedIn},
    extra::{Mint, extra_claims},
    minter::{IssuingState, MintError, Minter, Requester},
    onward::substitute,
    token_ids,
};
use crate::{signing_keys::PersistentSigningKey, status_lists};

/// A request that the agent's own grants and rate limit allow. A delegator's limits are checked
/// when they are applied to the claims.
pub(super) struct Authorized<'a> {
    issuing: &'a IssuingState<'a>,
    requester: &'a Requester<'a>,
    /// Its delegator is the one that the request names, and never `person`.
    mint: Mint<'a>,
    allowed: Allowed,
    /// What replaces the subject token's claims in an exchange for another audience.
    onward: Option<Box<Claims>>,
    /// The person who started the requester's instance.
    person: Option<Box<SignedIn<'static>>>,
    tenant: Option<OwnerName>,
    is_bound_to_certificate: bool,
}

/// This node's active key for the algorithm of an authorized request.
pub(super) struct KeyChosen<'a> {
    /// The ES256 key. `None` if the process's own EdDSA key signs.
    shared: Option<&'a PersistentSigningKey>,
}

/// The final contents of a token.
pub(super) struct ClaimsBuilt<'a> {
    issuing: &'a IssuingState<'a>,
    shared: Option<&'a PersistentSigningKey>,
    claims: Claims,
    extra: ExtraClaims,
    grant: GrantUsed,
    place: Option<StatusPosition>,
}

/// A signed token that must still be recorded before it is returned to the caller.
pub(super) struct Signed {
    pub token: String,
    pub claims: Claims,
    /// The grant that allowed it.
    pub grant: GrantUsed,
    pub when_behind: WhenBehind,
    /// The token's status list and index.
    pub place: Option<StatusPosition>,
}

impl<C: Clock + Clone> Minter<C> {
    pub(super) fn authorize<'a>(
        &'a self,
        issuing: &'a IssuingState<'a>,
        requester: &'a Requester<'a>,
        requested: &'a TokenRequest,
        delegator: Option<Delegator<'a>>,
    ) -> Result<Authorized<'a>, MintError> {
        let mint = Mint {
            requested,
            agent: &issuing.agent,
            delegator,
            directory: &self.directory,
            settings: issuing.settings,
            now: issuing.now,
        };
        let mut onward = None;
        let mut parent = None;
        if let Some(Delegator::Agent { claims, extra, .. }) = delegator {
            let subject = (claims, extra);
            onward = substitute(subject, &mint.agent.id, requested, mint.directory)?.map(Box::new);
            parent = Some(onward.as_deref().unwrap_or(claims));
        }
        let allowed = check_grants(mint, parent)?;
        let person = self.bound_person(issuing, delegator, requested.narrowed.svid)?;
        let person = person.map(Box::new);
        let tenant = with_person(mint, person.as_deref()).tenant()?;
        let is_bound_to_certificate = !allowed.bearer && allowed.narrowed.key.is_none();
        if is_bound_to_certificate && requester.certificate.is_none() {
            return Err(MintRefusal::BearerNotGranted.into());
        }
        self.take_from_rate(mint.agent)?;
        Ok(Authorized {
            issuing,
            requester,
            mint,
            allowed,
            onward,
            person,
            tenant,
            is_bound_to_certificate,
        })
    }

    pub(super) fn choose_key<'a>(
        &self,
        authorized: &Authorized<'a>,
    ) -> Result<KeyChosen<'a>, MintError> {
        let Authorized {
            issuing,
            mint,
            allowed,
            ..
        } = authorized;
        let of_audience = allowed.form.as_ref().and_then(|form| form.algorithm);
        let algorithm = match mint.requested.narrowed.svid {
            // SPIFFE libraries do not support EdDSA.
            true => Algorithm::Es256,
            false => of_audience.unwrap_or(mint.requested.algorithm),
        };
        let shared = match algorithm {
            Algorithm::Es256 => {
                Some(self.es256_key(issuing.shared_key, issuing.rev, issuing.now)?)
            }
            Algorithm::EdDsa => None,
        };
        Ok(KeyChosen { shared })
    }

    pub(super) fn build_claims<'a>(
        &self,
        authorized: Authorized<'a>,
        KeyChosen { shared }: KeyChosen<'a>,
    ) -> Result<ClaimsBuilt<'a>, MintError> {
        let Authorized {
            issuing,
            requester,
            allowed,
            ..
        } = authorized;
        let mint = with_person(authorized.mint, authorized.person.as_deref());
        let tenant = authorized.tenant.as_ref();
        let form = allowed.form.as_deref();
        let grant = GrantUsed {
            set: allowed.set.clone(),
            audience: allowed.grant,
        };
        let own_key = issuing.signing_key.number;
        let signing_key = shared.as_ref().map_or(own_key, |shared| shared.number);
        let mut claims = issuing.claims(
            token_ids::draw(signing_key)?,
            mint.requested.audience.clone(),
            mint.requested.scopes.clone(),
            allowed.ttl_seconds,
            allowed.set.into_iter().collect(),
            requester
                .certificate
                .filter(|_| authorized.is_bound_to_certificate),
        );
        if shared.is_some() && is_single_use(&allowed.narrowed) {
            claims.jti = token_ids::with_process_key(claims.jti, own_key);
        }
        // A transaction token expires before a verifier would fetch the list again.
        let is_listed =
            form.is_some_and(|form| form.status_list) && allowed.narrowed.transaction.is_none();
        let place = is_listed.then(|| self.status_lists.next_position(own_key));
        if let Some(place) = place {
            claims.jti = place.put_into(claims.jti);
        }
        claims.narrowed = allowed.narrowed.boxed();
        add_missing(&mut claims.own, authorized.tenant.as_slice());
        let connection = allowed.connection.as_deref();
        if let Some(connection) = connection {
            claims.set.push(connection.name.set_name());
        }
        if let Some(delegator) = mint.delegator {
            self.delegate(
                &mut claims,
                (delegator, authorized.onward.as_deref()),
                (*requester, mint.requested),
                connection,
                issuing,
            )?;
        }
        if let Some(person) = &authorized.person {
            claims.exp = claims.exp.min(person.expires_at);
        }
        if let Some(certified) = requester.certified {
            self.derive(&mut claims, certified, issuing)?;
        }
        if mint.delegator.is_some() || tenant.is_some() {
            check_length(&claims)?;
        }
        let rules = form
            .map(|form| &form.rules)
            .filter(|rules| !rules.is_empty());
        let extra = match (tenant, rules) {
            (None, None) => ExtraClaims::default(),
            _ => self.extra_claims(mint, &claims, tenant, rules, issuing),
        };
        Ok(ClaimsBuilt {
            issuing,
            shared,
            claims,
            extra,
            grant,
            place,
        })
    }

    /// Computes a token's extra claims: its tenant, its custom claims, and the other audiences for
    /// which it may be exchanged. Call this once `claims` is final.
    fn extra_claims(
        &self,
        mint: Mint<'_>,
        claims: &Claims,
        tenant: Option<&OwnerName>,
        rules: Option<&TokenRules>,
        issuing: &IssuingState<'_>,
    ) -> ExtraClaims {
        let is_valid = |parent: &Claims| match mint.delegator {
            Some(Delegator::Agent { key_id, .. }) => {
                self.check_parent(key_id, parent, issuing).is_ok()
            }
            _ => false,
        };
        let restrictions = claims.restrictions();
        let onward = mint.onward_entries(restrictions, claims.exp, &is_valid, &mut |_, _, _| ());
        let rules = rules.map_or(&[][..], TokenRules::claims);
        extra_claims(tenant, &onward, rules, &claims.scope)
    }

    /// Ties a token to the certificate that authenticated its request. The token expires no later,
    /// and revoking the certificate revokes the token, even during the mint.
    fn derive(
        &self,
        claims: &mut Claims,
        certified: &CertifiedCaller,
        issuing: &IssuingState<'_>,
    ) -> Result<(), MintError> {
        let instance = issuing.agent.instance.as_ref();
        let identity = Identity::Agent {
            id: issuing.agent.id.clone(),
            instance: instance.map(|instance| instance.record.number),
        };
        if !certified.names(&identity) {
            return Err(MintError::KeyLost(issuing.agent.id.clone()));
        }
        let limits = Limits {
            leeway: issuing.settings.leeway_s,
            ttl_cap: u64::MAX,
        };
        let facts = Facts::of_certificate(&certified.claims);
        let verdict = validate_certificate_facts(&facts, None, limits, &self.view, &self.clock);
        if let Verdict::Refused(reason) = verdict {
            return Err(MintError::Certificate(reason));
        }
        claims.exp = claims.exp.min(certified.claims.exp);
        claims.anc.push(certified.claims.jti);
        add_missing(&mut claims.own, &certified.claims.own);
        add_missing(&mut claims.set, &certified.claims.set);
        Ok(())
    }
}

impl ClaimsBuilt<'_> {
    pub(super) fn sign(self) -> Result<Signed, MintError> {
        let status = self.place.map(|place| StatusReference {
            uri: status_lists::uri(&self.claims.iss, &place.list),
            index: place.index,
        });
        let own = self.issuing.signing_key;
        let token = match self.shared {
            Some(shared) => shared.token(&self.claims, status.as_ref(), &self.extra),
            None => own.token(&self.claims, status.as_ref(), &self.extra),
        };
        Ok(Signed {
            token: token.map_err(|error| MintError::Encoding(error.to_string()))?,
            claims: self.claims,
            grant: self.grant,
            when_behind: match self.place {
                // A token without a record would be missing from its status list after a restart.
                Some(_) => WhenBehind::Refuse,
                None => self.issuing.settings.records_when_behind,
            },
            place: self.place,
        })
    }
}

/// Checks the request against the agent's grants. `parent` is the subject token of an exchange.
fn check_grants(mint: Mint<'_>, parent: Option<&Claims>) -> Result<Allowed, MintError> {
    let Mint {
        requested, agent, ..
    } = mint;
    let delegated = parent.map_or(&[][..], |parent| &parent.restrictions().tool_calls);
    let allowed = authorize_delegated(
        requested,
        delegated,
        agent,
        mint.directory,
        mint.settings,
        mint.now,
    );
    match (allowed, parent) {
        // The subject token is for another audience, so report that instead of the missing grant:
        // adding a grant would not help.
        (Err(MintRefusal::NotGranted { .. }), Some(parent)) if parent.aud != requested.audience => {
            let audience = parent.aud.to_string();
            let hint = requested.audience.near_miss_hint([parent.aud.clone()]);
            Err(NotDelegated::Audience { audience, hint }.into())
        }
        (allowed, _) => Ok(allowed?),
    }
}

/// Makes `person` the delegator, unless the request names one.
fn with_person<'a>(mint: Mint<'a>, person: Option<&'a SignedIn<'a>>) -> Mint<'a> {
    let delegator = mint.delegator.or(person.map(Delegator::Person));
    Mint { delegator, ..mint }
}

pub(super) fn is_single_use(restrictions: &Restrictions) -> bool {
    let transaction = restrictions.transaction.as_ref();
    transaction.is_some_and(|transaction| transaction.single_use)
}
