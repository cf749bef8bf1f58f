//! Formats grants and identity provider rules as the command line accepts them.

use chancery_admin::grant::GrantView;
use chancery_client::{set_rule_approval, v1};
use chancery_credential::Alternatives;

use crate::pulse::role_name;

pub(crate) fn typed(grant: &v1::Grant) -> String {
    GrantView::from(grant.clone()).to_string()
}

/// Rewrites the grants in a command's parameters, which nodes format as `grant=a[b]+tool=c`. Text
/// that is not understood stays as it is, so that an approver misses nothing.
pub(crate) fn retype(details: &str) -> String {
    let field = |field: &str| match field.strip_prefix("grant=").and_then(parse_stored) {
        Some(grant) => format!("grant='{}'", typed(&grant).replace('\'', r"'\''")),
        None => field.to_owned(),
    };
    Vec::from_iter(split(details, ' ').into_iter().map(field)).join(" ")
}

/// Splits at each separator that is outside quotes. The space after a comma separates nothing.
fn split(text: &str, separator: char) -> Vec<&str> {
    let (mut is_quoted, mut is_escaped, mut previous) = (false, false, ' ');
    let parts = text.split(move |it: char| {
        is_quoted ^= it == '"' && !is_escaped;
        is_escaped = is_quoted && it == '\\' && !is_escaped;
        let continues = std::mem::replace(&mut previous, it) == ',' && it == ' ';
        it == separator && !is_quoted && !continues
    });
    parts.collect()
}

fn word(text: &str) -> Option<String> {
    match text.starts_with('"') {
        true => serde_json::from_str(text).ok(),
        false => Some(text.to_owned()),
    }
}

fn parse_stored(text: &str) -> Option<v1::Grant> {
    let mut parts = split(text, '+').into_iter();
    let [audience, scopes]: [&str; 2] = split(parts.next()?, '[').try_into().ok()?;
    let scopes = split(scopes.strip_suffix(']')?, ',').into_iter();
    let mut grant = v1::Grant {
        audience: word(audience)?,
        scopes: (scopes.filter(|it| !it.is_empty()).map(word)).collect::<Option<_>>()?,
        ..v1::Grant::default()
    };
    for part in parts {
        match (split(part, '=').as_slice(), grant.tool_calls.last_mut()) {
            (["bearer"], None) => grant.bearer = true,
            ([ttl], None) => grant.max_ttl_seconds = ttl.strip_suffix('s')?.parse().ok()?,
            (["from", at], None) => grant.from = at.parse().ok()?,
            (["until", at], None) => grant.until = at.parse().ok()?,
            (["depth", depth], None) => grant.depth = Some(depth.parse().ok()?),
            ([name, values], Some(rule))
                if values.starts_with('[') || values.starts_with("Between(") =>
            {
                rule.arguments.push(limit(name, values)?);
            }
            (["approval", "required"], Some(rule)) => set_rule_approval(rule, true),
            (["action", action], Some(rule)) => rule.actions.push(word(action)?),
            (["location", location], Some(rule)) => rule.locations.push(word(location)?),
            (["tool", tool], _) => grant.tool_calls.push(v1::ToolCalls {
                tool: word(tool)?,
                ..v1::ToolCalls::default()
            }),
            _ => return None,
        }
    }
    Some(grant)
}

/// Reads `Between(0, 5)`, or literals and patterns as `["a"]~["b*"]`.
fn limit(name: &str, values: &str) -> Option<v1::ArgumentLimit> {
    let mut limit = v1::ArgumentLimit {
        name: word(name.strip_suffix('?').unwrap_or(name))?,
        ..v1::ArgumentLimit::default()
    };
    if let Some(range) = values.strip_prefix("Between(") {
        let (minimum, maximum) = range.strip_suffix(')')?.split_once(", ")?;
        (limit.minimum, limit.maximum) = (minimum.parse().ok()?, maximum.parse().ok()?);
        return Some(limit);
    }
    let mut lists = split(values, '~').into_iter();
    let mut list = || serde_json::from_str::<Vec<String>>(lists.next().unwrap_or("[]")).ok();
    let mut all = Alternatives::default();
    (all.one_of, all.patterns, all.absent) = (list()?, list()?, name.ends_with('?'));
    limit.one_of = all.encode()?;
    Some(limit)
}

/// The claims that a rule requires: `groups="staff" tid="t1"`.
pub(crate) fn claims(rule: &v1::PlatformRule) -> String {
    let claims = rule.claims.iter();
    let mut claims: Vec<_> = claims.map(|(name, it)| format!("{name}={it:?}")).collect();
    claims.sort();
    claims.join(" ")
}

/// Formats an identity provider rule for display: its name pattern, claims and granted access.
pub(crate) fn rule(rule: &v1::PlatformRule) -> String {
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
    use super::*;

    #[test]
    fn stored_grants_are_shown_as_they_are_typed() {
        for (stored, typed) in [
            ("pay[read,send]+60s+bearer", "pay read send ttl=60s bearer"),
            (
                "pay[send]+until=86400+depth=0+tool=t+amount=Between(0, 50)",
                "pay send until=1970-01-02T00:00:00Z depth=0 tool=t(amount<=50)",
            ),
            (
                "connection:a[]+tool=/repos/*+action=GET+action=POST",
                "connection:a GET,POST /repos/",
            ),
            (
                r#"connection:a[]+tool=t+branch=[]~["agent/*"]+tool?=["a", "b"]+tool=u"#,
                "connection:a tool=t(branch~agent/*,tool?=a|b) tool=u",
            ),
            (
                "connection:a[]+tool=t+approval=required+amount=Between(0, 5)+tool=u+approval=required",
                "connection:a tool=t(amount<=5) tool=u approval=required",
            ),
            (r#"files["a]+1s+tool=x["]"#, "files scope=a]+1s+tool=x["),
        ] {
            let shown = retype(&format!("owner=o grant={stored} key=k"));
            assert_eq!(shown, format!("owner=o grant='{typed}' key=k"));
        }
    }

    #[test]
    fn quoted_and_unknown_text_stays_as_it_is() {
        for details in [
            r#"description="a \" grant=pay[send] b""#,
            "grant=pay[send]+approval=required",
            "grant=pay[send",
            "grant=\"",
            "",
        ] {
            assert_eq!(retype(details), details);
        }
    }
}
