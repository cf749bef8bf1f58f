//! Enforces the limits of an ID-JAG (draft-ietf-oauth-identity-assertion-authz-grant): an assertion
//! with which an identity provider lets an agent act for a person at a service.

use chancery_credential::{Audience, Scopes, SpiffeId};
use chancery_server_listener::caller::refuse;
use chancery_server_minting::tokens::TokenRequest;
use chancery_server_replica::Replica;
use chancery_wire::reasons::ReasonCode;
use jsonwebtoken::{dangerous::insecure_decode_claims, decode_header};
use serde_json::Value;
use tonic::{Code, Status};

use super::exchange::SubjectDefaults;

const KIND: &str = "oauth-id-jag+jwt";

/// The limits that the identity provider set in an ID-JAG.
pub(super) struct IdJag {
    /// The client that it was issued to.
    client: String,
    /// The services that it is for; empty: any.
    resources: Vec<Audience>,
    /// The allowed scopes; `None` allows any.
    scopes: Option<Scopes>,
}

impl IdJag {
    /// Parses the limits of an already verified token; `None` if its `typ` is not that of an
    /// ID-JAG.
    ///
    /// # Errors
    /// A limit that cannot be read: without it the token would allow more.
    pub(super) fn read(token: &str) -> Result<Option<Self>, Status> {
        let kind = decode_header(token).ok().and_then(|header| header.typ);
        let kind = kind.unwrap_or_default().to_ascii_lowercase();
        // RFC 7515 §4.1.9.
        if kind.strip_prefix("application/").unwrap_or(&kind) != KIND {
            return Ok(None);
        }
        // Claims that cannot be decoded have no `client_id`, and are refused below.
        let claims: Value = insecure_decode_claims(token).unwrap_or_default();
        let client = claims.get("client_id").and_then(Value::as_str);
        if claims.get("authorization_details").is_some() {
            return Err(refused(
                "the `authorization_details` claim is not supported",
            ));
        }
        let scopes = claims.get("scope").map(|scopes| {
            let scopes = scopes.as_str().and_then(|scopes| scopes.parse().ok());
            scopes.ok_or_else(|| refused("the `scope` claim cannot be parsed"))
        });
        Ok(Some(Self {
            client: client
                .ok_or_else(|| refused("the `client_id` claim is missing"))?
                .to_owned(),
            resources: claims.get("resource").map_or(Ok(Vec::new()), resources)?,
            scopes: scopes.transpose()?,
        }))
    }

    /// The default audience and scopes for a request that omits them.
    pub(super) fn defaults(&self) -> SubjectDefaults {
        let only = match &*self.resources {
            [only] => Some(only.clone()),
            _ => None,
        };
        SubjectDefaults {
            audience: only,
            scopes: self.scopes.clone(),
            ..SubjectDefaults::default()
        }
    }

    /// Refuses a request that exceeds the ID-JAG's limits.
    pub(crate) fn check(&self, requested: &TokenRequest) -> Result<(), Status> {
        if !self.resources.is_empty() && !self.resources.contains(&requested.audience) {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::INVALID_TARGET,
                "the identity provider's assertion (ID-JAG) is for a different audience",
                "request an audience that the assertion's `resource` claim names",
            ));
        }
        let is_within = |most: &Scopes| requested.scopes.is_subset_of(most);
        if !self.scopes.as_ref().is_none_or(is_within) {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::INVALID_SCOPE,
                "the identity provider's assertion (ID-JAG) does not allow all of the requested \
                 scopes",
                "request only scopes that the assertion's `scope` claim lists",
            ));
        }
        Ok(())
    }
}

/// The limits of the person's token that `agent` sent, if it is an ID-JAG.
pub(super) fn id_jag_for(
    replica: &Replica,
    agent: &SpiffeId,
    token: &str,
) -> Result<Option<IdJag>, Status> {
    let id_jag = IdJag::read(token)?;
    match &id_jag {
        Some(IdJag { client, .. }) if !replica.is_agent_named(agent, client) => {
            Err(refused("the assertion was issued to another client"))
        }
        _ => Ok(id_jag),
    }
}

fn resources(claim: &Value) -> Result<Vec<Audience>, Status> {
    let all = match claim {
        Value::Array(all) => all.as_slice(),
        one => std::slice::from_ref(one),
    };
    let read = |one: &Value| one.as_str()?.parse().ok();
    let read: Option<Vec<_>> = all.iter().map(read).collect();
    read.filter(|all| !all.is_empty())
        .ok_or_else(|| refused("the `resource` claim cannot be parsed"))
}

fn refused(why: &str) -> Status {
    refuse(
        Code::PermissionDenied,
        ReasonCode::PLATFORM_TOKEN_INVALID,
        format!("the identity provider's assertion (ID-JAG) was refused: {why}"),
        "get an assertion that is issued to this client and is limited only by `resource` and \
         `scope`",
    )
}

#[cfg(test)]
mod tests {
    use base64::{Engine, prelude::BASE64_URL_SAFE_NO_PAD};
    use chancery_credential::{Algorithm, Restrictions};
    use serde_json::json;

    use super::*;
    use chancery_server_minting::tokens::Bearer;

    fn read(kind: &str, claims: &Value) -> Result<Option<IdJag>, Status> {
        let encode = |part: &Value| BASE64_URL_SAFE_NO_PAD.encode(part.to_string());
        let header = encode(&json!({ "alg": "RS256", "typ": kind }));
        IdJag::read(&format!("{header}.{}.c2ln", encode(claims)))
    }

    fn requested(audience: &str, scopes: &str) -> TokenRequest {
        TokenRequest {
            audience: audience.parse().unwrap(),
            scopes: scopes.parse().unwrap(),
            tenant: None,
            ttl_seconds: 0,
            until: 0,
            bearer: Bearer::No,
            algorithm: Algorithm::default(),
            narrowed: Restrictions::default(),
        }
    }

    #[test]
    fn a_request_cannot_exceed_the_id_jags_limits() {
        let claims =
            json!({ "client_id": "a", "resource": "https://mail.test", "scope": "read list" });
        let id_jag = read(KIND, &claims).unwrap().unwrap();
        assert_eq!(id_jag.client, "a");
        let defaults = id_jag.defaults();
        assert_eq!(defaults.audience.unwrap().as_str(), "https://mail.test");
        assert_eq!(defaults.scopes, Some("read list".parse().unwrap()));
        let check = |audience, scopes| id_jag.check(&requested(audience, scopes)).is_ok();
        assert!(check("https://mail.test", "read"));
        assert!(!check("https://mail.test", "read send"));
        assert!(!check("https://bank.test", "read"));
        assert!(read("JWT", &claims).unwrap().is_none());
        let same = read("application/OAuth-ID-JAG+JWT", &claims);
        assert!(same.unwrap().is_some());
    }

    #[test]
    fn a_malformed_limit_is_an_error_instead_of_being_ignored() {
        assert!(read(KIND, &json!({ "client_id": "a" })).is_ok());
        for claims in [
            json!({ "scope": "read" }),
            json!({ "client_id": "a", "scope": ["read"] }),
            json!({ "client_id": "a", "resource": [] }),
            json!({ "client_id": "a", "resource": 7 }),
            json!({ "client_id": "a", "resource": "https://mail.test/a b" }),
            json!({ "client_id": "a", "authorization_details": [{ "type": "payment" }] }),
        ] {
            assert!(read(KIND, &claims).is_err(), "{claims}");
        }
    }
}
