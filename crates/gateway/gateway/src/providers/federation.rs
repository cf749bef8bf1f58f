//! Workload identity federation at OpenAI and Anthropic: exchanges a JWT assertion for an access
//! token.

use bytes::Bytes;
use chancery_connection::{Refusal, provider::Settings};
use chancery_oauth::Grant;
use http::{HeaderMap, HeaderName, HeaderValue, Response, header, request::Builder};
use serde_json::{Map, Value};

use super::{CredentialRequest, ProviderError, Source, json_text};
use crate::hygiene;

const BETA: HeaderName = HeaderName::from_static("anthropic-beta");
/// Anthropic's API accepts an access token only with this flag.
const OAUTH_BETA: &str = "oauth-2025-04-20";
const FEDERATION_BETA: &str = "oidc-federation-2026-04-01";

/// Token exchange (RFC 8693), in JSON.
pub(super) struct OpenAi(pub(super) Settings);

/// The JWT bearer grant (RFC 7523), in JSON.
pub(super) struct Anthropic(pub(super) Settings);

impl Source for OpenAi {
    fn request(
        &self,
        post: Builder,
        requested: &CredentialRequest<'_>,
    ) -> Result<(Builder, String), Refusal> {
        let grant = Grant::TokenExchange(requested.assertion);
        Ok(with_json(post, grant, &self.0))
    }

    fn problem(&self, response: &Response<Bytes>) -> ProviderError {
        let hint = "check that the identity provider at OpenAI has this cluster's issuer, JWKS and \
                    audience, and maps this agent to the service account";
        problem(response, hint)
    }

    fn is_credential_path(&self, path: &str) -> bool {
        const ENDS: [&str; 8] = [
            "/client_secrets",
            "/realtime/sessions",
            "/realtime/transcription_sessions",
            "/chatkit/sessions",
            "/admin_api_keys",
            "/api_keys",
            "/service_accounts",
            "/rotate_secret",
        ];
        ENDS.iter().any(|it| path.ends_with(it))
    }
}

impl Source for Anthropic {
    fn request(
        &self,
        post: Builder,
        requested: &CredentialRequest<'_>,
    ) -> Result<(Builder, String), Refusal> {
        let grant = Grant::JwtBearer(requested.assertion);
        let post = post.header(BETA, format!("{OAUTH_BETA},{FEDERATION_BETA}"));
        Ok(with_json(post, grant, &self.0))
    }

    fn problem(&self, response: &Response<Bytes>) -> ProviderError {
        let hint = "check that the federation issuer at Anthropic has this cluster's current JWKS, \
                    and that the rule matches this agent and the audience";
        problem(response, hint)
    }

    fn is_credential_path(&self, path: &str) -> bool {
        [
            "/reveal_token",
            "/rotate_token",
            "/regenerate_signing_secret",
        ]
        .iter()
        .any(|it| path.ends_with(it))
    }

    fn add_headers(&self, headers: &mut HeaderMap) {
        let flags = hygiene::members(headers, &BETA).filter(|it| *it != OAUTH_BETA.as_bytes());
        let flags: Vec<_> = flags.chain([OAUTH_BETA.as_bytes()]).collect();
        if let Ok(flags) = HeaderValue::from_bytes(&flags.join(&b',')) {
            headers.insert(BETA, flags);
        }
    }
}

/// Builds the JSON body of a token request from `grant` and every setting that ends in `-id`.
/// Hyphens in names become underscores.
fn with_json(post: Builder, grant: Grant<'_>, settings: &Settings) -> (Builder, String) {
    let ids = settings
        .kind
        .settings()
        .iter()
        .filter(|it| it.name.ends_with("-id"));
    let ids = ids.filter_map(|it| Some((it.name, settings.get(it.name)?)));
    let fields = grant.form().into_iter().chain(ids);
    let json: Map<_, _> = fields
        .map(|(name, value)| (name.replace('-', "_"), value.into()))
        .collect();
    (
        post.header(header::CONTENT_TYPE, "application/json"),
        Value::Object(json).to_string(),
    )
}

/// Reads an error of OpenAI or Anthropic, in the format of RFC 6749 §5.2 or in that of their APIs.
fn problem(response: &Response<Bytes>, hint: &'static str) -> ProviderError {
    ProviderError {
        code: json_text(response.body(), &["/error", "/error/code", "/error/type"]),
        detail: json_text(response.body(), &["/error_description", "/error/message"]),
        hint,
        is_temporary: false,
        default_wait: None,
    }
}
