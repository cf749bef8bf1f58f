//! Checks that each node has the public keys of each identity provider.

use chancery_client::v1;

use super::finding::Finding;

pub(super) fn finding(node: &str, status: v1::PlatformStatus) -> Option<Finding> {
    let v1::PlatformStatus {
        platform,
        keys,
        problem,
    } = status;
    if problem.is_empty() {
        return None;
    }
    let name = platform?.name;
    let next = "check the provider's URL and --roots, and that the node can reach it (HTTPS_PROXY)";
    Some(match keys {
        0 => {
            let what = format!(
                "the node has no keys of identity provider {name}, and refuses its tokens: {problem}"
            );
            Finding::fault(Some(node), what, next)
        }
        _ => {
            let what = format!(
                "the node cannot refresh the keys of identity provider {name}, and drops them after a day: {problem}"
            );
            Finding::warning(Some(node), what, next)
        }
    })
}
