//! What a gateway must be able to do before it receives a connection. Older gateways ignore settings
//! and limits that they do not know, so nodes withhold such connections from them.

use super::checks::{BEDROCK_KEY_VARIABLE, has_repeated_server};
use super::{Connection, UpstreamCredential};

/// The capability to price calls and to enforce money budgets.
pub const MONEY_BUDGETS: &str = "money-budgets";
/// The capability to enforce the budgets that each person has.
pub const PERSON_BUDGETS: &str = "person-budgets";
/// The capability to classify requests. A route file can reserve operations, which limits path rules.
pub(crate) const OPERATIONS: &str = "operations";
/// The capability to refuse a provider operation that no grant allows.
pub(crate) const PROVIDER_GRANTS: &str = "provider-grants";
/// The capability to refuse a change whose record cannot be stored first.
pub(crate) const REQUIRED_RECORDING: &str = "required-recording";

impl Connection {
    /// The capabilities that a gateway needs for this description, whatever its budgets are.
    #[must_use]
    pub fn required_capabilities(&self) -> Vec<&'static str> {
        let (spec, upstreams) = (&self.spec, &self.spec.upstreams);
        // Gateways before 0.2.0 do not understand these values.
        let has_newer_value = spec.error_format == "gemini"
            || spec
                .key_variables
                .iter()
                .any(|it| it == BEDROCK_KEY_VARIABLE)
            || spec.base_url_variable.ends_with("_ENDPOINT");
        let has_no_secret =
            (upstreams.iter()).any(|it| it.credential == UpstreamCredential::Absent);
        let is_plain = upstreams.iter().any(|it| it.host_name() != it.host);
        // Gateways before 0.7.0 would refresh these accounts without their settings.
        let mut settings = spec.provider.iter().flat_map(|it| &it.settings);
        let has_oauth_exception = settings.any(|it| match it.name.as_str() {
            "fatal-errors" | "issuer-aliases" | "refresh-scope" | "scope-parameter"
            | "token-path" => true,
            name => name == "rotation" && it.value != "never",
        });
        let all = [
            ("api-kinds", spec.api_kind.is_some()),
            ("mcp-query", spec.mcp_path.contains('?')),
            ("model-formats", has_newer_value),
            ("multiple-headers", has_repeated_server(upstreams)),
            ("no-secret", has_no_secret),
            ("oauth-accounts", self.has_account()),
            ("oauth-providers", self.has_account() && has_oauth_exception),
            ("plain-http", is_plain),
        ];
        all.into_iter()
            .filter_map(|(name, is_needed)| is_needed.then_some(name))
            .collect()
    }
}
