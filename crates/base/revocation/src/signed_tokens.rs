//! The cache of tokens whose signatures were recently verified.

use std::{
    fmt,
    hash::{BuildHasher, Hash, Hasher},
    sync::Arc,
};

use chancery_credential::{Claims, Malformed, UnverifiedToken};
use foldhash::quality::RandomState;
use quick_cache::{
    Equivalent, OptionsBuilder, Weighter,
    sync::{Cache, DefaultLifecycle},
};
use zeroize::Zeroizing;

use crate::checks::{ExpectationsRef, Possession};
use crate::clock::Clock;
use crate::reason::Reason;
use crate::signed::{Signed, SignedToken, apart, validate_first};
use crate::verdict::Verdict;
use crate::view::View;

/// About how many bytes a token takes beside its texts.
const BYTES_PER_TOKEN: u64 = 512;
/// The share of the cache that is reserved for tokens that were used again. The rest holds new
/// tokens, which must stay until their first call is reported, or they are verified twice.
const REUSED_SHARE: f64 = 0.5;
/// The length of a token's last part: 64 bytes in base64url, by EdDSA as by ES256.
const SIGNATURE_CHARS: usize = 86;

/// Tokens whose signatures verified, found by their whole text, signature included, so a changed
/// token is never found. Whether a token is valid is validated each time.
///
/// Only tokens that verified are stored, so a caller without a signing key cannot fill the cache.
/// When it is full, the least useful tokens are dropped.
pub struct SignedTokens {
    tokens: Cache<Text, Arc<SignedToken>, ByWeight, RandomState>,
    hashing: RandomState,
}

/// A token that was parsed or found in the cache, but not yet validated.
#[derive(Debug)]
pub enum Presented<'t> {
    /// A cached token, whose signature was already verified.
    Signed(Arc<SignedToken>),
    /// The token's text and parsed content, which may be forged.
    Unverified(&'t str, Box<UnverifiedToken<'t>>),
}

impl Presented<'_> {
    /// Its claims, which may be forged.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        match self {
            Self::Signed(signed) => signed.claims(),
            Self::Unverified(_, token) => token.claims(),
        }
    }
}

/// The text of a token, wiped when it is dropped.
#[derive(Clone, PartialEq, Eq)]
struct Text {
    signature: SignatureHash,
    whole: Zeroizing<Box<str>>,
}

/// A borrowed lookup key for the token cache.
struct LookupKey<'t> {
    signature: SignatureHash,
    whole: &'t str,
}

/// A hash of a token's whole signature, keyed at random in this process. Tokens that verified
/// differ in their signatures, so the rest need not be hashed.
#[derive(Copy, Clone, PartialEq, Eq, Hash)]
struct SignatureHash(u64);

impl Hash for Text {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.signature.hash(state);
    }
}

impl Hash for LookupKey<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.signature.hash(state);
    }
}

/// Compares the signature hashes first, because the text comparison is not constant-time and the
/// table also probes near matches. Only a caller that already has a token's signature reaches the
/// text comparison.
impl Equivalent<Text> for LookupKey<'_> {
    fn equivalent(&self, stored: &Text) -> bool {
        self.signature == stored.signature && *self.whole == **stored.whole
    }
}

#[derive(Clone)]
struct ByWeight;

impl Weighter<Text, Arc<SignedToken>> for ByWeight {
    /// About how many bytes the token takes.
    fn weight(&self, text: &Text, token: &Arc<SignedToken>) -> u64 {
        let claims = token.claims();
        let names = claims.own.len() + claims.set.len() + claims.act.len() + claims.anc.len();
        let scopes: usize = claims.scope.iter().map(|scope| scope.as_str().len()).sum();
        // Count the token's text eight times if it has extra claims. They are kept as parsed JSON,
        // which takes several times as much memory as its text.
        let copies = if claims.extra_claims().as_map().is_some() {
            8
        } else {
            1
        };
        let texts = names.saturating_mul(128) + scopes + copies * text.whole.len();
        BYTES_PER_TOKEN.saturating_add(u64::try_from(texts).unwrap_or(u64::MAX))
    }
}

impl fmt::Debug for SignedTokens {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut said = formatter.debug_struct("SignedTokens");
        said.field("len", &self.len()).finish_non_exhaustive()
    }
}

impl SignedTokens {
    /// An empty cache of about `bytes` at most.
    ///
    /// # Panics
    /// Never.
    #[must_use]
    pub fn with_capacity(bytes: usize) -> Self {
        let bytes = u64::try_from(bytes).unwrap_or(u64::MAX);
        let items = usize::try_from(bytes / (2 * BYTES_PER_TOKEN)).unwrap_or(usize::MAX);
        #[expect(clippy::expect_used, reason = "both capacities are set")]
        let options = OptionsBuilder::new()
            .estimated_items_capacity(items)
            .weight_capacity(bytes)
            .hot_allocation(REUSED_SHARE)
            .build()
            .expect("the options are complete");
        let tokens = Cache::with_options(
            options,
            ByWeight,
            RandomState::default(),
            DefaultLifecycle::default(),
        );
        Self {
            tokens,
            hashing: RandomState::default(),
        }
    }

    fn signature_of(&self, token: &str) -> SignatureHash {
        let text = token.as_bytes();
        let signature = text.last_chunk::<SIGNATURE_CHARS>();
        let signature = signature.map_or(text, |signature| signature);
        SignatureHash(self.hashing.hash_one(signature))
    }

    /// Validates a token like [`validate`](crate::validate()), or like [`check`](crate::check()) if
    /// `proof` is `None`. Skips the signature check for a cached token.
    pub fn validate<'e>(
        &self,
        token: &str,
        expected: impl Into<ExpectationsRef<'e>>,
        proof: Option<Possession<'_>>,
        view: &View,
        clock: &impl Clock,
    ) -> Verdict<Arc<SignedToken>> {
        verdict(self.find(token, expected.into(), proof, view, clock))
    }

    /// Like [`crate::validate_signing()`], but cached: also returns a correctly signed
    /// token when the verdict is not `Valid`.
    pub fn validate_signing<'e>(
        &self,
        token: &str,
        expected: impl Into<ExpectationsRef<'e>>,
        proof: Possession<'_>,
        view: &View,
        clock: &impl Clock,
    ) -> (Verdict<()>, Option<Arc<SignedToken>>) {
        apart(self.find(token, expected.into(), Some(proof), view, clock))
    }

    /// The token, if its signature verifies. It may still be expired, revoked or stolen. A token
    /// with an unexpected issuer URL or audience is returned only if it is already cached.
    pub fn signed<'e>(
        &self,
        token: &str,
        expected: impl Into<ExpectationsRef<'e>>,
        view: &View,
        clock: &impl Clock,
    ) -> Option<Arc<SignedToken>> {
        match self.read(token).ok()? {
            Presented::Signed(signed) => Some(signed),
            new => apart(self.settle(new, expected.into(), None, view, clock)).1,
        }
    }

    fn find(
        &self,
        token: &str,
        expected: ExpectationsRef<'_>,
        proof: Option<Possession<'_>>,
        view: &View,
        clock: &impl Clock,
    ) -> Signed<Arc<SignedToken>> {
        let presented = self.read(token).map_err(Reason::from)?;
        self.settle(presented, expected, proof, view, clock)
    }

    fn settle(
        &self,
        presented: Presented<'_>,
        expected: ExpectationsRef<'_>,
        proof: Option<Possession<'_>>,
        view: &View,
        clock: &impl Clock,
    ) -> Signed<Arc<SignedToken>> {
        let (text, token) = match presented {
            Presented::Signed(signed) => {
                let validated = signed.validate_again(expected, proof, view, clock);
                return Ok((signed, validated));
            }
            Presented::Unverified(text, token) => (text, token),
        };
        let (signed, validated) = validate_first(*token, expected, proof, view, clock)?;
        let signed = Arc::new(signed);
        let text = Text {
            signature: self.signature_of(text),
            whole: Zeroizing::new(text.into()),
        };
        self.tokens.insert(text, signed.clone());
        Ok((signed, validated))
    }

    /// Finds a token in the cache, or else parses it, so that the caller can inspect its claims
    /// before validating it.
    ///
    /// # Errors
    ///
    /// The text is not a well-formed token.
    pub fn read<'t>(&self, token: &'t str) -> Result<Presented<'t>, Malformed> {
        let sought = LookupKey {
            signature: self.signature_of(token),
            whole: token,
        };
        if let Some(signed) = self.tokens.get(&sought) {
            return Ok(Presented::Signed(signed));
        }
        let unverified = UnverifiedToken::parse(token)?;
        Ok(Presented::Unverified(token, Box::new(unverified)))
    }

    /// Like [`validate`](Self::validate()), for an already parsed token and without a proof of
    /// possession.
    pub fn check<'e>(
        &self,
        presented: Presented<'_>,
        expected: impl Into<ExpectationsRef<'e>>,
        view: &View,
        clock: &impl Clock,
    ) -> Verdict<Arc<SignedToken>> {
        verdict(self.settle(presented, expected.into(), None, view, clock))
    }

    /// The number of cached tokens.
    #[must_use]
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    /// Whether the cache is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }
}

/// Converts a result to a verdict, which carries the token only if it is valid.
fn verdict(signed: Signed<Arc<SignedToken>>) -> Verdict<Arc<SignedToken>> {
    signed
        .and_then(|(signed, validated)| Ok((signed, validated?)))
        .into()
}
