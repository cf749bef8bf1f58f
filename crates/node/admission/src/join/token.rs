//! The join token: what the operator has decided about a new node, and a secret.

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
pub use chancery_credential::JOIN_TOKEN_PREFIX;
use chancery_credential::{KeyThumbprint, PrincipalName};
use chancery_files::spki_from_pem;
use thiserror::Error;
use zeroize::Zeroizing;

use crate::{AdmissionError, Root, host_of};

const VERSION: &str = "v1";
/// The length of a join token's checksum, which detects copying mistakes but not forgery.
const CHECKSUM_BYTES: usize = 4;

/// Why a text is not a join token. No message quotes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum JoinTokenError {
    /// The text lacks the `chancery-join-` prefix.
    #[error(
        "the value is not a join token: copy the line that starts with `chancery-join-` from the \
         output of `chancery node invite` or `chancery init`"
    )]
    NotAToken,
    /// The token has an unknown version.
    #[error("the join token was created by a newer release: upgrade Chancery on this machine")]
    Version,
    /// The token is truncated or altered.
    #[error("the join token is incomplete or was altered: copy the whole token again, as one line")]
    Damaged,
}

/// Lets one node with this name, at these addresses, join the cluster of one root CA.
#[derive(Clone)]
pub struct JoinToken {
    /// The node's name.
    pub name: PrincipalName,
    /// The node's address for clients, `host:port`.
    pub api_address: String,
    /// The node's address for peers, `host:port`.
    pub peer_address: String,
    /// When the join token expires, in seconds since the Unix epoch.
    pub expires_at: u64,
    pub(super) root_key: KeyThumbprint,
    pub(super) secret: Zeroizing<[u8; 32]>,
}

impl JoinToken {
    /// Creates a token with a new secret.
    ///
    /// # Errors
    /// [`AdmissionError::Address`] and [`AdmissionError::Crypto`].
    pub fn new(
        root: &Root,
        name: PrincipalName,
        api_address: String,
        peer_address: String,
        expires_at: SystemTime,
    ) -> Result<Self, AdmissionError> {
        host_of(&api_address)?;
        host_of(&peer_address)?;
        let mut secret = Zeroizing::new([0; 32]);
        getrandom::fill(&mut *secret).map_err(|error| AdmissionError::Crypto(error.to_string()))?;
        let root_key = spki_from_pem(root.certificate_pem()).map_err(AdmissionError::Crypto)?;
        Ok(Self {
            name,
            api_address,
            peer_address,
            expires_at: unix_seconds(expires_at),
            root_key: KeyThumbprint::of_spki(&root_key),
            secret,
        })
    }

    /// Reads the text that [`Self::text`] returns.
    ///
    /// # Errors
    /// [`JoinTokenError`].
    pub fn parse(text: &str) -> Result<Self, JoinTokenError> {
        let text = (text.strip_prefix(JOIN_TOKEN_PREFIX)).ok_or(JoinTokenError::NotAToken)?;
        let (version, text) = text.split_once('.').ok_or(JoinTokenError::Damaged)?;
        if version != VERSION {
            return Err(JoinTokenError::Version);
        }
        let bytes = URL_SAFE_NO_PAD.decode(text).map(Zeroizing::new);
        let token = bytes.ok().and_then(|bytes| Self::from_bytes(&bytes));
        token.ok_or(JoinTokenError::Damaged)
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (body, sum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
        if !digest(&SHA256, body).as_ref().starts_with(sum) {
            return None;
        }
        let (secret, body) = body.split_first_chunk()?;
        let (root_key, body) = body.split_first_chunk()?;
        let (expires_at, body) = body.split_first_chunk()?;
        let words: Vec<&str> = std::str::from_utf8(body).ok()?.split(' ').collect();
        let [name, api_address, peer_address] = words[..] else {
            return None;
        };
        host_of(api_address).and(host_of(peer_address)).ok()?;
        Some(Self {
            name: name.parse().ok()?,
            api_address: api_address.to_owned(),
            peer_address: peer_address.to_owned(),
            expires_at: u64::from_be_bytes(*expires_at),
            root_key: KeyThumbprint::from_bytes(*root_key),
            secret: Zeroizing::new(*secret),
        })
    }

    /// Encodes the token, including its secret, as a string without spaces.
    #[must_use]
    pub fn text(&self) -> Zeroizing<String> {
        let mut bytes = Zeroizing::new([&self.secret[..], &self.terms()].concat());
        let sum = digest(&SHA256, &bytes);
        bytes.extend(sum.as_ref().iter().take(CHECKSUM_BYTES));
        let encoded = Zeroizing::new(URL_SAFE_NO_PAD.encode(&*bytes));
        Zeroizing::new(format!("{JOIN_TOKEN_PREFIX}{VERSION}.{}", *encoded))
    }

    /// Serializes every field of the join token except the secret.
    pub(super) fn terms(&self) -> Vec<u8> {
        let node = format!("{} {} {}", self.name, self.api_address, self.peer_address);
        let expires_at = self.expires_at.to_be_bytes();
        [self.root_key.as_bytes(), &expires_at[..], node.as_bytes()].concat()
    }

    /// How long the token is still valid; `None` once it has expired.
    #[must_use]
    pub fn remaining(&self, now: SystemTime) -> Option<Duration> {
        let seconds = self.expires_at.saturating_sub(unix_seconds(now));
        (seconds > 0).then(|| Duration::from_secs(seconds))
    }

    /// Whether this certificate, in PEM, has the key of the root CA that the token pins.
    #[must_use]
    pub fn pins(&self, root_certificate: &str) -> bool {
        spki_from_pem(root_certificate)
            .is_ok_and(|key| KeyThumbprint::of_spki(&key) == self.root_key)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JoinToken")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

fn unix_seconds(time: SystemTime) -> u64 {
    time.duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs()
}
