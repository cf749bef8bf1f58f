//! Suggests the narrowest grant for a refused call.
//!
//! The agent chooses the request, and an operator pastes the suggestion into a shell. So a value that
//! cannot be written safely becomes a placeholder, and never a wider rule.

use chancery_client::{ToolLimit, v1};
use chancery_credential::{Alternative, MAX_TOOL_CALLS, Scope, ToolCalls};
use serde_json::{Map, Value};

use crate::{
    Call, HttpCall, WEBSOCKET, audience,
    mcp::is_safe_to_paste,
    operations::{Api, Kind, Operation, Unclassified},
};

const PLACEHOLDER: &str = "VALUE";

/// The sentence that follows the cause in a refusal. `rules` are those that refused the call.
#[must_use]
pub fn advice(agent: &str, connection: &str, rules: &[ToolCalls], call: &Call<'_>) -> String {
    let Some(grant) = grant(connection, rules, call) else {
        return no_suggestion(connection);
    };
    let fill = match has_placeholder(&grant) {
        true => format!("replace {PLACEHOLDER} and "),
        false => String::new(),
    };
    format!("To allow it, {fill}run: chancery allow {agent} '{grant}'")
}

/// Like [`advice`], for a token that was delegated along `chain`. The token does not show who lacks
/// the grant, or whether its subject is a person, so this gives no command.
#[must_use]
pub fn delegated_advice(
    chain: &[&str],
    connection: &str,
    rules: &[ToolCalls],
    call: &Call<'_>,
) -> String {
    let Some(grant) = grant(connection, rules, call) else {
        return no_suggestion(connection);
    };
    format!(
        "The token is delegated, so each of {} needs the grant '{grant}'. Add it where it is \
         missing, for a person to their grant set, and get a new token",
        chain.join(", ")
    )
}

/// Like [`advice`], for a run that acts for a person. It sees only what both parties may do, so it cannot
/// tell which of them lacks the grant.
#[must_use]
pub fn advice_for_person(
    agent: &str,
    grant_set: &str,
    connection: &str,
    rules: &[ToolCalls],
    call: &Call<'_>,
) -> String {
    let Some(grant) = grant(connection, rules, call) else {
        return no_suggestion(connection);
    };
    format!(
        "This run acts for a person, so both the agent {agent} and the grant set `{grant_set}` must \
         allow '{grant}'. Ask a registrar to add it where it is missing"
    )
}

/// Returns the grant that would allow the refused `call`, as [`advice`] suggests it. `None` if no
/// grant can be suggested, or if the grant has a placeholder that an operator must fill in.
#[must_use]
pub fn exact_grant(connection: &str, rules: &[ToolCalls], call: &Call<'_>) -> Option<String> {
    grant(connection, rules, call).filter(|it| !has_placeholder(it))
}

fn has_placeholder(grant: &str) -> bool {
    grant.contains(&format!("={PLACEHOLDER}"))
}

fn grant(connection: &str, rules: &[ToolCalls], call: &Call<'_>) -> Option<String> {
    let suggested = suggest(rules, call).filter(|it| (1..=MAX_TOOL_CALLS).contains(&it.len()));
    let mut text = suggested?.join(" ");
    // Widening a limit must not remove the need for approval.
    if rules
        .iter()
        .any(|it| it.needs_approval() && is_named_by(call, it))
    {
        text.push_str(" approval=required");
    }
    // Fish reads a backslash between single quotes as an escape.
    let is_safe = !text.contains(['\'', '\\'])
        && (text.chars()).all(|it| matches!(it, ' '..='~') || it.is_alphanumeric());
    is_safe.then(|| format!("{} {text}", audience(connection)))
}

fn is_named_by(call: &Call<'_>, rule: &ToolCalls) -> bool {
    let operations = match *call {
        Call::Tool { name, .. } => {
            return name.parse::<Scope>().is_ok_and(|it| rule.tool.matches(&it));
        }
        Call::Request { inspection, .. } => inspection.operations.as_deref().unwrap_or_default(),
        Call::Operations { operations, .. } => operations,
        Call::Http(_) | Call::McpSession => &[],
    };
    operations.iter().any(|it| rule.names_operation(&it.name))
}

fn no_suggestion(connection: &str) -> String {
    format!(
        "No grant is suggested, because it would allow more than this call: see `chancery connection operations {connection}`"
    )
}

/// One grant must allow everything that a call does, so this includes the parts that were allowed.
fn suggest(rules: &[ToolCalls], call: &Call<'_>) -> Option<Vec<String>> {
    match *call {
        Call::Http(http) => Some(vec![path_rule(http)?]),
        Call::Request {
            http,
            api,
            inspection,
        } => match &inspection.operations {
            Ok(operations) => operation_rules(rules, api, operations),
            // At S3, a rule for the path would also allow changes to policies and ACLs.
            Err(Unclassified::NoRoute) if !api.is_s3(http.upstream) => {
                let further = inspection.prerequisites.iter().map(|it| it.calls().next());
                std::iter::once(Some(http))
                    .chain(further)
                    .map(|it| path_rule(it?))
                    .collect()
            }
            Err(_) => None,
        },
        Call::Operations {
            api, operations, ..
        } => operation_rules(rules, api, operations),
        Call::Tool { name, arguments } => Some(vec![tool_rule(rules, name, arguments)?]),
        Call::McpSession => None,
    }
}

fn path_rule(http: HttpCall<'_>) -> Option<String> {
    let (method, path) = (http.method, http.target.path());
    path.parse::<Scope>()
        .ok()
        .filter(|_| !path.contains(['{', '}']))?;
    let is_common = matches!(
        method,
        "GET" | "HEAD" | "POST" | "PUT" | "PATCH" | "DELETE" | "OPTIONS" | WEBSOCKET
    );
    // After a method, a final slash would stand for every path below.
    match is_common && !path.ends_with('/') {
        true => Some(format!("{method} {path}")),
        false => (is_safe_to_paste(method) && !path.contains(['(', ')']))
            .then(|| format!("tool={path}(action:{method})")),
    }
}

/// Keeps a limit on each argument that the refusing rules limit.
fn tool_rule(
    rules: &[ToolCalls],
    name: &str,
    arguments: Option<&Map<String, Value>>,
) -> Option<String> {
    let tool = name
        .parse::<Scope>()
        .ok()
        .filter(|_| is_safe_to_paste(name))?;
    let limits = rules
        .iter()
        .filter(|it| it.tool.matches(&tool))
        .flat_map(ToolCalls::limits);
    let mut names: Vec<_> = limits.map(|it| it.name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    // An agent can add limits with any name to its own token.
    names.iter().all(|it| is_safe_to_paste(it)).then_some(())?;
    let value = |name: &str| {
        let (all, mut keys) = (arguments?, name.split('.'));
        let first = all.get(keys.next()?);
        all.get(name)
            .or_else(|| keys.try_fold(first?, |value, key| value.get(key)))
    };
    Some(text(
        name,
        names.into_iter().map(|it| limit(it, value(it))).collect(),
    ))
}

fn operation_rules(
    rules: &[ToolCalls],
    api: &Api,
    operations: &[Operation],
) -> Option<Vec<String>> {
    let mut suggested = Vec::new();
    let is_implicit = |it: &Operation| api.definition(&it.name).is_some_and(|it| it.implicit);
    let needs_implicit = operations.iter().all(is_implicit);
    for operation in operations
        .iter()
        .filter(|it| needs_implicit || !is_implicit(it))
    {
        let mut limits = Vec::new();
        for argument in api
            .definition(&operation.name)?
            .arguments
            .iter()
            .filter(|_| !needs_implicit)
        {
            let (name, value) = (&argument.name, operation.arguments.get(&argument.name));
            let same = rules
                .iter()
                .filter(|it| it.names_operation(&operation.name));
            let is_limited = same.flat_map(|it| &it.arguments).any(|it| it.name == *name);
            let is_pending = operation.any.contains(name)
                || operation.lookups.iter().any(|it| it.argument == *name);
            limits.push(match (operation.why_unknown(name), value) {
                (Some(Unclassified::Invalid(_)), _) => return None,
                (why, _) if why.is_some() || is_pending => {
                    one_of(name, Alternative::Literal(PLACEHOLDER))
                }
                (_, Some(Value::String(prefix))) if operation.prefix.as_ref() == Some(name) => {
                    (!prefix.contains('*'))
                        .then(|| one_of(name, Alternative::Pattern(&format!("{prefix}*"))))?
                }
                (_, None)
                    if !is_limited && !argument.is_resource && argument.kind == Kind::Text =>
                {
                    continue;
                }
                _ => limit(name, value),
            });
        }
        let rule = text(&operation.name, limits);
        if !suggested.contains(&rule) {
            (suggested.len() < MAX_TOOL_CALLS).then_some(())?;
            suggested.push(rule);
        }
    }
    Some(suggested)
}

fn limit(name: &str, value: Option<&Value>) -> v1::ArgumentLimit {
    match value {
        None => one_of(name, Alternative::Absent),
        Some(Value::String(text)) => one_of(name, Alternative::Literal(text)),
        Some(value @ (Value::Number(_) | Value::Bool(_))) => {
            one_of(name, Alternative::Literal(&value.to_string()))
        }
        Some(_) => one_of(name, Alternative::Literal(PLACEHOLDER)),
    }
}

fn one_of(name: &str, value: Alternative<'_>) -> v1::ArgumentLimit {
    let value = if value.is_valid() {
        value
    } else {
        Alternative::Literal(PLACEHOLDER)
    };
    v1::ArgumentLimit {
        name: name.to_owned(),
        one_of: vec![value.encode()],
        ..v1::ArgumentLimit::default()
    }
}

fn text(tool: &str, arguments: Vec<v1::ArgumentLimit>) -> String {
    format!(
        "tool={}",
        ToolLimit(v1::ToolCalls {
            tool: tool.to_owned(),
            arguments,
            ..v1::ToolCalls::default()
        })
    )
}
