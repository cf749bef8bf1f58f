//! The kind of API behind a connection.

use std::{fmt, str::FromStr};

/// Decides a connection's built-in operations, and whether budgets treat it as a model API.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ApiKind {
    /// Any HTTP API. It has no built-in operations.
    #[default]
    Http,
    /// An MCP server.
    Mcp,
    /// OpenAI's API, or a compatible one.
    OpenAi,
    /// Anthropic's API.
    Anthropic,
    /// The Gemini API.
    Gemini,
    /// Amazon Bedrock, possibly beside other services of AWS.
    Bedrock,
    /// A model API without built-in operations.
    Model,
    /// Services of AWS other than Bedrock.
    Aws,
    /// GitHub, or a server with its API.
    GitHub,
    /// Slack's Web API.
    Slack,
}

impl ApiKind {
    /// Every kind.
    pub const ALL: [Self; 10] = [
        Self::OpenAi,
        Self::Anthropic,
        Self::Gemini,
        Self::Bedrock,
        Self::Model,
        Self::Aws,
        Self::GitHub,
        Self::Slack,
        Self::Mcp,
        Self::Http,
    ];

    /// The kind of a connection that does not state one.
    ///
    /// Never change the result for any input: it is what stored connections mean, and nodes and
    /// gateways of different releases must agree on it.
    pub fn implied_by<'a>(
        mcp_path: &str,
        error_format: &str,
        provider: Option<&str>,
        hosts: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let has_model_host = hosts.into_iter().any(is_model_host);
        let is_aws = provider == Some("aws") || error_format == "aws";
        match error_format {
            _ if !mcp_path.is_empty() => Self::Mcp,
            "openai" | "anthropic" | "gemini" if is_aws => Self::Bedrock,
            _ if is_aws && has_model_host => Self::Bedrock,
            _ if is_aws => Self::Aws,
            "openai" => Self::OpenAi,
            "anthropic" => Self::Anthropic,
            "gemini" => Self::Gemini,
            _ if has_model_host => Self::Model,
            "github" => Self::GitHub,
            "slack" => Self::Slack,
            _ => Self::Http,
        }
    }

    /// Whether budgets across all connections cover it, and it can have prices by default.
    #[must_use]
    pub const fn is_model_api(self) -> bool {
        matches!(
            self,
            Self::OpenAi | Self::Anthropic | Self::Gemini | Self::Bedrock | Self::Model
        )
    }

    /// The format of refusals that its clients understand; empty for plain JSON.
    #[must_use]
    pub const fn error_format(self) -> &'static str {
        match self {
            Self::Http | Self::Mcp | Self::Model => "",
            Self::Bedrock => "aws",
            other => other.name(),
        }
    }

    /// Its name in the API, in files and on the command line.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Mcp => "mcp",
            Self::OpenAi => "openai",
            Self::Anthropic => "anthropic",
            Self::Gemini => "gemini",
            Self::Bedrock => "bedrock",
            Self::Model => "model",
            Self::Aws => "aws",
            Self::GitHub => "github",
            Self::Slack => "slack",
        }
    }
}

fn is_model_host(host: &str) -> bool {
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
}

impl fmt::Display for ApiKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// The text is not the name of an [`ApiKind`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the API kind must be one of {}", ApiKind::ALL.map(ApiKind::name).join(", "))]
pub struct UnknownApiKind;

impl FromStr for ApiKind {
    type Err = UnknownApiKind;

    fn from_str(name: &str) -> Result<Self, UnknownApiKind> {
        let mut kinds = Self::ALL.into_iter();
        kinds.find(|kind| kind.name() == name).ok_or(UnknownApiKind)
    }
}

#[cfg(test)]
mod tests {
    use super::ApiKind::{self, *};

    #[test]
    fn a_connection_without_a_kind_keeps_its_released_meaning() {
        let bedrock = "bedrock-runtime.us-east-1.amazonaws.com";
        for (mcp_path, format, provider, host, kind, is_model_api) in [
            ("/mcp", "openai", None, "api.openai.com", Mcp, false),
            ("", "openai", None, "llm.example", OpenAi, true),
            ("", "gemini", Some("oauth"), "llm.example", Gemini, true),
            ("", "", None, "api.anthropic.com", Model, true),
            ("", "", None, "llm.example", Http, false),
            ("", "aws", None, bedrock, Bedrock, true),
            ("", "anthropic", Some("aws"), "llm.example", Bedrock, true),
            ("", "", Some("aws"), "s3.amazonaws.com", Aws, false),
            ("", "github", None, "git.example", GitHub, false),
        ] {
            let implied = ApiKind::implied_by(mcp_path, format, provider, [host]);
            assert_eq!((implied, implied.is_model_api()), (kind, is_model_api));
            assert_eq!(kind.name().parse(), Ok(kind));
        }
    }
}
