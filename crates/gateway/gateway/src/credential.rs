//! Encodes a connection's secret for an upstream server.

use base64::{Engine, engine::general_purpose::STANDARD};
use chancery_client::v1::upstream::Credential as Placement;
use http::{HeaderName, HeaderValue, header::AUTHORIZATION};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use zeroize::Zeroizing;

/// Everything but the unreserved characters of RFC 3986 §2.3.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');

/// A secret in the form in which one upstream server expects it.
pub(crate) enum Credential {
    Header(HeaderName, HeaderValue),
    /// `name=value`, percent-encoded.
    Query(Zeroizing<String>),
}

impl Credential {
    /// Returns `None` if a header cannot carry the secret.
    pub(crate) fn new(placement: &Placement, secret: &[u8]) -> Option<Self> {
        let (name, prefix, value) = match placement {
            Placement::Header(header) => {
                let value = Zeroizing::new(secret.to_vec());
                (header.name.parse().ok()?, header.prefix.as_str(), value)
            }
            Placement::BasicUser(user) => (AUTHORIZATION, "Basic ", basic(user, secret)),
            Placement::QueryParameter(name) => {
                let name = percent_encode(name.as_bytes(), RESERVED);
                let value = percent_encode(secret, RESERVED);
                return Some(Self::Query(Zeroizing::new(format!("{name}={value}"))));
            }
        };
        let value = Zeroizing::new([prefix.as_bytes(), &value].concat());
        let mut value = HeaderValue::from_bytes(&value).ok()?;
        value.set_sensitive(true);
        Some(Self::Header(name, value))
    }
}

/// The byte strings to scrub from responses, because they reveal a secret with this placement.
pub(crate) fn scrub_patterns(placement: &Placement, secret: &[u8]) -> Vec<Zeroizing<Vec<u8>>> {
    /// A user name or password shorter than this is a filler such as `api` or `X`, and is not
    /// scrubbed.
    const MIN_HALF_BYTES: usize = 16;
    let mut texts = vec![Zeroizing::new(secret.to_vec())];
    if let Placement::BasicUser(user) = placement {
        texts.push(basic(user, secret));
        if user.is_empty() {
            let halves = secret.splitn(2, |byte| *byte == b':');
            let halves = halves.filter(|half| half.len() >= MIN_HALF_BYTES);
            texts.extend(halves.map(|half| Zeroizing::new(half.to_vec())));
        }
    }
    texts
}

/// Encodes Basic credentials (RFC 7617 §2). Without a user name, the secret is the whole
/// `user:password`.
fn basic(user: &str, secret: &[u8]) -> Zeroizing<Vec<u8>> {
    let colon: &[u8] = if user.is_empty() { b"" } else { b":" };
    let pair = Zeroizing::new([user.as_bytes(), colon, secret].concat());
    Zeroizing::new(STANDARD.encode(&*pair).into_bytes())
}

#[cfg(test)]
mod tests {
    use chancery_client::v1::HeaderCredential;

    use super::*;

    #[test]
    fn a_secret_with_a_line_break_cannot_inject_a_header() {
        let header = Placement::Header(HeaderCredential {
            name: "x-api-key".to_owned(),
            prefix: String::new(),
        });
        assert!(Credential::new(&header, b"a\r\nhost: other").is_none());
    }
}
