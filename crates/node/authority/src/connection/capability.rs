//! What a gateway must be able to do before it receives a connection. Older gateways ignore settings
//! and limits that they do not know, so nodes withhold such connections from them.

use super::checks::{BEDROCK_KEY_VARIABLE, has_repeated_server};
use super::{Connection, UpstreamCredential};

/// The capability to price calls and to enforce money budgets.
pub const MONEY_BUDGETS: &str = "money-budgets";
/// The capability to classify requests. A route file can reserve operations, which limits path rules.
pub(crate) const OPERATIONS: &str = "operations";
/// The capability to refuse a change whose record cannot be stored first.
pub(crate) const REQUIRED_RECORDING: &str = "required-recording";

impl Connection {
    /// The capabilities that a gateway needs for this description, whatever its budgets are.
    #[must_use]
    pub fn required_capabilities(&self) -> Vec<&'static str> {
        let (spec, upstreams) = (&self.spec, &self.spec.upstreams);
        // The presets for Gemini, Bedrock and Azure OpenAI.
        let is_newer_model_api = spec.error_format == "gemini"
            || spec
                .key_variables
                .iter()
                .any(|it| it == BEDROCK_KEY_VARIABLE)
            || spec.base_url_variable.ends_with("_ENDPOINT");
        let has_no_secret =
            (upstreams.iter()).any(|it| it.credential == UpstreamCredential::Absent);
        let is_plain = upstreams.iter().any(|it| it.host_name() != it.host);
        let all = [
            ("mcp-query", spec.mcp_path.contains('?')),
            ("model-formats", is_newer_model_api),
            ("multiple-headers", has_repeated_server(upstreams)),
            ("no-secret", has_no_secret),
            ("oauth-accounts", self.has_account()),
            ("plain-http", is_plain),
        ];
        all.into_iter()
            .filter_map(|(name, is_needed)| is_needed.then_some(name))
            .collect()
    }

    /// Whether the description is that of a model API.
    #[must_use]
    pub fn is_model_api(&self) -> bool {
        let is_model_host = |host: &str| {
            host.starts_with("bedrock-runtime")
                || host.ends_with("aiplatform.googleapis.com")
                || host.ends_with(".openai.azure.com")
                || matches!(
                    host,
                    "api.openai.com"
                        | "api.anthropic.com"
                        | "generativelanguage.googleapis.com"
                        | "openrouter.ai"
                )
        };
        let spec = &self.spec;
        spec.mcp_path.is_empty()
            && (matches!(&*spec.error_format, "openai" | "anthropic" | "gemini")
                || spec.upstreams.iter().any(|it| is_model_host(&it.host)))
    }
}
