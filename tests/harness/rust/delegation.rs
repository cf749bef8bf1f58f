//! Helpers for delegation: token exchange, and people who sign in at an identity provider.

use std::fs;

use chancery_client::{Client, Error, Minted, v1};
use serde_json::json;

use crate::{
    agent::{AUDIENCE, mint_request},
    chancery::succeed,
    cluster::Cluster,
    platform::{IdentityProvider, now_s},
};

/// The application at which people sign in: the audience of their tokens.
pub const APPLICATION: &str = "assistant-app";

/// A request for a token that `agent` may exchange.
#[must_use]
pub fn mint_request_for(agent: &str) -> v1::MintRequest {
    v1::MintRequest {
        may_act: agent.to_owned(),
        ..mint_request()
    }
}

/// Exchanges `token` for one with the audience and scopes of [`mint_request`].
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn exchange(client: &Client, token: &str) -> Result<Minted, Error> {
    client.exchange(token, mint_request()).await
}

/// Registers an identity provider for people. `agent` may act for them within the grant set
/// `staff`, which allows `ledger:read`.
pub fn trust_people(cluster: &Cluster, identity_provider: &IdentityProvider, agent: &str) {
    let home = cluster.path();
    fs::write(home.join("people.jwks"), identity_provider.jwks()).unwrap();
    let grant = format!("{AUDIENCE} ledger:read");
    let rule = format!("people/{{sub}} grant-set=staff agent={agent}");
    for command in [
        vec!["grant-set", "put", "staff", "--grant", &grant],
        vec![
            "platform",
            "people",
            "company",
            "--issuer",
            &identity_provider.url,
            "--key-set",
            "people.jwks",
            "--audience",
            APPLICATION,
            "--people",
            &rule,
        ],
    ] {
        succeed(&home, &[&command[..], &["--profile", "profile"]].concat());
    }
}

/// The token that the identity provider issues when `subject` signs in.
#[must_use]
pub fn signed_in(identity_provider: &IdentityProvider, subject: &str) -> String {
    let now = now_s();
    identity_provider.sign(&json!({
        "iss": identity_provider.url,
        "aud": APPLICATION,
        "sub": subject,
        "iat": now,
        "exp": now + 3_600,
    }))
}
