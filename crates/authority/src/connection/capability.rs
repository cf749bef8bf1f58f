//! What a gateway must be able to do before it receives a connection. Older gateways ignore settings
//! and limits that they do not know, so nodes withhold such connections from them.

use super::Connection;

/// The capability to price calls and to enforce money budgets.
pub const MONEY_BUDGETS: &str = "money-budgets";

impl Connection {
    /// The capabilities that a gateway needs for this description, whatever its budgets are.
    #[must_use]
    pub fn required_capabilities(&self) -> Vec<&'static str> {
        Vec::new()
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
