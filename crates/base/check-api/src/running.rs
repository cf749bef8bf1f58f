//! Parses a service's requests about a token that it has already accepted.

use chancery_credential::Audience;
use serde::{Deserialize, de::DeserializeOwned};

use crate::{Problem, unprocessable};

/// The body of a request to `/ended`, which asks whether work that a token authorized must stop.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EndedQuestion {
    /// The service's audience.
    #[serde(deserialize_with = "audience")]
    pub resource: Audience,
    /// The caller's token.
    pub token: String,
    /// The revision that a node returned the last time that the service asked about this token. It
    /// tells the node that the token was still valid at that revision. The workload agent ignores
    /// it.
    pub revision: Option<u64>,
}

/// The body of a request to `/throttle`. A service may serve further calls with a token that it has
/// already checked. It sends this request to count those calls against any throttle (rate limit) on
/// the token's agents.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ThrottleQuestion {
    /// The service's audience.
    #[serde(deserialize_with = "audience")]
    pub resource: Audience,
    /// The caller's token.
    pub token: String,
    /// How many further calls to count against the throttles.
    pub count: u32,
}

impl EndedQuestion {
    /// Reads the body.
    pub fn of(json: &[u8]) -> Result<Self, Problem> {
        from_json(json, "`resource` and `token`")
    }
}

impl ThrottleQuestion {
    /// Reads the body.
    pub fn of(json: &[u8]) -> Result<Self, Problem> {
        from_json(json, "`resource`, `token` and `count`")
    }
}

/// Parses a JSON body. The error lists the expected `members` instead of the parser's own message,
/// which could quote a token that was sent in the wrong field.
fn from_json<T: DeserializeOwned>(json: &[u8], members: &str) -> Result<T, Problem> {
    serde_json::from_slice(json).map_err(|_| {
        unprocessable(format!(
            "the JSON request body must have exactly {members}, and `resource` must be an audience"
        ))
    })
}

fn audience<'de, D: serde::Deserializer<'de>>(text: D) -> Result<Audience, D::Error> {
    (String::deserialize(text)?.parse()).map_err(serde::de::Error::custom)
}
