//! Mints the assertion with which a gateway gets a short-lived credential for an agent from a
//! connection's provider.
//!
//! An assertion has the form of a JWT-SVID, so no verifier accepts it as an access token. It is not
//! the agent's request, so it counts against neither its rate limit nor its throttles.

use std::net::IpAddr;

use chancery_authority::{ConnectionRecord, Settings};
use chancery_credential::{
    Audience, Claims, ExtraClaims, KeyId, KeyThumbprint, MAX_ANCESTORS, Restrictions, Revision,
    Scopes, SigningKeyNumber,
};
use chancery_records::Issued;
use chancery_revocation::{Clock, Facts, Limits, Reason, Serving, Stale, Verdict, validate_facts};
use thiserror::Error;

use super::{
    minter::{MintError, Minter},
    token_ids,
};

/// The lifetime of an assertion in seconds, unless the cluster's maximum is lower.
const LIFETIME_S: u64 = 300;

/// A gateway's request for an assertion.
#[derive(Clone, Copy)]
pub struct AssertionRequest<'a> {
    /// The key that signed the agent's token. The signature has been verified.
    pub key_id: KeyId,
    /// The claims of the agent's token.
    pub token: &'a Claims,
    /// The key that the gateway proved.
    pub gateway_key: KeyThumbprint,
    /// Where the gateway calls from.
    pub address: Option<IpAddr>,
}

/// Why there is no assertion.
#[derive(Debug, Error)]
pub enum AssertionError {
    #[error("the agent's token is not valid: {0}")]
    Invalid(Reason),
    #[error("the token's audience `{0}` is not a connection that has a provider and no secret")]
    NoProvider(Audience),
    #[error(
        "the token does not open the connection: it has no rules, is bound to a single request, or \
         is older than the connection"
    )]
    NotForConnection,
    /// The node could not sign or record the assertion, for example because it has no read lease.
    #[error(transparent)]
    Mint(#[from] MintError),
}

impl From<Stale> for AssertionError {
    fn from(stale: Stale) -> Self {
        Self::Mint(stale.into())
    }
}

/// Whether a connection exists, and its provider authenticates gateways by assertions.
#[must_use]
pub fn takes_assertions(record: &ConnectionRecord) -> bool {
    (record.current.as_ref())
        .is_some_and(|current| current.spec.provider.is_some() && current.secret.is_none())
        && record.account.is_none()
}

impl<C: Clock + Clone> Minter<C> {
    /// Mints an assertion for the token's acting agent, and records it. As in
    /// [`mint_for`](Self::mint_for), the revision is read before the token is validated.
    pub fn mint_assertion(&self, request: AssertionRequest<'_>) -> Result<String, AssertionError> {
        let read = |serving: &Serving| {
            let rev = serving.view_revision();
            let settings = self.directory.settings().ok_or(MintError::Stale)?;
            let audience = self.assertion_audience(request, &settings)?;
            // A node without an active key of its own may not mint.
            self.signing_key(self.signer.active().as_deref(), rev)?;
            let now = self.clock.now().wall.max(serving.time());
            // Providers verify against a published copy of the JWKS, and each shared key is in that
            // copy hours before it signs.
            let shared = self.signer.shared();
            let key = self.es256_key(shared.as_deref(), rev, now)?;
            let claims = claims(request.token, audience, &settings, (key.number, rev), now)?;
            let assertion = key
                .token(&claims, None, ExtraClaims::NONE)
                .map_err(|error| MintError::Encoding(error.to_string()))?;
            Ok::<_, AssertionError>((assertion, claims, settings.records_when_behind))
        };
        let ((assertion, claims, when_behind), _) = self.view.answer(&self.clock, read)?;
        let issued = Issued {
            address: request.address,
            ..Issued::new(claims, request.gateway_key)
        };
        (self.records.record(issued, when_behind)).map_err(MintError::from)?;
        Ok(assertion)
    }

    /// The audience of the assertion, if the token is valid and opens a connection that takes one.
    fn assertion_audience(
        &self,
        request: AssertionRequest<'_>,
        settings: &Settings,
    ) -> Result<Audience, AssertionError> {
        let token = request.token;
        let limits = Limits {
            leeway: settings.leeway_s,
            ttl_cap: settings.ttl_cap_s,
        };
        let facts = Facts::of(request.key_id, token);
        match validate_facts(&facts, limits, &self.view, &self.clock) {
            Verdict::Valid(..) => {}
            Verdict::Refused(reason) => return Err(AssertionError::Invalid(reason)),
            _ => return Err(MintError::Stale.into()),
        }
        let no_provider = || AssertionError::NoProvider(token.aud.clone());
        let connection = self.directory.connection(&token.aud);
        let connection =
            (connection.filter(|record| takes_assertions(record))).ok_or_else(no_provider)?;
        let restrictions = token.restrictions();
        // A token that predates the connection may have been minted under a wildcard grant.
        if token.rev < connection.created_at
            || restrictions.tool_calls.is_empty()
            || restrictions.transaction.is_some()
        {
            return Err(AssertionError::NotForConnection);
        }
        let audience = connection.name.assertion_audience();
        audience.parse().map_err(|_| no_provider())
    }
}

/// Builds the assertion's claims. The agent's token becomes its last ancestor, so the issuance log
/// shows whom the agent acted for.
fn claims(
    token: &Claims,
    audience: Audience,
    settings: &Settings,
    (issuer, rev): (SigningKeyNumber, Revision),
    now: u64,
) -> Result<Claims, MintError> {
    let agent = token.acting_agent();
    let too_many = token.anc.len().saturating_sub(MAX_ANCESTORS - 1);
    let ancestors = token.anc.iter().skip(too_many).chain([&token.jti]);
    let svid = Restrictions {
        svid: true,
        ..Restrictions::default()
    };
    Ok(Claims {
        iss: settings.issuer_url.clone(),
        sub: agent.clone(),
        aud: audience,
        client_id: agent.clone(),
        iat: now,
        exp: now.saturating_add(LIFETIME_S.min(settings.ttl_cap_s)),
        jti: token_ids::draw(issuer).map_err(|error| MintError::Entropy(error.to_string()))?,
        scope: Scopes::default(),
        rev,
        own: token.own.clone(),
        set: token.set.clone(),
        anc: ancestors.copied().collect(),
        act: Vec::new(),
        cnf: None,
        narrowed: svid.boxed(),
    })
}
