//! Short-lived credentials, as providers and OAuth accounts yield them.

use std::time::Duration;

use chancery_connection::Refusal;
use http::HeaderMap;
use tokio::time::Instant;
use zeroize::Zeroizing;

use crate::{refusals::UNSIGNABLE, scrub::Scrubber};

const MAX_TOKEN_BYTES: usize = 16 << 10;
/// A credential that lasts longer is treated as if it expired after this time.
const MAX_LIFETIME: Duration = Duration::from_secs(86_400);

/// A credential as the provider returned it.
#[derive(Clone)]
pub(crate) struct FetchedCredential {
    /// The bearer token, or AWS's session token.
    pub(crate) token: Zeroizing<String>,
    pub(crate) aws_keys: Option<aws_credential_types::Credentials>,
    pub(crate) lifetime: Duration,
}

impl FetchedCredential {
    /// `None` if the token has expired, or no header can carry it.
    pub(crate) fn new(token: String, lifetime: Duration) -> Option<Self> {
        let token = Zeroizing::new(token);
        let is_valid = (1..=MAX_TOKEN_BYTES).contains(&token.len())
            && token.bytes().all(|it| it.is_ascii_graphic())
            && !lifetime.is_zero();
        is_valid.then(|| Self {
            token,
            aws_keys: None,
            lifetime: lifetime.min(MAX_LIFETIME),
        })
    }

    /// Like [`Self::new`], with an expiry time in RFC 3339 format.
    pub(crate) fn until(token: String, expiry: &str) -> Option<Self> {
        let left = jiff::Timestamp::now().duration_until(expiry.parse().ok()?);
        Self::new(token, left.try_into().ok()?)
    }
}

/// A credential that is ready for requests.
pub(crate) struct Issued {
    pub(crate) answer: FetchedCredential,
    pub(crate) scrubber: Scrubber,
    /// When the fetch began. The credential's lifetime is measured from this time.
    pub(crate) requested_at: Instant,
}

impl Issued {
    /// The credential of one signed request. With the signature, an agent could send the request
    /// again without the gateway, so it is scrubbed from the response.
    pub(crate) fn with_signature(&self, signature: &str) -> Result<Self, Refusal> {
        let scrubber = self.scrubber.with(signature.as_bytes());
        Ok(Self {
            answer: self.answer.clone(),
            scrubber: scrubber.map_err(|why| UNSIGNABLE.because(why.to_string()))?,
            requested_at: self.requested_at,
        })
    }
}

/// How long to wait: `Retry-After` (RFC 9110 §10.2.3), or else until GitHub's exhausted rate limit
/// resets.
pub(crate) fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    let text = |name: &str| headers.get(name)?.to_str().ok();
    let time = match text("retry-after") {
        Some(value) => match value.parse() {
            Ok(seconds) => return Some(Duration::from_secs(seconds)),
            Err(_) => jiff::fmt::rfc2822::DateTimeParser::new()
                .parse_timestamp(value)
                .ok()?,
        },
        None if text("x-ratelimit-remaining") == Some("0") => {
            jiff::Timestamp::from_second(text("x-ratelimit-reset")?.parse().ok()?).ok()?
        }
        None => return None,
    };
    jiff::Timestamp::now().duration_until(time).try_into().ok()
}
