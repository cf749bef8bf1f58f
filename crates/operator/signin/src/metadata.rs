//! An authorization server's metadata (RFC 8414 §2, OpenID Connect Discovery 1.0 §3, RFC 8628 §4).

use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::Value;

#[derive(Deserialize)]
pub struct ServerMetadata {
    pub issuer: String,
    pub authorization_endpoint: String,
    pub token_endpoint: String,
    #[serde(default, deserialize_with = "if_valid")]
    pub device_authorization_endpoint: Option<String>,
    #[serde(default, deserialize_with = "if_valid")]
    pub claims_parameter_supported: Option<bool>,
    #[serde(default, deserialize_with = "if_valid")]
    pub registration_endpoint: Option<String>,
    pub revocation_endpoint: Option<String>,
    pub scopes_supported: Option<Vec<String>>,
    #[serde(default, deserialize_with = "if_valid")]
    pub code_challenge_methods_supported: Option<Vec<String>>,
    pub token_endpoint_auth_methods_supported: Option<Vec<String>>,
    pub authorization_response_iss_parameter_supported: Option<bool>,
}

/// Deserializes a field as `None` if it is malformed. Use it for fields that only some OAuth flows
/// need, so that a bad value does not break the other flows.
fn if_valid<'de, D: Deserializer<'de>, T: DeserializeOwned>(
    from: D,
) -> Result<Option<T>, D::Error> {
    Ok(serde_json::from_value(Value::deserialize(from)?).ok())
}

impl ServerMetadata {
    /// Whether a client secret must go into the form. HTTP Basic is the default (RFC 6749 §2.3.1).
    pub fn needs_posted_secret(&self) -> bool {
        let methods = self.token_endpoint_auth_methods_supported.as_deref();
        has(methods, "client_secret_post") && !has(methods, "client_secret_basic")
    }
}

/// Whether an optional list in the metadata contains `value`.
pub fn has(list: Option<&[String]>, value: &str) -> bool {
    list.unwrap_or_default().iter().any(|it| it == value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_malformed_field_that_only_some_flows_need_is_ignored() {
        let document = r#"{
            "issuer": "https://a.test",
            "authorization_endpoint": "https://a.test/authorize",
            "token_endpoint": "https://a.test/token",
            "registration_endpoint": "https://a.test/register",
            "claims_parameter_supported": "true",
            "code_challenge_methods_supported": "S256"
        }"#;
        let metadata: ServerMetadata = serde_json::from_str(document).unwrap();
        assert!(metadata.registration_endpoint.is_some());
        assert_eq!(metadata.claims_parameter_supported, None);
        assert_eq!(metadata.code_challenge_methods_supported, None);
    }
}
