//! Formats grants and identity provider rules as the command line accepts them.

use chancery_client::api;
use chancery_connection::AUDIENCE_PREFIX;

use crate::{pulse::role_name, text::When};

pub(crate) fn audience(grant: &api::Grant) -> &str {
    match grant.audience.as_str() {
        "" => &grant.limited_audience,
        audience => audience,
    }
}

/// Everything that a grant says except its audience: `pay:send ttl=60s tool=pay.send(amount<=50)`.
pub(crate) fn terms(grant: &api::Grant) -> String {
    // Every field is named, so that a new one does not compile unless it is shown.
    let api::Grant {
        audience: _,
        limited_audience: _,
        scopes,
        max_ttl_seconds,
        bearer,
        from,
        until,
        depth,
        tool_calls,
    } = grant;
    // Without the prefix, such a scope would look like a limit.
    let scope = |scope: &String| match scope.contains('=') || scope == "bearer" {
        true => format!("scope={scope}"),
        false => scope.clone(),
    };
    let time = |name, at: u64| (at != 0).then(|| format!("{name}={}", When::at(at, 0).exact));
    let is_connection = audience(grant).starts_with(AUDIENCE_PREFIX);
    let (mut words, mut tools) = (Vec::new(), Vec::new());
    words.extend(scopes.iter().map(scope));
    for calls in tool_calls {
        match http_rule(calls).filter(|_| is_connection) {
            Some(rule) => words.push(rule),
            None => tools.push(tool_limit(calls)),
        }
    }
    words.extend((*max_ttl_seconds != 0).then(|| format!("ttl={max_ttl_seconds}s")));
    words.extend(bearer.then(|| "bearer".to_owned()));
    words.extend(time("from", *from));
    words.extend(time("until", *until));
    words.extend(depth.map(|depth| format!("depth={depth}")));
    words.extend(tools);
    words.join(" ")
}

/// Formats a tool limit as an HTTP rule, such as `GET,POST /repos/acme/`, if that loses nothing.
fn http_rule(calls: &api::ToolCalls) -> Option<String> {
    let path = match calls.tool.strip_suffix('*') {
        Some(prefix) => prefix.ends_with('/').then_some(prefix)?,
        None => (!calls.tool.ends_with('/')).then_some(calls.tool.as_str())?,
    };
    let is_method = |it: &String| it != "ANY" && it.bytes().all(|it| it.is_ascii_uppercase());
    if !path.starts_with('/') || !calls.arguments.is_empty() || !calls.actions.iter().all(is_method)
    {
        return None;
    }
    let methods = match calls.actions.is_empty() {
        true => "ANY".to_owned(),
        false => calls.actions.join(","),
    };
    let is_origin = |it: &str| {
        it.strip_prefix("https://")
            .is_some_and(|it| !it.contains('/'))
    };
    match calls.locations.as_slice() {
        [] => Some(format!("{methods} {path}")),
        [origin] if is_origin(origin) => Some(format!("{methods} {origin}{path}")),
        _ => None,
    }
}

fn tool_limit(calls: &api::ToolCalls) -> String {
    format!("tool={}", chancery_client::RuleText(calls.clone()))
}

/// The claims that a rule requires: `groups="staff" tid="t1"`.
pub(crate) fn claims(rule: &api::PlatformRule) -> String {
    let claims = rule.claims.iter();
    let mut claims: Vec<_> = claims.map(|(name, it)| format!("{name}={it:?}")).collect();
    claims.sort();
    claims.join(" ")
}

/// Formats an identity provider rule for display: its name pattern, claims and granted access.
pub(crate) fn rule(rule: &api::PlatformRule) -> String {
    let mut words = vec![rule.agent.clone(), claims(rule)];
    words.extend((!rule.like.is_empty()).then(|| format!("like={}", rule.like)));
    if let Some(people) = &rule.people {
        words.push(format!("grant-set={}", people.grant_set));
        words.extend(people.agents.iter().map(|it| format!("agent={it}")));
    }
    if let Some(operators) = &rule.operators {
        words.extend(
            operators
                .roles()
                .map(|it| format!("role={}", role_name(it))),
        );
        words.extend(operators.owners.iter().map(|it| format!("owner={it}")));
    }
    words.retain(|word| !word.is_empty());
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use chancery_client::RuleText;

    use super::*;

    #[test]
    fn a_grant_is_shown_with_all_its_limits() {
        let amount = api::ArgumentLimit {
            name: "amount".to_owned(),
            maximum: 50,
            ..api::ArgumentLimit::default()
        };
        let currency = api::ArgumentLimit {
            name: "currency".to_owned(),
            one_of: vec!["EUR".to_owned(), "USD".to_owned()],
            ..api::ArgumentLimit::default()
        };
        let grant = api::Grant {
            limited_audience: "pay".to_owned(),
            scopes: vec!["pay:send".to_owned(), "depth=0".to_owned()],
            max_ttl_seconds: 60,
            bearer: true,
            until: 86_400,
            depth: Some(1),
            tool_calls: vec![api::ToolCalls {
                tool: "pay.send".to_owned(),
                actions: vec!["send".to_owned()],
                locations: Vec::new(),
                arguments: vec![amount, currency],
            }],
            ..api::Grant::default()
        };
        assert_eq!(audience(&grant), "pay");
        assert_eq!(
            terms(&grant),
            "pay:send scope=depth=0 ttl=60s bearer until=1970-01-02T00:00:00Z depth=1 \
             tool=pay.send(action:send,amount<=50,currency=EUR|USD)"
        );
    }

    #[test]
    fn a_connection_grant_is_shown_as_methods_and_paths_if_that_loses_nothing() {
        let shown = |audience: &str, limit: &str| {
            terms(&api::Grant {
                limited_audience: audience.to_owned(),
                tool_calls: vec![limit.parse::<RuleText>().unwrap().0],
                ..api::Grant::default()
            })
        };
        for (limit, rule) in [
            ("/repos/acme/*(action:GET)", "GET /repos/acme/"),
            ("/user(action:GET|POST)", "GET,POST /user"),
            ("/*(location:https://a.example)", "ANY https://a.example/"),
        ] {
            assert_eq!(shown("connection:api", limit), rule);
            assert_eq!(shown("https://a.example", limit), format!("tool={limit}"));
        }
        for limit in [
            "/exactly/",
            "/repos/acme*",
            "/a(limit<=10)",
            "/a(action:ANY)",
            "/a(location:https://a.example/b)",
            "search(limit<=10)",
        ] {
            assert_eq!(shown("connection:api", limit), format!("tool={limit}"));
        }
    }
}
