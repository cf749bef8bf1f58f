//! Why a credential is refused.

use chancery_credential::{
    Audience, KeyId, Malformed, Revision, SigningKeyNumber, Subject, TokenId, TypedSubject,
};
use chancery_reasons::ReasonCode;

/// A reason for refusing a credential. Its text says what is wrong and what to do next.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Reason {
    /// The text is not a well-formed Chancery token, or exceeds a size limit.
    #[error("not a Chancery access token: {0}; send the token exactly as it was minted")]
    Malformed(#[from] Malformed),
    /// `iss` is not the expected one.
    #[error(
        "the token was minted by {iss}, but only tokens from {expected} are accepted here: mint \
         the token in this service's cluster, or correct the issuer URL that the service expects"
    )]
    WrongIssuer {
        /// The token's `iss`.
        iss: String,
        /// The expected `iss`.
        expected: String,
    },
    /// `aud` is not the expected one.
    #[error(
        "the token is for {aud}, not for {expected}{}: mint a token for the audience that you are \
         calling",
        aud.near_miss_hint([expected.clone()])
    )]
    WrongAudience {
        /// The token's `aud`.
        aud: Audience,
        /// The expected `aud`.
        expected: Audience,
    },
    /// The signing key expired: every token that it signed has expired too.
    #[error("signing key {0} has expired, and so have all tokens signed with it: mint a new token")]
    IssuerExpired(SigningKeyNumber),
    /// The signing key was revoked.
    #[error("signing key {0} was revoked, and so were all tokens signed with it: mint a new token")]
    IssuerRevoked(SigningKeyNumber),
    /// The `jti` belongs to another signing key than the one that signed.
    #[error(
        "the token's id names signing key {token_id}, but another key signed it: discard \
         the token, which is forged or corrupt"
    )]
    WrongTokenId {
        /// The number inside `jti`.
        token_id: SigningKeyNumber,
    },
    /// The signature does not verify.
    #[error("the signature does not verify: discard the token, which is forged or corrupt")]
    BadSignature,
    /// `rev` is lower than the revision that registered the signing key.
    #[error(
        "the token claims revision {revision}, but its signing key was not registered until \
         revision {opened_at}: no node signs such a token, so the key was stolen; revoke it with \
         `chancery epoch revoke`"
    )]
    BeforeIssuer {
        /// The token's `rev`.
        revision: Revision,
        /// The revision that registered the signing key.
        opened_at: Revision,
    },
    /// `rev` is higher than the revision that retired the signing key.
    #[error(
        "the token claims revision {revision}, but its signing key was retired earlier, at \
         revision {retired_at}: mint a new token"
    )]
    AfterRetirement {
        /// The token's `rev`.
        revision: Revision,
        /// The revision that retired the signing key.
        retired_at: Revision,
    },
    /// `exp - iat` exceeds the cap.
    #[error(
        "the token's lifetime of {seconds} s exceeds the maximum of {cap} s: mint a token with a \
         shorter lifetime"
    )]
    Lifetime {
        /// `exp - iat`.
        seconds: u64,
        /// The maximum lifetime that applied, in seconds.
        cap: u64,
    },
    /// `iat` is in the future by more than the leeway.
    #[error(
        "the token was issued at {issued_at}, which is {seconds} s in the future: check the \
         clocks of this machine and of the node that minted the token"
    )]
    NotYetValid {
        /// The token's `iat`.
        issued_at: u64,
        /// How many seconds `iat` is ahead of the validator's time.
        seconds: u64,
    },
    /// The token has expired.
    #[error("the token expired at {expires_at}: mint a new one")]
    Expired {
        /// The token's `exp`.
        expires_at: u64,
    },
    /// The token is bound to a certificate, and none was presented.
    #[error(
        "the token is bound to a client certificate (RFC 8705), but none was presented: call with \
         the certificate that the token was minted with"
    )]
    ProofMissing,
    /// The token is bound to another certificate than the presented one.
    #[error(
        "the token is bound to a different client certificate than the one presented: call with \
         the certificate that the token was minted with, or mint a token with this certificate"
    )]
    ProofMismatch,
    /// The token is bound to a key, and no proof of that key came with it.
    #[error(
        "the token is bound to a key (RFC 9449), but the request has no DPoP proof: send a new \
         proof in the `DPoP` header of each request"
    )]
    KeyProofMissing,
    /// The token is bound to another key than the one that signed the proof.
    #[error(
        "the token is bound to a different key than the one that signed the DPoP proof: sign the \
         proof with the key that the token was minted for"
    )]
    KeyProofMismatch,
    /// The token is bound to one request, but was presented as an ordinary access token.
    #[error(
        "the token is bound to one specific request, but was presented as an ordinary access \
         token: mint a token that is not bound to a request, or send this one to a service that \
         checks it against the request"
    )]
    ForOneRequest,
    /// The token is bound to a different request.
    #[error(
        "the token is bound to another request (the {0} differs): mint a token for this request"
    )]
    OtherRequest(&'static str),
    /// An ordinary access token was presented where a request-bound token is required.
    #[error(
        "this service requires a token that is bound to one specific request: mint a token for \
         this request"
    )]
    NotForOneRequest,
    /// A JWT-SVID was presented as an access token, or an access token as a JWT-SVID.
    #[error(
        "a JWT-SVID was presented as an access token, or an access token as a JWT-SVID: mint the \
         kind of token that the service expects"
    )]
    OtherKind,
    /// The token is single-use, but the verifier does not redeem it at a node.
    #[error(
        "the token is single-use, so it cannot be accepted without being redeemed: send it to a \
         service that redeems tokens at a node"
    )]
    ForOneUse,
    /// `rev` is below the view's garbage-collection horizon: no token that old can be valid.
    #[error(
        "the token is too old to be valid (its revision {revision} is below the \
         garbage-collection horizon {floor}): mint a new token"
    )]
    BelowFloor {
        /// The token's `rev`.
        revision: Revision,
        /// The view's garbage-collection horizon.
        floor: Revision,
    },
    /// The token was minted before its agent, an actor, an owner, a grant set or the whole cluster
    /// was suspended or had its tokens revoked.
    #[error(
        "the token was revoked, with all tokens of {} minted before revision {watermark}{}",
        named(subject),
        cause_and_remedy(subject)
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
    #[error(
        "this token derives from token {0}, which was revoked: repeat the exchange with a new \
         subject token"
    )]
    AncestorRevoked(TokenId),
    /// The signing key of a token that it derives from was revoked.
    #[error(
        "this token derives from a token whose signing key {0} was revoked: repeat the exchange \
         with a new subject token"
    )]
    AncestorIssuerRevoked(SigningKeyNumber),
    /// The signing key of a token that it derives from expired, and that token with it.
    #[error(
        "this token derives from a token whose signing key {0} has expired: repeat the exchange \
         with a new subject token"
    )]
    AncestorIssuerExpired(SigningKeyNumber),
    /// An ancestor token's signing key was not yet registered at this token's `rev`.
    #[error(
        "this token claims to derive from a token of signing key {issuer}, which was not yet \
         registered at revision {revision}: discard the token, which is forged"
    )]
    AncestorIssuerNotOpen {
        /// The number inside the ancestor's id.
        issuer: SigningKeyNumber,
        /// The token's `rev`.
        revision: Revision,
    },
    /// No signing key with this `kid`, even after a new read lease.
    #[error(
        "the token is signed with an unknown key, {0}: mint a new token, and check that this \
         service is connected to the cluster that minted it"
    )]
    IssuerUnknown(KeyId),
    /// `rev` is higher than anything committed, even after a new read lease.
    #[error(
        "the token claims revision {0}, which this cluster has not reached, so its signing key \
         was stolen: revoke that key with `chancery epoch revoke`"
    )]
    RevisionUnknown(Revision),
}

impl Reason {
    /// The stable name of the reason, for programs.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.reason_code().as_str()
    }

    /// The same as [`code`](Self::code), with its type.
    #[must_use]
    pub const fn reason_code(&self) -> ReasonCode {
        match self {
            Self::Malformed(_) => ReasonCode::MALFORMED,
            Self::WrongIssuer { .. } => ReasonCode::WRONG_ISSUER,
            Self::WrongAudience { .. } => ReasonCode::WRONG_AUDIENCE,
            Self::IssuerExpired(_) => ReasonCode::ISSUER_EXPIRED,
            Self::IssuerRevoked(_) => ReasonCode::ISSUER_REVOKED,
            Self::WrongTokenId { .. } => ReasonCode::WRONG_TOKEN_ID,
            Self::BadSignature => ReasonCode::BAD_SIGNATURE,
            Self::BeforeIssuer { .. } => ReasonCode::BEFORE_ISSUER,
            Self::AfterRetirement { .. } => ReasonCode::AFTER_RETIREMENT,
            Self::Lifetime { .. } => ReasonCode::LIFETIME_EXCEEDS_CAP,
            Self::NotYetValid { .. } => ReasonCode::NOT_YET_VALID,
            Self::Expired { .. } => ReasonCode::EXPIRED,
            Self::ProofMissing => ReasonCode::PROOF_MISSING,
            Self::ProofMismatch => ReasonCode::PROOF_MISMATCH,
            Self::KeyProofMissing => ReasonCode::KEY_PROOF_MISSING,
            Self::KeyProofMismatch => ReasonCode::KEY_PROOF_MISMATCH,
            Self::ForOneRequest => ReasonCode::FOR_ONE_REQUEST,
            Self::OtherRequest(_) => ReasonCode::OTHER_REQUEST,
            Self::NotForOneRequest => ReasonCode::NOT_FOR_ONE_REQUEST,
            Self::OtherKind => ReasonCode::OTHER_KIND,
            Self::ForOneUse => ReasonCode::FOR_ONE_USE,
            Self::BelowFloor { .. } => ReasonCode::BELOW_FLOOR,
            Self::Watermark { subject, .. } => match subject {
                Subject::Agent(_) => ReasonCode::AGENT_REVOKED,
                Subject::Owner(_) => ReasonCode::OWNER_REVOKED,
                Subject::GrantSet(_) => ReasonCode::GRANT_SET_REVOKED,
                Subject::Everything => ReasonCode::EVERYTHING_REVOKED,
            },
            Self::TokenRevoked => ReasonCode::TOKEN_REVOKED,
            Self::AncestorRevoked(_) => ReasonCode::ANCESTOR_REVOKED,
            Self::AncestorIssuerRevoked(_) => ReasonCode::ANCESTOR_ISSUER_REVOKED,
            Self::AncestorIssuerExpired(_) => ReasonCode::ANCESTOR_ISSUER_EXPIRED,
            Self::AncestorIssuerNotOpen { .. } => ReasonCode::ANCESTOR_ISSUER_NOT_OPEN,
            Self::IssuerUnknown(_) => ReasonCode::ISSUER_UNKNOWN,
            Self::RevisionUnknown(_) => ReasonCode::REVISION_UNKNOWN,
        }
    }
}

/// The cause and remedy that end a [`Reason::Watermark`] message, by the kind of subject.
fn cause_and_remedy(subject: &Subject) -> &'static str {
    match TypedSubject::decode(subject) {
        TypedSubject::Instance(_) => {
            ", because the instance ended (for example, its program under `chancery agent run` \
             exited), or was suspended or revoked: mint a new token from a running instance that \
             is not suspended"
        }
        TypedSubject::Connection(_) => ": mint a new token, unless the connection was removed",
        _ => ": mint a new token, after any suspension has ended",
    }
}

/// Describes the subject for users.
fn named(subject: &Subject) -> String {
    match TypedSubject::decode(subject) {
        TypedSubject::Template(_) => "the agent's template".to_owned(),
        TypedSubject::Instance(number) => format!("instance {number}"),
        other => other.to_string(),
    }
}
