//! How a caller says which cluster version it knows. Nodes refuse a gateway that knows only an
//! older version than the cluster's, because it would ignore limits that it must enforce.

/// The newest cluster version that this build knows.
pub const KNOWN: u32 = 27;
/// The oldest cluster version that this build works with.
pub const MIN: u32 = 26;
/// The product in `user-agent` that is followed by the newest cluster version that the caller knows.
pub const PRODUCT: &str = "chancery-cluster/";
/// The version that a gateway knows if it declares none: that of release 0.12.0.
pub const UNDECLARED: u32 = 26;

/// What a gateway of release 0.12.0 declares instead of a version. Gateways still send this list,
/// because the nodes of that release withhold connections from a gateway that lacks an entry.
const CAPABILITIES: [&str; 17] = [
    "api-kinds",
    "approval-details",
    "call-approvals",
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
    "reservation-rules",
    "route-additions",
];

/// The capabilities that a gateway declares.
#[must_use]
pub fn capabilities() -> Vec<String> {
    CAPABILITIES.map(str::to_owned).into()
}

/// The version in a `user-agent` header, if it has one.
#[must_use]
pub fn declared_in(user_agent: &str) -> Option<u32> {
    let mut products = user_agent.split(' ');
    products
        .find_map(|it| it.strip_prefix(PRODUCT))?
        .parse()
        .ok()
}

/// The newest version that a gateway knows. `None` if it is too old for every supported cluster.
#[must_use]
pub fn of_gateway(declared: Option<u32>, capabilities: &[String]) -> Option<u32> {
    let has = |needed: &&str| capabilities.iter().any(|it| it == needed);
    declared.or_else(|| CAPABILITIES.iter().all(has).then_some(UNDECLARED))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_is_found_among_other_products() {
        let found = declared_in("chancery-run/abc chancery-cluster/31 tonic/0.14");
        assert_eq!(found, Some(31));
        for other in ["", "tonic/0.14", "chancery-cluster/", "chancery-cluster/-1"] {
            assert_eq!(declared_in(other), None, "{other}");
        }
    }

    #[test]
    fn a_gateway_without_a_version_needs_every_capability() {
        let all = capabilities();
        assert_eq!(of_gateway(None, &all), Some(UNDECLARED));
        assert_eq!(of_gateway(None, &all[1..]), None);
        assert_eq!(of_gateway(Some(KNOWN), &[]), Some(KNOWN));
    }
}
