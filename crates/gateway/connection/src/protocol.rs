//! The protocol of a connection's API, which determines what its rules are matched against.

use chancery_client::v1;

/// The protocol of a connection's API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Any HTTP API. Rules match a request's method, host and path.
    Http,
    /// MCP over Streamable HTTP. Rules match the JSON-RPC message in a request's body.
    Mcp {
        /// The path of the server's MCP endpoint, with its query if it has one.
        path: String,
    },
}

impl Protocol {
    /// Derives the protocol from a connection's stored description.
    #[must_use]
    pub fn of(spec: &v1::ConnectionSpec) -> Self {
        match spec.mcp_path.as_str() {
            "" => Self::Http,
            path => Self::Mcp {
                path: path.to_owned(),
            },
        }
    }
}
