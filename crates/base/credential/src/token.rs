//! Access tokens in the compact form of a JWS (RFC 7515 §7.1), as they arrive.

use std::fmt;

use crate::algorithm::Algorithm;
use crate::audience::Audience;
use crate::base64url;
use crate::claims::Claims;
use crate::decode;
use crate::encode::Kind;
use crate::extra_claims::ExtraClaims;
use crate::malformed::{Malformed, Part};
use crate::public_key::{BadSignature, KeyId};
use crate::scope::Scopes;
use crate::token_key::TokenKey;
use crate::verified::Verified;

/// Longest token, in bytes.
pub const MAX_TOKEN_BYTES: usize = 8192;

/// A token whose form was checked, and nothing else: it may be forged.
pub struct UnverifiedToken<'a> {
    /// The signed text: `header.payload`, as it arrived.
    input: &'a str,
    signature: [u8; 64],
    algorithm: Algorithm,
    key_id: KeyId,
    claims: Claims,
    extra: ExtraClaims,
}

impl<'a> UnverifiedToken<'a> {
    /// Reads a token's form and checks every limit, at a cost bounded by [`MAX_TOKEN_BYTES`],
    /// whatever the text.
    ///
    /// # Errors
    ///
    /// The first defect that is found.
    pub fn parse(text: &'a str) -> Result<Self, Malformed> {
        if text.len() > MAX_TOKEN_BYTES {
            return Err(Malformed::TooLong);
        }
        let (input, signature) = text.rsplit_once('.').ok_or(Malformed::Parts)?;
        let (header, payload) = input.split_once('.').ok_or(Malformed::Parts)?;
        let whole = !header.is_empty() && !payload.is_empty() && !signature.is_empty();
        if !whole || payload.contains('.') {
            return Err(Malformed::Parts);
        }
        let header = decode::header(&decoded(header, Part::Header)?)?;
        let (mut claims, extra) = decode::claims(&decoded(payload, Part::Payload)?)?;
        if header.kind == Kind::Svid {
            let narrowed = claims.narrowed.get_or_insert_default();
            narrowed.svid = true;
            claims.check()?;
        }
        if header.kind != Kind::of(claims.restrictions()) {
            return Err(Malformed::Kind);
        }
        let signature = decoded(signature, Part::Signature)?;
        Ok(Self {
            input,
            signature: signature
                .try_into()
                .map_err(|_| Malformed::SignatureLength)?,
            algorithm: header.algorithm,
            key_id: header.key_id,
            claims,
            extra,
        })
    }

    /// The key that the token claims to be signed with. Use it to look up a key, never trust it.
    #[must_use]
    pub fn key_id(&self) -> KeyId {
        self.key_id
    }

    /// The claims, not verified. Use them only to decide what to look up.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// The claims that `Claims` has no field for, such as the tenant. They are not verified.
    #[must_use]
    pub const fn extra_claims(&self) -> &ExtraClaims {
        &self.extra
    }

    /// The default scopes to request when exchanging this token for one for `audience`. If that is
    /// a different audience and the claim `onward` lists it, returns the scopes listed there.
    /// Otherwise returns this token's own scopes.
    #[doc(hidden)]
    #[must_use]
    pub fn scopes_at(&self, audience: &Audience) -> Scopes {
        let entry = self
            .extra
            .onward_to(audience)
            .filter(|_| self.claims.aud != *audience);
        entry.map_or_else(|| self.claims.scope.clone(), |it| it.scope)
    }

    /// Checks the signature with the key that [`key_id`](Self::key_id) names. The key decides the
    /// algorithm, and the header has to name the same. Ed25519 is checked strictly: canonical, no
    /// point of small order.
    ///
    /// # Errors
    ///
    /// [`BadSignature::OtherKey`] when `key` is another one, or for another algorithm, and
    /// [`BadSignature::Invalid`].
    pub fn verify(self, key: impl Into<TokenKey>) -> Result<Verified<Claims>, BadSignature> {
        let key = key.into();
        if key.key_id() != self.key_id || key.algorithm() != self.algorithm {
            return Err(BadSignature::OtherKey);
        }
        if !key.verify_bytes(self.input.as_bytes(), &self.signature) {
            return Err(BadSignature::Invalid);
        }
        Ok(Verified::witness(self.claims, self.extra))
    }
}

fn decoded(text: &str, part: Part) -> Result<Vec<u8>, Malformed> {
    base64url::decode(text.as_bytes()).ok_or(Malformed::Base64(part))
}

impl fmt::Debug for UnverifiedToken<'_> {
    /// Prints only the key id and the token id, because the token itself is a secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UnverifiedToken")
            .field("key_id", &self.key_id)
            .field("jti", &self.claims.jti)
            .finish_non_exhaustive()
    }
}
