//! Authorization server metadata (RFC 8414), for discovery. It depends only on the cluster
//! settings, so a node serves it even without a read lease.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    response::{IntoResponse, Response},
};
use chancery_server_listener::caller::{
    oauth_refusal::refusal,
    refuse,
    route::{INTROSPECTION_PATH, JWKS_PATH, REVOCATION_PATH, SUSPENSIONS_PATH, TOKEN_PATH},
};
use chancery_wire::reasons::ReasonCode;
use http::{HeaderValue, header};
use serde_json::{Value, json};
use tonic::{Code, Status};

use super::{OauthContext, authorization_details::TOOL_CALL, token::GRANT_TYPES};

/// The signature algorithms that are accepted for client assertions.
pub(super) const CLIENT_ALGORITHMS: [&str; 10] = [
    "ES256", "ES384", "EdDSA", "Ed25519", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512",
];

pub(super) async fn serve(State(context): State<Arc<OauthContext>>) -> Response {
    match document(&context) {
        Ok(document) => {
            let minutes = HeaderValue::from_static("public, max-age=300");
            ([(header::CACHE_CONTROL, minutes)], Json(document)).into_response()
        }
        Err(status) => refusal(&status).map(axum::body::Body::new),
    }
}

fn document(context: &OauthContext) -> Result<Value, Status> {
    let settings = context.replica.settings().ok_or_else(|| {
        refuse(
            Code::Unavailable,
            ReasonCode::STALE,
            "this node has not received the cluster settings yet",
            "try another node, or try again in a moment",
        )
    })?;
    let issuer = &*settings.issuer_url;
    let at = |path: &str| format!("{}{path}", issuer.trim_end_matches('/'));
    let client_proofs = json!(["self_signed_tls_client_auth", "private_key_jwt"]);
    Ok(json!({
        "issuer": issuer,
        "token_endpoint": at(TOKEN_PATH),
        "jwks_uri": at(JWKS_PATH),
        "introspection_endpoint": at(INTROSPECTION_PATH),
        "revocation_endpoint": at(REVOCATION_PATH),
        // For federated clusters, which can accept this cluster's agents.
        "chancery_stops_endpoint": at(SUSPENSIONS_PATH),
        // Some clients require an authorization endpoint even if they never use it. Nobody logs in
        // here, so it supports no response types.
        "authorization_endpoint": at("/oauth/authorize"),
        "response_types_supported": [],
        "grant_types_supported": GRANT_TYPES,
        "authorization_details_types_supported": [TOOL_CALL],
        "authorization_grant_profiles_supported": ["urn:ietf:params:oauth:grant-profile:id-jag"],
        // A process with the token of an identity provider needs no other proof.
        "token_endpoint_auth_methods_supported":
            ["self_signed_tls_client_auth", "private_key_jwt", "none"],
        "token_endpoint_auth_signing_alg_values_supported": CLIENT_ALGORITHMS,
        "introspection_endpoint_auth_methods_supported": client_proofs,
        "introspection_endpoint_auth_signing_alg_values_supported": CLIENT_ALGORITHMS,
        "introspection_signing_alg_values_supported": ["ES256"],
        "revocation_endpoint_auth_methods_supported": client_proofs,
        "revocation_endpoint_auth_signing_alg_values_supported": CLIENT_ALGORITHMS,
        "dpop_signing_alg_values_supported": chancery_credential::DpopProof::ALGORITHMS,
        "tls_client_certificate_bound_access_tokens": true,
        // OpenID Connect libraries use this list for all tokens, not only ID tokens.
        "id_token_signing_alg_values_supported": ["ES256", "EdDSA"],
        "subject_types_supported": ["public"],
    }))
}
