//! Checks that each node has the public keys of each identity provider.

use chancery_client::v1;

use crate::finding::Finding;

pub(crate) fn finding(node: &str, status: v1::PlatformStatus) -> Option<Finding> {
    let v1::PlatformStatus {
        platform: identity_provider,
        keys,
        problem,
    } = status;
    if problem.is_empty() {
        return None;
    }
    let name = identity_provider?.name;
    let next = "check the identity provider's URL and its root certificates (--roots). Also \
        check that the node can reach that URL, through HTTPS_PROXY if it needs a proxy";
    Some(match keys {
        0 => {
            let what = format!(
                "the node has no keys of identity provider {name}, so it rejects all tokens from \
                 that provider: {problem}"
            );
            Finding::fault(Some(node), what, next)
        }
        _ => {
            let what = format!(
                "the node cannot refresh the keys of identity provider {name}, and drops the \
                 cached keys after a day: {problem}"
            );
            Finding::warning(Some(node), what, next)
        }
    })
}
