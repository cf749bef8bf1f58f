//! Why a credential is refused.

use chancery_credential::{
    Audience, InstanceNumber, IssuerNumber, KeyId, Malformed, Revision, Subject, TokenId,
};

/// A reason for refusing a credential. Its text says what is wrong and what to do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// Not a token of this kind, or beyond the limits.
    #[error("not an access token of Chancery: {0}; send a token exactly as it was minted")]
    Malformed(#[from] Malformed),
    /// `iss` is not the expected one.
    #[error(
        "the token was minted by {iss}, and only tokens of {expected} are accepted here: mint it \
         in the cluster that this service belongs to, or correct the issuer that the service \
         expects"
    )]
    WrongIssuer {
        /// The token's `iss`.
        iss: String,
        /// The expected `iss`.
        expected: String,
    },
    /// `aud` is not the expected one.
    #[error("the token is for {aud}, not for {expected}: mint one for the service that you call")]
    WrongAudience {
        /// The token's `aud`.
        aud: Audience,
        /// The expected `aud`.
        expected: Audience,
    },
    /// The issuer expired: every token that it signed has expired too.
    #[error("issuer {0} has expired, and all its tokens with it: mint a new token")]
    IssuerExpired(IssuerNumber),
    /// The issuer was revoked.
    #[error("issuer {0} was revoked, and all its tokens with it: mint a new token")]
    IssuerRevoked(IssuerNumber),
    /// The `jti` belongs to another issuer than the one that signed.
    #[error(
        "the token's id belongs to issuer {token_id}, and its key does not: the token is forged or \
         damaged, discard it"
    )]
    WrongTokenId {
        /// The number inside `jti`.
        token_id: IssuerNumber,
    },
    /// The signature does not verify.
    #[error("the signature does not verify: the token is forged or damaged, discard it")]
    BadSignature,
    /// `rev` is lower than the revision that opened the issuer.
    #[error(
        "the token has revision {revision}, from before its issuer was opened at {opened_at}: no \
         node signs such a token, so the issuer's key was stolen; revoke the issuer"
    )]
    BeforeIssuer {
        /// The token's `rev`.
        revision: Revision,
        /// The revision that opened the issuer.
        opened_at: Revision,
    },
    /// `rev` is higher than the revision that retired the issuer.
    #[error(
        "the token has revision {revision}, from after its issuer was retired at {retired_at}: \
         mint a new token"
    )]
    AfterRetirement {
        /// The token's `rev`.
        revision: Revision,
        /// The revision that retired the issuer.
        retired_at: Revision,
    },
    /// `exp - iat` exceeds the cap.
    #[error(
        "the token is valid for {seconds} s, and the longest lifetime is {cap} s: mint one that is \
         valid for less"
    )]
    Lifetime {
        /// `exp - iat`.
        seconds: u64,
        /// The cap that was in force.
        cap: u64,
    },
    /// `iat` is in the future by more than the leeway.
    #[error(
        "the token was issued at {issued_at}, which is {seconds} s in the future: a clock is \
         wrong, here or where it was minted"
    )]
    NotYetValid {
        /// The token's `iat`.
        issued_at: u64,
        /// How far that is ahead of the time here.
        seconds: u64,
    },
    /// The time `exp` has come.
    #[error("the token expired at {expires_at}: mint a new one")]
    Expired {
        /// The token's `exp`.
        expires_at: u64,
    },
    /// The token is bound to a certificate, and none was presented.
    #[error(
        "the token is bound to a client certificate (RFC 8705), and none was presented: call with \
         the certificate that the token was minted with"
    )]
    ProofMissing,
    /// The token is bound to another certificate than the presented one.
    #[error(
        "the token is bound to another client certificate than the one presented: call with the \
         certificate that the token was minted with, or mint with this one"
    )]
    ProofMismatch,
    /// The token is bound to a key, and no proof of that key came with it.
    #[error(
        "the token is bound to a key (RFC 9449), and no proof of it came: send a new one in the \
         header DPoP with each request"
    )]
    KeyProofMissing,
    /// The token is bound to another key than the one that signed the proof.
    #[error(
        "the token is bound to another key than the one that signed the proof: prove the key that \
         the token was minted for"
    )]
    KeyProofMismatch,
    /// The token is for one request, and came as an access token.
    #[error(
        "the token is for one single request, and came as an access token: mint one without a \
         request, or send it to a service that compares the two"
    )]
    ForOneRequest,
    /// The token is for one request, and came with another.
    #[error(
        "the token is for another request than this one (the {0} differs): mint one for this request"
    )]
    OtherRequest(&'static str),
    /// An access token came where one for a single request is needed.
    #[error("the token is not for one single request: mint one for this request")]
    NotForOneRequest,
    /// A JWT-SVID was presented as an access token, or an access token as a JWT-SVID.
    #[error(
        "a JWT-SVID is no access token, nor the other way round: mint one of the kind that is asked for"
    )]
    OtherKind,
    /// The token counts once, and only a node knows whether it was used.
    #[error("the token counts once: send it to a service that has a node redeem it")]
    ForOneUse,
    /// `rev` is below the view's floor: no token that old can be in force.
    #[error(
        "the token has revision {revision}, below the floor {floor}: it is too old to be in force; \
         mint a new one"
    )]
    BelowFloor {
        /// The token's `rev`.
        revision: Revision,
        /// The view's floor.
        floor: Revision,
    },
    /// All tokens of one of its subjects from before a revision are revoked.
    #[error(
        "all tokens of {} from before revision {watermark} are revoked, this one too: mint a new \
         one, if that is allowed again",
        named(subject)
    )]
    Watermark {
        /// The subject whose tokens are revoked.
        subject: Subject,
        /// Its tokens with a lower `rev` are revoked.
        watermark: Revision,
    },
    /// The token was revoked by its id.
    #[error("this token was revoked: mint a new one")]
    TokenRevoked,
    /// A token that it derives from was revoked by its id.
    #[error("token {0}, from which this one derives, was revoked: begin again with a new one")]
    AncestorRevoked(TokenId),
    /// The issuer of a token that it derives from was revoked.
    #[error(
        "issuer {0}, of a token from which this one derives, was revoked: begin again with a new \
         token"
    )]
    AncestorIssuerRevoked(IssuerNumber),
    /// The issuer of a token that it derives from expired, and that token with it.
    #[error(
        "issuer {0}, of a token from which this one derives, has expired: begin again with a new \
         token"
    )]
    AncestorIssuerExpired(IssuerNumber),
    /// The issuer of a token that it derives from was not open at the token's `rev`.
    #[error(
        "derives from a token of issuer {issuer}, which was not open at revision {revision}: the \
         token is forged, discard it"
    )]
    AncestorIssuerNotOpen {
        /// The number inside the ancestor's id.
        issuer: IssuerNumber,
        /// The token's `rev`.
        revision: Revision,
    },
    /// No issuer with this `kid`, even after a new proof of freshness.
    #[error(
        "the token is signed with key {0}, which belongs to no issuer known here: mint a new \
         token, and check that this service follows the cluster that minted it"
    )]
    IssuerUnknown(KeyId),
    /// `rev` is higher than anything committed, even after a new proof of freshness.
    #[error(
        "the token has revision {0}, which this cluster has not reached: an issuer's key was \
         stolen; find the token's issuer and revoke it"
    )]
    RevisionUnknown(Revision),
}

impl Reason {
    /// The stable name of the reason, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        match self {
            Self::Malformed(_) => "MALFORMED",
            Self::WrongIssuer { .. } => "WRONG_ISSUER",
            Self::WrongAudience { .. } => "WRONG_AUDIENCE",
            Self::IssuerExpired(_) => "ISSUER_EXPIRED",
            Self::IssuerRevoked(_) => "ISSUER_REVOKED",
            Self::WrongTokenId { .. } => "WRONG_TOKEN_ID",
            Self::BadSignature => "BAD_SIGNATURE",
            Self::BeforeIssuer { .. } => "BEFORE_ISSUER",
            Self::AfterRetirement { .. } => "AFTER_RETIREMENT",
            Self::Lifetime { .. } => "LIFETIME_EXCEEDS_CAP",
            Self::NotYetValid { .. } => "NOT_YET_VALID",
            Self::Expired { .. } => "EXPIRED",
            Self::ProofMissing => "PROOF_MISSING",
            Self::ProofMismatch => "PROOF_MISMATCH",
            Self::KeyProofMissing => "KEY_PROOF_MISSING",
            Self::KeyProofMismatch => "KEY_PROOF_MISMATCH",
            Self::ForOneRequest => "FOR_ONE_REQUEST",
            Self::OtherRequest(_) => "OTHER_REQUEST",
            Self::NotForOneRequest => "NOT_FOR_ONE_REQUEST",
            Self::OtherKind => "OTHER_KIND",
            Self::ForOneUse => "FOR_ONE_USE",
            Self::BelowFloor { .. } => "BELOW_FLOOR",
            Self::Watermark { subject, .. } => match subject {
                Subject::Agent(_) => "AGENT_REVOKED",
                Subject::Owner(_) => "OWNER_REVOKED",
                Subject::GrantSet(_) => "GRANT_SET_REVOKED",
                Subject::Everything => "EVERYTHING_REVOKED",
            },
            Self::TokenRevoked => "TOKEN_REVOKED",
            Self::AncestorRevoked(_) => "ANCESTOR_REVOKED",
            Self::AncestorIssuerRevoked(_) => "ANCESTOR_ISSUER_REVOKED",
            Self::AncestorIssuerExpired(_) => "ANCESTOR_ISSUER_EXPIRED",
            Self::AncestorIssuerNotOpen { .. } => "ANCESTOR_ISSUER_NOT_OPEN",
            Self::IssuerUnknown(_) => "ISSUER_UNKNOWN",
            Self::RevisionUnknown(_) => "REVISION_UNKNOWN",
        }
    }
}

/// The subject as people know it: an agent's instance or template is no grant set to them.
fn named(subject: &Subject) -> String {
    let instance = match subject {
        Subject::GrantSet(name) if name.is_of_template() => {
            return "the agent's template".to_owned();
        }
        Subject::GrantSet(name) => InstanceNumber::from_set_name(name),
        _ => None,
    };
    instance.map_or_else(
        || subject.to_string(),
        |number| format!("instance {number}"),
    )
}
