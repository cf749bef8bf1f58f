//! Finds services that may ignore a token's restrictions. A token can be bound to a key or
//! certificate, or limited to certain tools. A service is reported if it has introspected such a
//! token without declaring whether it enforces those restrictions.

use std::collections::BTreeSet;

use chancery_admin::coverage;
use chancery_client::{Client, v1};

use crate::finding::Finding;

pub(crate) async fn check(client: &Client) -> Option<Finding> {
    // Other checks report unreachable nodes.
    let listed = coverage::list(client, v1::subject::Subject::Everything(true))
        .await
        .ok()?;
    let verifiers = listed.audiences.iter().flat_map(|it| &it.verifiers);
    let undeclared = verifiers.filter(|it| it.introspection.is_none_or(|it| it.checks.is_none()));
    let affected = undeclared.filter(|it| it.got_bound_token || it.got_tool_limited_token);
    let names = affected.filter_map(|it| it.principal.strip_prefix("service:"));
    let names = BTreeSet::from_iter(names.map(str::to_owned));
    let what = format!(
        "these services have introspected bound or tool-limited tokens, and may ignore those restrictions: {}",
        coverage::some_of(&names)?
    );
    let next = format!(
        "run `chancery service update {} --checks none`, so that nodes answer that such tokens are inactive. List `binding` or `tools` instead only if the service's own code checks them",
        names.first()?
    );
    Some(Finding::warning(None, what, next))
}
