//! An authorization server's metadata (RFC 8414 §2, OpenID Connect Discovery 1.0 §3, RFC 8628 §4).

use serde::Deserialize;

#[derive(Deserialize)]
pub struct ServerMetadata {
    pub issuer: String,
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    pub device_authorization_endpoint: Option<String>,
    pub claims_parameter_supported: Option<bool>,
    pub registration_endpoint: Option<String>,
    pub revocation_endpoint: Option<String>,
    pub scopes_supported: Option<Vec<String>>,
    pub code_challenge_methods_supported: Option<Vec<String>>,
    pub token_endpoint_auth_methods_supported: Option<Vec<String>>,
    pub authorization_response_iss_parameter_supported: Option<bool>,
}

impl ServerMetadata {
    /// Whether a client secret must go into the form. HTTP Basic is the default (RFC 6749 §2.3.1).
    pub fn needs_posted_secret(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_deref();
        has(methods, "client_secret_post") && !has(methods, "client_secret_basic")
    }
}

/// Whether a list of the metadata has this value.
pub fn has(list: Option<&[String]>, value: &str) -> bool {
    list.unwrap_or_default().iter().any(|it| it == value)
}
