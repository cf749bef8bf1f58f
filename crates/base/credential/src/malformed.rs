//! Why a string is not a well-formed Chancery token, regardless of its signature.

use std::fmt;

/// A part of the compact form (RFC 7515 §7.1).
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Part {
    /// The JOSE header.
    Header,
    /// The claims.
    Payload,
    /// The signature.
    Signature,
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Header => "header",
            Self::Payload => "payload",
            Self::Signature => "signature",
        })
    }
}

/// What is wrong with a claim or a header member of a token.
#[derive(Copy, Clone, Debug, PartialEq, Eq)]
pub enum Defect {
    /// It is required and missing.
    Missing,
    /// The value has the wrong form. The text describes the expected one.
    Expected(&'static str),
    /// The list is too long. The number is the maximum length.
    TooMany(usize),
}

impl fmt::Display for Defect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => f.write_str("is missing"),
            Self::Expected(what) => write!(f, "is not {what}"),
            Self::TooMany(most) => write!(f, "has more than {most} elements"),
        }
    }
}

/// Why a text is not an access token as Chancery writes it (RFC 9068, RFC 8725).
/// Nothing of the text is repeated in the error.
#[derive(Copy, Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The token is longer than 8192 bytes.
    #[error("the token has more than 8192 bytes")]
    TooLong,
    /// Not three parts with a dot between each two.
    #[error("the token does not have the form header.payload.signature")]
    Parts,
    /// This part is not canonical base64url: it has padding, invalid characters or stray bits.
    #[error("the {0} is not canonical base64url")]
    Base64(Part),
    /// The signature has another length than 64 bytes.
    #[error("the signature does not have 64 bytes")]
    SignatureLength,
    /// Not JSON (RFC 8259), or not UTF-8.
    #[error("the {0} is not JSON")]
    Json(Part),
    /// This part is valid JSON, but not an object.
    #[error("the {0} is not a JSON object")]
    NotAnObject(Part),
    /// This part has trailing data after its JSON object.
    #[error("the {0} has trailing data after its JSON object")]
    TrailingData(Part),
    /// One object names one member twice, at any depth (RFC 8725 §2.4, RFC 7493 §2.3).
    #[error("the {0} has a duplicate member in a JSON object")]
    DuplicateMember(Part),
    /// Objects and arrays nest deeper than 16.
    #[error("the {0} is nested more than 16 levels deep")]
    TooDeep(Part),
    /// One object has more than 64 members.
    #[error("the {0} has an object of more than 64 members")]
    TooManyMembers(Part),
    /// The header has a member beside `alg`, `typ` and `kid`: `crit`, `jwk`, `jku`, …
    #[error("the header has a member other than alg, typ and kid")]
    HeaderMember,
    /// A header member is missing or invalid.
    #[error("the header's {member} {defect}")]
    Header {
        /// `alg`, `typ` or `kid`.
        member: &'static str,
        /// What is wrong with it.
        defect: Defect,
    },
    /// A claim is missing or invalid.
    #[error("the claim {claim} {defect}")]
    Claim {
        /// Its name; `act.sub` for one inside `act`.
        claim: &'static str,
        /// What is wrong with it.
        defect: Defect,
    },
    /// `cnf` binds the token to something other than a certificate or a key, or to both.
    #[error("the claim cnf must have exactly one member, x5t#S256 or jkt")]
    Confirmation,
    /// The token's restrictions, such as its tool call rules or its request binding, are invalid.
    #[error("the claim authorization_details or request exceeds its size limits")]
    Restrictions,
    /// The header says that the token is for one request, and the claims do not, or the reverse.
    #[error("the header's typ does not match the presence or absence of the claim request")]
    Kind,
    /// An actor claim has a member other than `sub` and `act`.
    #[error("the claim act has a member other than sub and act")]
    Actor,
    /// `client_id` is neither the outermost actor nor, without one, the subject.
    #[error("the claim client_id does not name the acting agent")]
    Client,
    /// `exp` is not after `iat`.
    #[error("the token expires before it is issued")]
    Lifetime,
    /// The token has `nbf`. Chancery never issues tokens that become valid later, so it is refused.
    #[error("the token has an nbf claim, which Chancery never issues")]
    NotBefore,
}
