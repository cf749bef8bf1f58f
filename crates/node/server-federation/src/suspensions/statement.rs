//! The JWT (RFC 7519) in which two clusters exchange suspended agents. Requests and responses have
//! the same format.

use chancery_credential::SuspensionMessageKind;
use chancery_server_minting::signing_keys::Signer;
use serde::{Deserialize, Serialize};

use crate::identity_providers::{ProviderJwks, signed_claims};

/// The lifetime of a statement, in seconds.
const LIFETIME_S: u64 = 60;
/// How far the clocks of the two clusters may be apart, in seconds.
const LEEWAY_S: u64 = 60;

/// A list of suspended agents that one cluster signs for another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Statement {
    /// The sending cluster's issuer URL.
    pub iss: String,
    /// The receiving cluster's issuer URL.
    pub aud: String,
    /// The sending cluster's trust domain.
    pub trust_domain: String,
    iat: u64,
    exp: u64,
    /// In a request: the SPIFFE IDs that it asks about.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub agents: Vec<String>,
    /// The agents that are suspended in the sending cluster.
    pub stopped: Vec<String>,
    /// In a response: the numbers of the suspended instances of the agents in the request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub instances: Vec<u64>,
}

impl Statement {
    pub fn new(
        (iss, trust_domain): (String, String),
        aud: String,
        now_s: u64,
        agents: Vec<String>,
        stopped: Vec<String>,
    ) -> Self {
        Self {
            iss,
            aud,
            trust_domain,
            iat: now_s,
            exp: now_s.saturating_add(LIFETIME_S),
            agents,
            stopped,
            instances: Vec::new(),
        }
    }

    /// Signs the statement as a JWT; `None` if this node has no ES256 signing key.
    pub fn signed(&self, kind: SuspensionMessageKind, signer: &Signer) -> Option<String> {
        let claims = serde_json::to_string(self).ok()?;
        signer.statement(|key| key.stops(kind, &claims))
    }

    /// Verifies and parses a statement that is addressed to the cluster `aud`.
    pub fn read(
        text: &str,
        kind: SuspensionMessageKind,
        keys: &ProviderJwks,
        aud: &str,
        now_s: u64,
    ) -> Result<Self, String> {
        let signed = signed_claims(text, keys).map_err(|error| error.to_string())?;
        if signed.header.typ.as_deref() != Some(kind.typ()) {
            return Err(format!("the JWT's `typ` is not `{}`", kind.typ()));
        }
        let statement: Self =
            serde_json::from_value(signed.claims).map_err(|error| error.to_string())?;
        if statement.aud != aud {
            return Err(format!(
                "the JWT's audience is `{}`, but this cluster is `{aud}`",
                statement.aud.escape_default()
            ));
        }
        let is_over = statement.exp.saturating_add(LEEWAY_S) <= now_s;
        if is_over || statement.iat > now_s.saturating_add(LEEWAY_S) {
            return Err(format!(
                "the JWT is valid from {} to {}, but the current time is {now_s}: compare the \
                 clocks of both clusters",
                statement.iat, statement.exp
            ));
        }
        Ok(statement)
    }
}

#[cfg(test)]
mod tests {
    use chancery_credential::{Jwk, P256SigningKey, TokenKey};

    use super::*;

    const HERE: &str = "https://here.example";

    fn statement() -> Statement {
        let from = (
            "https://there.example".to_owned(),
            "there.example".to_owned(),
        );
        let stopped = vec!["spiffe://here.example/visitor".to_owned()];
        Statement::new(from, HERE.to_owned(), 1_000, stopped.clone(), stopped)
    }

    fn key(seed: u8) -> P256SigningKey {
        P256SigningKey::from_seed(&[seed; 32]).unwrap()
    }

    fn key_set(key: &P256SigningKey) -> ProviderJwks {
        let jwk = Jwk::from(TokenKey::P256(*key.public())).to_json();
        ProviderJwks::parse(&format!(r#"{{"keys":[{jwk}]}}"#)).unwrap()
    }

    #[test]
    fn a_statement_is_rejected_for_a_wrong_audience_time_or_signing_key() {
        let signer = key(7);
        let keys = key_set(&signer);
        let text = signer.stops(
            SuspensionMessageKind::Answer,
            &serde_json::to_string(&statement()).unwrap(),
        );
        assert_eq!(
            Statement::read(&text, SuspensionMessageKind::Answer, &keys, HERE, 1_030),
            Ok(statement())
        );
        let answer = SuspensionMessageKind::Answer;
        let refused =
            |keys, to, now_s| Statement::read(&text, answer, keys, to, now_s).unwrap_err();
        assert!(refused(&keys, "https://third.example", 1_030).contains("audience is"));
        assert!(refused(&keys, HERE, 1_120).contains("compare the clocks"));
        assert!(refused(&keys, HERE, 900).contains("compare the clocks"));
        assert!(refused(&key_set(&key(8)), HERE, 1_030).contains("is not in the"));
    }

    #[test]
    fn a_jwt_of_another_type_is_rejected_as_a_suspension_query() {
        let signer = key(7);
        let claims = serde_json::to_string(&statement()).unwrap();
        let answer = signer.stops(SuspensionMessageKind::Answer, &claims);
        for text in [answer, signer.introspection(&claims)] {
            let keys = key_set(&signer);
            let why = Statement::read(&text, SuspensionMessageKind::Question, &keys, HERE, 1_030);
            assert!(why.unwrap_err().contains("`typ` is not"));
        }
    }
}
