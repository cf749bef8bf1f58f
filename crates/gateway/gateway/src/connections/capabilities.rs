//! What this gateway declares to nodes. A node withholds every connection that needs more.

/// The names are those of `connection/capability` in `chancery-authority`.
const CAPABILITIES: &[&str] = &[
    "api-kinds",
    "mcp-query",
    "model-formats",
    "money-budgets",
    "multiple-headers",
    "no-secret",
    "oauth-accounts",
    "oauth-providers",
    "operations",
    "person-budgets",
    "plain-http",
    "provider-grants",
    "required-recording",
    // No connection needs these. `doctor` names the gateways that lack them.
    "approval-details",
    "call-approvals",
    "reservation-rules",
    "route-additions",
];

pub(super) fn declared() -> Vec<String> {
    CAPABILITIES.iter().map(|&it| it.to_owned()).collect()
}
