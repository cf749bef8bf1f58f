//! The single request that a transaction token is bound to.

use std::fmt;

use sha2::{Digest as _, Sha256};

/// Longest method, in bytes.
const MAX_METHOD_BYTES: usize = 64;
/// Longest target, in bytes.
const MAX_TARGET_BYTES: usize = 2048;

/// The one request that a transaction token allows: its method, target and body hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// The method: `POST`, or the name of a tool. 1 to 64 visible ASCII characters.
    pub method: String,
    /// The request's target, compared byte for byte: 1 to 2048 visible ASCII characters.
    pub target: String,
    /// SHA-256 of the body.
    pub body_sha256: [u8; 32],
    /// Whether the token is single-use. Verifying its signature does not show whether it was used:
    /// a node must redeem it (`Redeem`).
    pub single_use: bool,
}

impl Transaction {
    /// A request with this body.
    #[must_use]
    pub fn of(method: &str, target: &str, body: &[u8]) -> Self {
        Self {
            method: method.to_owned(),
            target: target.to_owned(),
            body_sha256: Sha256::digest(body).into(),
            single_use: false,
        }
    }

    /// Makes the token for this request single-use.
    #[must_use]
    pub fn once(self) -> Self {
        Self {
            single_use: true,
            ..self
        }
    }

    /// The name of the first field in which `other` differs, ignoring `single_use`.
    #[must_use]
    pub fn difference(&self, other: &Self) -> Option<&'static str> {
        let Self {
            method,
            target,
            body_sha256,
            single_use: _,
        } = self;
        if *method != other.method {
            Some("method")
        } else if *target != other.target {
            Some("target")
        } else if *body_sha256 != other.body_sha256 {
            Some("body")
        } else {
            None
        }
    }

    /// Whether the method and target have valid lengths and characters.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let is_visible = |text: &str, most: usize| {
            (1..=most).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic())
        };
        is_visible(&self.method, MAX_METHOD_BYTES) && is_visible(&self.target, MAX_TARGET_BYTES)
    }
}

/// Formats as `POST https://ledger.example/v1/transfers`.
impl fmt::Display for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.method, self.target)
    }
}
