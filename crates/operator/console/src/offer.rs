//! What the console offers for a recorded call: a link to what it changed, or the grant that it
//! lacked. The agent chose the call's values, so anything that is not exact gets no offer.

use chancery_admin::{connection::Registry, evidence::is_active, grant::audience};
use chancery_client::{reasons, v1};
use chancery_connection::{
    AUDIENCE_PREFIX, ApiKind, Authority, Call, Decision, api_kind, decide, exact_grant,
    once_approved,
    operations::{Api, Operation},
    rule_from_message,
};

/// The remedy for a call that no grant allowed.
#[derive(Debug, PartialEq, Eq)]
pub enum Remedy {
    /// The narrowest grant, as it is typed.
    Grant(String),
    /// The agent has since been granted the call.
    Granted,
}

/// Whether a grant can cure a refusal with this reason.
pub(crate) fn lacks_grant(reason: &str) -> bool {
    matches!(
        reason,
        reasons::CALL_NOT_GRANTED | reasons::TOOL_CALL_NOT_ALLOWED
    )
}

/// The remedy for a refused call of `agent`, which holds the grants `held`.
pub fn remedy(
    record: &v1::DetailedRecord,
    registry: &Registry,
    (agent, held): (&str, &[v1::Grant]),
    now: u64,
) -> Option<Remedy> {
    let (token, calls) = (record.token.as_ref()?, record.calls.as_ref()?);
    let details = record.details.as_ref()?;
    // A delegated token does not show who lacks the grant.
    let is_own = token.subject == agent && token.actors.is_empty();
    (is_own && lacks_grant(&calls.reason) && !details.has_more_operations).then_some(())?;
    let name = token.audience.strip_prefix(AUDIENCE_PREFIX)?;
    let spec = registry.spec(name).ok()?;
    let held = held.iter().filter(|it| audience(it) == token.audience);
    let held: Vec<Vec<_>> = (held.filter(|it| is_active(it, now)))
        .map(|it| it.tool_calls.iter().filter_map(rule_from_message).collect())
        .collect();
    let remedy = |call: Call<'_>| {
        if (held.iter()).any(|it| matches!(decide(&once_approved(it), &call), Decision::Allow(_))) {
            return Some(Remedy::Granted);
        }
        exact_grant(name, &held.concat(), &call).map(Remedy::Grant)
    };
    if api_kind(spec) == ApiKind::Mcp {
        let ([tool], "tools/call") = (details.operations.as_slice(), &*calls.method) else {
            return None;
        };
        // Arguments are not recorded, so limits on them cannot be filled in.
        let is_exact = |it: &Remedy| !matches!(it, Remedy::Grant(text) if text.contains('('));
        let (name, arguments) = (tool.name.as_str(), None);
        return remedy(Call::Tool { name, arguments }).filter(is_exact);
    }
    let api = Api::of(spec, registry.routes(name)).ok()?;
    let operations = details.operations.iter().map(|it| restore(&api, it));
    let operations = operations.collect::<Option<Vec<_>>>();
    remedy(Call::Operations {
        http: None,
        api: &api,
        operations: &operations.filter(|it| !it.is_empty())?,
    })
}

/// The operation as the gateway saw it, if every argument was recorded exactly.
fn restore(api: &Api, recorded: &v1::CallOperation) -> Option<Operation> {
    let mut operation = Operation::new(&recorded.name);
    for argument in &api.definition(&recorded.name)?.arguments {
        let found = (recorded.resources.iter()).find(|it| it.name == argument.name);
        operation = match found {
            _ if !argument.is_resource => return None,
            // `form=unread` stands for any model request that cannot be read.
            Some(it) if it.is_inexact || (it.name == "form" && it.value == "unread") => {
                return None;
            }
            Some(it) if argument.ignores_case => {
                operation.with(&it.name, it.value.to_ascii_lowercase())
            }
            Some(it) => operation.with(&it.name, it.value.as_str()),
            None => operation,
        };
    }
    Some(operation)
}

/// The address and the name of the GitHub page that shows a change. The host is one of the
/// connection's own.
pub(crate) fn link(
    record: &v1::DetailedRecord,
    registry: &Registry,
) -> Option<(String, &'static str)> {
    let (token, details) = (record.token.as_ref()?, record.details.as_ref()?);
    let name = token.audience.strip_prefix(AUDIENCE_PREFIX)?;
    let spec = registry.spec(name).ok()?;
    let site = details.host.strip_prefix("api.").unwrap_or(&details.host);
    let is_site = |it: &v1::Upstream| {
        site.parse::<Authority>()
            .is_ok_and(|site| Authority::of(it) == Ok(site))
    };
    (api_kind(spec) == ApiKind::GitHub && spec.upstreams.iter().any(is_site)).then_some(())?;
    let operation = details.operations.first()?;
    let resource = |name: &str| {
        let found = operation.resources.iter().find(|it| it.name == name)?;
        let is_safe = |it: u8| it.is_ascii_alphanumeric() || b"-_./".contains(&it);
        let value = found.value.as_str();
        let has_dot_segment = value.split('/').any(|it| matches!(it, "" | "." | ".."));
        (!found.is_inexact && !has_dot_segment && value.bytes().all(is_safe)).then_some(value)
    };
    let repo = resource("repo").filter(|it| it.split('/').count() == 2)?;
    // Only a recorded path has the number. GitHub redirects from an issue to its pull request.
    let rest = details.path.split_once(&format!("/repos/{repo}/"));
    let number = rest.and_then(|(_, rest)| {
        let rest = (rest.strip_prefix("pulls/")).or_else(|| rest.strip_prefix("issues/"))?;
        rest.split('/').next()?.parse::<u64>().ok()
    });
    let (page, name) = match (operation.name.split_once('.')?, resource("branch"), number) {
        (("contents", "write"), Some(branch), _) => (format!("/tree/{branch}"), "Branch"),
        (("pulls", _), _, Some(number)) => (format!("/pull/{number}"), "Pull request"),
        (("pulls", _), Some(branch), _) => (format!("/pulls?q=head:{branch}"), "Pull request"),
        (("pulls", _), ..) => ("/pulls".to_owned(), "Pull requests"),
        (("issues", _), _, Some(number)) => (format!("/issues/{number}"), "Issue"),
        (("issues", _), ..) => ("/issues".to_owned(), "Issues"),
        _ => (String::new(), "Repository"),
    };
    Some((format!("https://{site}/{repo}{page}"), name))
}

#[cfg(test)]
mod tests {
    use chancery_admin::grant::Grant;

    use super::*;

    fn registry(format: &str, mcp_path: &str) -> Registry {
        let upstream = v1::Upstream {
            host: "git.test".to_owned(),
            port: 443,
            ..Default::default()
        };
        let spec = v1::ConnectionSpec {
            name: "a".to_owned(),
            error_format: format.to_owned(),
            mcp_path: mcp_path.to_owned(),
            upstreams: vec![upstream],
            ..Default::default()
        };
        let connection = v1::Connection {
            spec: Some(spec),
            ..Default::default()
        };
        Registry {
            connections: vec![connection],
            ..Default::default()
        }
    }

    /// A refusal, from `METHOD [PATH] [OPERATION ARGUMENT=VALUE…]`. A final `?` marks an inexact value.
    fn refused(text: &str) -> v1::DetailedRecord {
        let mut words = text.split(' ').peekable();
        let method = words.next().unwrap().to_owned();
        let path = words.next_if(|it| it.starts_with('/')).unwrap_or_default();
        let resource = |(name, value): (&str, &str)| v1::CallResource {
            name: name.to_owned(),
            value: value.trim_end_matches('?').to_owned(),
            is_inexact: value.ends_with('?'),
        };
        let operation = words.next().map(|name| v1::CallOperation {
            name: name.to_owned(),
            resources: words
                .filter_map(|it| it.split_once('='))
                .map(resource)
                .collect(),
        });
        v1::DetailedRecord {
            token: Some(v1::CallToken {
                audience: "connection:a".to_owned(),
                subject: "coder".to_owned(),
                ..Default::default()
            }),
            calls: Some(v1::CallCount {
                method,
                reason: "CALL_NOT_GRANTED".to_owned(),
                ..Default::default()
            }),
            details: Some(v1::CallDetails {
                host: "api.git.test".to_owned(),
                path: path.to_owned(),
                operations: operation.into_iter().collect(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn offered(registry: &Registry, record: &v1::DetailedRecord) -> String {
        let held = "connection:a tool=issues.create(repo=a/b) tool=pay(amount<=5)";
        let held = [held.parse::<Grant>().unwrap().0];
        match remedy(record, registry, ("coder", &held), 0) {
            Some(Remedy::Grant(grant)) => grant.replace("connection:a ", ""),
            Some(Remedy::Granted) => "granted".to_owned(),
            None => String::new(),
        }
    }

    #[test]
    fn a_grant_is_offered_only_if_it_allows_exactly_the_refused_call() {
        let github = registry("github", "");
        let (slack, mcp) = (registry("slack", ""), registry("", "/mcp"));
        for (registry, call, expected) in [
            (
                &github,
                "PUT pulls.merge repo=A/b",
                "tool=pulls.merge(repo=a/b)",
            ),
            (&github, "POST issues.create repo=a/b", "granted"),
            (&github, "PUT pulls.merge repo=a/b?", ""),
            (&github, "PUT pulls.merge repo=?", ""),
            (&github, "POST /graphql", ""),
            (&slack, "POST chat.postMessage channel=C1", ""),
            (&mcp, "tools/call search", "tool=search"),
            (&mcp, "tools/call s*", ""),
            (&mcp, "tools/call pay", ""),
        ] {
            assert_eq!(offered(registry, &refused(call)), expected, "{call}");
        }
    }

    #[test]
    fn no_grant_is_offered_for_a_refusal_that_it_would_not_cure() {
        let (github, merge) = (registry("github", ""), refused("PUT pulls.merge repo=a/b"));
        let (mut exhausted, mut delegated) = (merge.clone(), merge);
        exhausted.calls.as_mut().unwrap().reason = "BUDGET_EXHAUSTED".to_owned();
        delegated.token.as_mut().unwrap().actors = vec!["helper".to_owned()];
        assert_eq!(offered(&github, &exhausted), "");
        assert_eq!(offered(&github, &delegated), "");
    }

    #[test]
    fn a_link_has_only_the_connections_host_and_plain_values() {
        let github = registry("github", "");
        for (call, expected) in [
            (
                "POST contents.write repo=a/b branch=x/y",
                Some("a/b/tree/x/y"),
            ),
            ("POST contents.write repo=a/b branch=../../c", Some("a/b")),
            (
                "PUT /repos/a/b/pulls/7/merge pulls.merge repo=a/b",
                Some("a/b/pull/7"),
            ),
            ("POST pulls.create repo=a/b branch=x&y", Some("a/b/pulls")),
            ("POST issues.create repo=a/b?", None),
            ("POST issues.create repo=../logout", None),
        ] {
            let expected = expected.map(|it| format!("https://git.test/{it}"));
            assert_eq!(link(&refused(call), &github).map(|it| it.0), expected);
        }
        let mut elsewhere = refused("POST issues.create repo=a/b");
        elsewhere.details.as_mut().unwrap().host = "other.test".to_owned();
        assert_eq!(link(&elsewhere, &github), None);
    }
}
