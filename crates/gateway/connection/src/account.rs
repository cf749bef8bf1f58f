//! The stored, encrypted tokens of a connection's OAuth account. Each version of the tokens has a
//! generation number. The CLI writes generation 0 at sign-in, and a gateway writes the next
//! generation whenever it refreshes the tokens.

use std::{fmt, time::SystemTime};

use chancery_client::v1;
use chancery_oauth::{OAuthClient, Reply};
use http::Uri;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

use crate::{PublicSealingKey, SealError, SealingKey, provider::Kind};

/// The state machine's `ACCOUNT_TOKENS_PREFIX`.
const PREFIX: &[u8] = b"account1";
const HEADER_BYTES: usize = PREFIX.len() + 32;

/// The secret of a `PutConnection` that lets gateways reseal an account to `key`. It has no tokens,
/// so it can wait for approval while they are refreshed.
#[must_use]
pub fn key_change(key: &PublicSealingKey) -> v1::SealedSecret {
    v1::SealedSecret {
        key_id: key.id(),
        ciphertext: PREFIX.to_vec(),
    }
}

/// Whether a connection signs in with OAuth.
#[must_use]
pub fn has_account(spec: &v1::ConnectionSpec) -> bool {
    Kind::of(spec) == Some(Kind::Account)
}

/// The port of a redirect URI at which the CLI can listen.
#[must_use]
pub fn loopback_port(redirect_uri: &str) -> Option<u16> {
    let uri: Uri = redirect_uri.parse().ok()?;
    let is_loopback = uri.scheme_str() == Some("http")
        && matches!(uri.host(), Some("localhost" | "127.0.0.1"))
        && !redirect_uri.contains('#');
    uri.port_u16().filter(|port| is_loopback && *port != 0)
}

/// The wall clock, in milliseconds since the Unix epoch.
#[must_use]
pub fn now_ms() -> u64 {
    let elapsed = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    elapsed.as_millis().try_into().unwrap_or(u64::MAX)
}

/// A step that applies only while the account is at the same position.
#[must_use]
pub fn update_request(account: &v1::Account, step: v1::AccountStep) -> v1::UpdateAccountRequest {
    let mut request = v1::UpdateAccountRequest::default();
    request.connection.clone_from(&account.connection);
    request.sign_in = account.sign_in;
    request.generation = account.generation;
    request.attempt = account.attempt;
    request.set_step(step);
    request
}

/// One generation of an account's tokens. It is sealed as JSON, so fields must keep their names,
/// and a new one needs a default.
#[derive(Clone, Default, Serialize, Deserialize, Zeroize, ZeroizeOnDrop)]
pub struct Tokens {
    /// The client to which they were issued.
    pub client: OAuthClient,
    /// The access token.
    pub access: String,
    /// The refresh token, or empty.
    pub refresh: String,
    /// When they were requested, in Unix milliseconds.
    pub issued_ms: u64,
    /// The access token's lifetime, if the provider states it.
    pub lifetime_ms: Option<u64>,
    /// The refresh token's lifetime, if the provider states it.
    pub refresh_lifetime_ms: Option<u64>,
    /// Chosen when a sign-in is first sealed, and inherited by each generation. Anybody can seal to a
    /// public key, but nodes pin this secret's hash, so a successor needs the private key.
    pub sign_in_secret: Vec<u8>,
    /// How many refreshes in a row were caused by a 401.
    pub rejections: u32,
    /// The last bytes of earlier tokens, each with the time until which gateways scrub it.
    pub earlier: Vec<(String, u64)>,
}

impl Tokens {
    /// Reads a token response (RFC 6749 §5.1). `None` unless it has a bearer token that a header
    /// can carry.
    #[must_use]
    pub fn parse(body: &[u8], client: &OAuthClient, issued_ms: u64) -> Option<Self> {
        let reply = Reply::read(body);
        let text = |name: &str| reply.text(name).unwrap_or_default();
        // Treat a lifetime of 0 as absent. Some servers send it for a token that does not expire.
        let duration = |name: &str| {
            let seconds = reply.seconds(name)?;
            (seconds >= 1.0).then_some((seconds * 1e3) as u64)
        };
        let access = text("access_token");
        // Bearer tokens have many names, such as Slack's `user`. These types need a proof instead.
        let is_bound = matches!(
            &*text("token_type").to_ascii_lowercase(),
            "dpop" | "mac" | "pop"
        );
        if is_bound || access.is_empty() || !access.bytes().all(|it| it.is_ascii_graphic()) {
            return None;
        }
        Some(Self {
            client: client.clone(),
            access: access.to_owned(),
            refresh: text("refresh_token").to_owned(),
            issued_ms,
            lifetime_ms: duration("expires_in"),
            refresh_lifetime_ms: duration("refresh_expires_in")
                .or_else(|| duration("refresh_token_expires_in")),
            sign_in_secret: Vec::new(),
            rejections: 0,
            earlier: Vec::new(),
        })
    }

    /// What precedes the ciphertext. Nodes let no gateway change it.
    fn header(&self) -> Vec<u8> {
        [PREFIX, &Sha256::digest(&self.sign_in_secret)[..]].concat()
    }

    /// When the access token expires, or `u64::MAX` if that is unknown.
    #[must_use]
    pub fn expires_ms(&self) -> u64 {
        self.issued_ms
            .saturating_add(self.lifetime_ms.unwrap_or(u64::MAX))
    }
}

impl fmt::Debug for Tokens {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tokens(..)")
    }
}

/// What sealed tokens are bound to. They open neither as another generation or sign-in, nor as a
/// connection's secret.
#[derive(Clone, Copy, Debug)]
pub struct Binding<'a> {
    /// The cluster's trust domain.
    pub trust_domain: &'a str,
    /// The connection, with its endpoints.
    pub spec: &'a v1::ConnectionSpec,
    /// See [`v1::Account::sign_in`].
    pub sign_in: u64,
    /// See [`v1::Account::generation`].
    pub generation: u64,
}

impl<'a> Binding<'a> {
    /// The binding of an account's current tokens.
    #[must_use]
    pub fn of(trust_domain: &'a str, spec: &'a v1::ConnectionSpec, account: &v1::Account) -> Self {
        Self {
            trust_domain,
            spec,
            sign_in: account.sign_in,
            generation: account.generation,
        }
    }

    /// Takes the place of the trust domain, which cannot contain a space, in the associated data.
    fn context(&self) -> String {
        format!(
            "{} account {} {}",
            self.trust_domain, self.sign_in, self.generation
        )
    }

    /// Seals tokens. If they are too long, the oldest of [`Tokens::earlier`] are left out.
    ///
    /// # Errors
    /// [`SealError::Length`] or [`SealError::Library`].
    pub fn seal(
        &self,
        key: &PublicSealingKey,
        mut tokens: Tokens,
    ) -> Result<v1::SealedSecret, SealError> {
        if tokens.sign_in_secret.is_empty() {
            tokens.sign_in_secret = vec![0; 32];
            aws_lc_rs::rand::fill(&mut tokens.sign_in_secret)
                .map_err(|it| SealError::Library(it.to_string()))?;
        }
        loop {
            let json = serde_json::to_vec(&tokens);
            let json = Zeroizing::new(json.map_err(|error| SealError::Library(error.to_string()))?);
            match key.seal(&self.context(), self.spec, &json) {
                Err(SealError::Length) if !tokens.earlier.is_empty() => {
                    tokens.earlier.remove(0).zeroize()
                }
                sealed => {
                    let mut sealed = sealed?;
                    sealed.ciphertext = [tokens.header(), sealed.ciphertext].concat();
                    return Ok(sealed);
                }
            }
        }
    }

    /// Opens tokens, and returns them with the key to which they were sealed.
    ///
    /// # Errors
    /// Why none of the keys opens them.
    pub fn open(
        &self,
        keys: &[SealingKey],
        sealed: &v1::SealedSecret,
    ) -> Result<(Tokens, PublicSealingKey), String> {
        let key = keys.iter().find(|it| it.public().id() == sealed.key_id);
        let key = key.ok_or_else(|| format!("sealing key {} is missing", sealed.key_id))?;
        let unknown = "the tokens have an unknown format";
        let (header, ciphertext) = sealed
            .ciphertext
            .split_at_checked(HEADER_BYTES)
            .ok_or(unknown)?;
        let inner = v1::SealedSecret {
            key_id: sealed.key_id.clone(),
            ciphertext: ciphertext.to_vec(),
        };
        let json = key
            .open(&self.context(), self.spec, &inner)
            .map_err(|it| it.to_string())?;
        let tokens: Tokens = serde_json::from_slice(&json).map_err(|_| unknown)?;
        if tokens.header() != header {
            return Err("the tokens do not belong to the approved sign-in".to_owned());
        }
        Ok((tokens, key.public().clone()))
    }
}

/// Ends an account's stored `detail` to say that no token refresh will be tried until the access
/// token stops working. The suffix is stored, so it must not change.
pub const REFRESH_POSTPONED: &str = "; the next attempt waits while the access token works";

/// Whether an account's stored `detail` says that the provider has rejected its refresh token.
#[must_use]
pub fn is_invalid_grant(detail: &str) -> bool {
    detail.ends_with("invalid_grant")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_http_redirect_to_this_machine_has_a_loopback_port() {
        for (uri, expected) in [
            ("http://localhost:8400/callback", Some(8400)),
            ("http://127.0.0.1:8400", Some(8400)),
            ("https://localhost:8400/", None),
            ("http://localhost:8400@example.com:8400/", None),
            ("http://localhost:0/", None),
            ("http://localhost:8400/#a", None),
        ] {
            assert_eq!(loopback_port(uri), expected, "{uri}");
        }
    }

    #[test]
    fn tokens_open_only_as_their_own_sign_in_and_generation() {
        let (keys, spec) = (
            [SealingKey::generate().unwrap()],
            v1::ConnectionSpec::default(),
        );
        let at = |sign_in, generation| Binding {
            trust_domain: "a.org",
            spec: &spec,
            sign_in,
            generation,
        };
        let body = br#"{"access_token":"a","expires_in":"60","refresh_expires_in":0}"#;
        let mut tokens = Tokens::parse(body, &OAuthClient::default(), 5).unwrap();
        tokens.earlier = (0..3).map(|it| ("x".repeat(8_000), it)).collect();
        let sealed = at(1, 2).seal(keys[0].public(), tokens).unwrap();
        let (opened, _) = at(1, 2).open(&keys, &sealed).unwrap();
        assert_eq!(
            (opened.expires_ms(), opened.refresh_lifetime_ms),
            (60_005, None)
        );
        assert_eq!(opened.earlier[0].1, 2);
        assert!(at(1, 3).open(&keys, &sealed).is_err());
        assert!(at(2, 2).open(&keys, &sealed).is_err());
        let mut bare = sealed.clone();
        bare.ciphertext.drain(..HEADER_BYTES);
        assert!(keys[0].open("a.org", &spec, &bare).is_err());

        // Copying the header does not make another account's tokens a successor.
        for (tokens, opens) in [(opened, true), (Tokens::default(), false)] {
            let mut next = at(1, 3).seal(keys[0].public(), tokens).unwrap();
            next.ciphertext[..HEADER_BYTES].copy_from_slice(&sealed.ciphertext[..HEADER_BYTES]);
            assert_eq!(at(1, 3).open(&keys, &next).is_ok(), opens);
        }
    }
}
