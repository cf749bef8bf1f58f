//! Binds MCP sessions to agents. The server sees one client, so it cannot tell agents apart itself.
//!
//! An agent gets the server's session id followed by `.` and a MAC. The MAC's key is derived from a
//! sealing key, so every gateway can check it, and a rotation of the secret does not affect it.

use std::sync::Arc;

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use chancery_connection::{Refusal, SealingKey};
use http::{HeaderMap, HeaderName, HeaderValue};

use crate::refusals::{INVALID_MCP, UNKNOWN_SESSION};

const SESSION_ID: HeaderName = HeaderName::from_static("mcp-session-id");
const LABEL: &[u8] = b"chancery mcp session v1";

/// A MAC key for each sealing key, with that key's id.
#[derive(Default)]
pub(crate) struct SessionKeys(Vec<(String, hmac::Key)>);

impl SessionKeys {
    pub(crate) fn derive(keys: &[SealingKey]) -> Self {
        let derive = |key: &SealingKey| {
            let root = hmac::Key::new(hmac::HMAC_SHA256, key.to_secret_text().as_bytes());
            let derived = hmac::Key::new(hmac::HMAC_SHA256, hmac::sign(&root, LABEL).as_ref());
            (key.public().id(), derived)
        };
        Self(keys.iter().map(derive).collect())
    }
}

/// Translates the session id of one request and its response.
pub(crate) struct Session {
    keys: Arc<SessionKeys>,
    owner: Vec<u8>,
    /// The request's id as the agent sent it, and as the server knows it.
    sent: Option<(HeaderValue, HeaderValue)>,
}

impl Session {
    /// Checks the request's session id, and replaces it with the server's. `owner` is the connection
    /// and the token's chain of agents.
    pub(crate) fn open<'a>(
        keys: Arc<SessionKeys>,
        owner: impl IntoIterator<Item = &'a str>,
        headers: &mut HeaderMap,
    ) -> Result<Self, Refusal> {
        let owner = owner
            .into_iter()
            .flat_map(|name| name.bytes().chain([0]))
            .collect();
        let mut session = Self {
            keys,
            owner,
            sent: None,
        };
        // This removes every value of the header, and returns the first.
        if let Some(bound) = headers.remove(SESSION_ID) {
            let id = session.verify(&bound).ok_or_else(|| {
                UNKNOWN_SESSION.because("this agent has no such MCP session: start a new one")
            })?;
            headers.insert(SESSION_ID, id.clone());
            session.sent = Some((bound, id));
        } else if headers.contains_key("last-event-id") {
            // Outside a session, nothing says whose events the server would replay.
            return Err(INVALID_MCP.because("`Last-Event-ID` needs an `Mcp-Session-Id`"));
        }
        Ok(session)
    }

    /// Appends a MAC to the response's session id. It prefers the sealing key `key_id`, because
    /// every gateway that serves the connection has that key.
    pub(crate) fn bind(self, key_id: &str, headers: &mut HeaderMap) {
        let Some(id) = headers.remove(SESSION_ID) else {
            return;
        };
        let sign = || {
            let preferred = self.keys.0.iter().find(|(id, _)| id == key_id);
            let (_, key) = preferred.or(self.keys.0.first())?;
            let mac = URL_SAFE_NO_PAD.encode(hmac::sign(key, &self.signed_text(id.as_bytes())));
            HeaderValue::from_bytes(&[id.as_bytes(), b".", mac.as_bytes()].concat()).ok()
        };
        let bound = match &self.sent {
            Some((bound, known)) if *known == id => Some(bound.clone()),
            _ => sign(),
        };
        headers.extend(bound.map(|bound| (SESSION_ID, bound)));
    }

    fn verify(&self, bound: &HeaderValue) -> Option<HeaderValue> {
        let (id, mac) = bound.to_str().ok()?.rsplit_once('.')?;
        let (text, mac) = (
            self.signed_text(id.as_bytes()),
            URL_SAFE_NO_PAD.decode(mac).ok()?,
        );
        let is_valid = self
            .keys
            .0
            .iter()
            .any(|(_, key)| hmac::verify(key, &text, &mac).is_ok());
        id.parse().ok().filter(|_| is_valid)
    }

    /// The MAC's input. The zero bytes between its parts are unambiguous, because neither a name
    /// nor a header value can contain one.
    fn signed_text(&self, id: &[u8]) -> Vec<u8> {
        [&self.owner, id].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hygiene::tests::headers;

    #[test]
    fn a_session_works_for_its_owner_at_any_gateway_with_the_key() {
        let keys = [(); 2].map(|()| SealingKey::generate().unwrap());
        let open = |keys: &[SealingKey], owner: &[&str], headers: &mut HeaderMap| {
            Session::open(
                Arc::new(SessionKeys::derive(keys)),
                owner.iter().copied(),
                headers,
            )
        };
        let (plain, old, new) = (headers("mcp-session-id: 1.2"), &keys[..1], &keys[1..]);
        let mut bound = plain.clone();
        let session = open(old, &["docs", "a"], &mut HeaderMap::new()).unwrap();
        session.bind(&old[0].public().id(), &mut bound);

        // During a rotation of the sealing key, the session id that the agent sees stays the same.
        let mut exchanged = bound.clone();
        let session = open(&keys, &["docs", "a"], &mut exchanged).unwrap();
        assert_eq!(exchanged, plain);
        session.bind(&new[0].public().id(), &mut exchanged);
        assert_eq!(exchanged, bound);

        for (keys, owner, sent) in [
            (old, &["docs", "b"][..], &bound),
            (old, &["docs", "a", "b"], &bound),
            (old, &["wiki", "a"], &bound),
            (old, &["docs", "a"], &plain),
            (new, &["docs", "a"], &bound),
            (old, &["docs", "a"], &headers("last-event-id: 7")),
        ] {
            assert!(open(keys, owner, &mut sent.clone()).is_err(), "{owner:?}");
        }
    }
}
