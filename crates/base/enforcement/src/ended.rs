//! Decides whether work that a token has authorized must stop.

use chancery_credential::{Claims, Revision, Subject, TokenId};
use chancery_revocation::{Reason, View};
use chancery_wire::reasons;
use thiserror::Error;

/// Why work that was authorized by a token should stop.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum Ended {
    /// The token, or something that it was derived from, was revoked.
    #[error("{0}")]
    Revoked(Reason),
    /// The cluster was restored from a backup, which invalidates all earlier tokens.
    #[error("the cluster was restored, which invalidated all earlier tokens: mint a new token")]
    Restored,
    /// The verifier's view is stale, so it cannot tell whether the token is still valid.
    #[error(
        "the verifier's revocation data is stale, so the token may have been revoked: check that \
         this verifier can reach a node"
    )]
    Stale,
}

impl Ended {
    /// The stable reason code.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Revoked(reason) => reason.code(),
            Self::Restored => reasons::CLUSTER_RESTORED,
            Self::Stale => reasons::STALE,
        }
    }
}

/// The agents, owners and grant sets whose revocation also revokes this token.
pub fn subjects_of(claims: &Claims) -> impl Iterator<Item = Subject> {
    let agents = std::iter::once(&claims.sub).chain(&claims.act);
    let agents = agents.cloned().map(Subject::Agent);
    let owners = claims.own.iter().cloned().map(Subject::Owner);
    agents
        .chain(owners)
        .chain(claims.set.iter().cloned().map(Subject::GrantSet))
}

/// The ids of a token and of all its ancestors.
pub fn ids_of(claims: &Claims) -> impl Iterator<Item = &TokenId> {
    std::iter::once(&claims.jti).chain(&claims.anc)
}

/// Checks that a token is not revoked, ignoring expiry. `examined` is the revision up to which the
/// token is already known to have been valid.
///
/// # Errors
/// Why the work that the token authorized must stop.
pub fn check_not_revoked(claims: &Claims, view: &View, examined: Revision) -> Result<(), Ended> {
    for subject in subjects_of(claims).chain([Subject::Everything]) {
        let watermark = view.watermark(&subject);
        if watermark > claims.rev {
            return Err(Ended::Revoked(Reason::Watermark { subject, watermark }));
        }
    }
    // Watermarks up to the garbage-collection horizon are dropped, so one that was not examined
    // could be missing.
    if view.gc_horizon() > claims.rev.max(examined) {
        return Err(Ended::Stale);
    }
    for id in ids_of(claims) {
        check_id_not_revoked(claims, view, *id)?;
    }
    Ok(())
}

/// Checks that neither a token ID nor its signing key is revoked. The key's mere expiry is not a
/// revocation.
fn check_id_not_revoked(claims: &Claims, view: &View, id: TokenId) -> Result<(), Ended> {
    let number = id.issuer();
    let is_own = id == claims.jti;
    let is_revoked = view.is_token_revoked(&id);
    // Read the signing key afterwards, because the view reports all IDs of an expired key as
    // revoked.
    let reason = match view.signing_key(number) {
        Some(signing_key) if !signing_key.verifies() && is_own => Reason::IssuerRevoked(number),
        Some(signing_key) if !signing_key.verifies() => Reason::AncestorIssuerRevoked(number),
        Some(_) if is_revoked && is_own => Reason::TokenRevoked,
        Some(_) if is_revoked => Reason::AncestorRevoked(id),
        _ => return Ok(()),
    };
    Err(Ended::Revoked(reason))
}
