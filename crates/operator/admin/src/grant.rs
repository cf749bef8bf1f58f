//! Parses and formats the command-line syntax of grants.

use std::{fmt, str::FromStr, time::SystemTime};

use chancery_client::{ToolLimit, rule_needs_approval, set_rule_approval, v1};
use chancery_connection::AUDIENCE_PREFIX;
use chancery_credential::MAX_TOOL_CALLS;
use serde::Serialize;

use crate::{
    http_rule,
    time::{DurationArg, Expiry, instant},
    tool_calls,
};

/// A word that differs from `bearer` by at most this many letters counts as a typing error.
const MAX_TYPOS: usize = 1;

/// A grant parsed from one argument, `AUDIENCE SCOPE... [OPTION...]`. A scope that looks like an
/// option needs the prefix `scope=`. A grant for a connection has rules in place of scopes.
#[derive(Debug, Clone)]
pub struct Grant(pub v1::Grant);

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut words = text.split_ascii_whitespace();
        let audience = words
            .next()
            .ok_or("a grant must begin with an audience: `AUDIENCE SCOPE...`")?
            .to_owned();
        let mut words: Vec<_> = words.collect();
        let is_connection = audience.starts_with(AUDIENCE_PREFIX);
        let tool_calls = match is_connection {
            true => http_rule::take_rules(&mut words)?,
            false => Vec::new(),
        };
        let has_http_rules = !tool_calls.is_empty();
        let mut grant = v1::Grant {
            audience,
            tool_calls,
            ..v1::Grant::default()
        };
        let mut is_approval_required = false;
        for word in words {
            match word.split_once('=') {
                Some(("ttl", duration)) => {
                    let seconds = duration.parse::<DurationArg>()?.0.as_secs();
                    grant.max_ttl_seconds = u32::try_from(seconds)
                        .ok()
                        .filter(|seconds| *seconds > 0)
                        .ok_or(
                            "a grant's ttl must be at least one second and less than one hour",
                        )?;
                }
                Some(("scope", scope)) => grant.scopes.push(scope.to_owned()),
                Some(("from", from)) => grant.from = moment(from)?,
                Some(("until", until)) => grant.until = moment(until)?,
                Some(("depth", depth)) => {
                    let depth = depth.parse::<u8>().ok().filter(|depth| *depth <= 8);
                    let depth =
                        depth.ok_or("a grant's depth must be a whole number from 0 to 8")?;
                    grant.depth = Some(depth.into());
                }
                Some(("approval", "required")) => is_approval_required = true,
                Some(("approval", _)) => {
                    return Err(format!(
                        "`{word}` is not a grant option: write `approval=required`, or leave it out"
                    ));
                }
                Some(("tool", calls)) if calls.contains('(') && !calls.ends_with(')') => {
                    return Err(format!(
                        "`{word}` must end with `)`: write its limits without spaces"
                    ));
                }
                Some(("tool", calls)) => grant.tool_calls.push(calls.parse::<ToolLimit>()?.0),
                _ if is_connection && is_like_limit(word) => {
                    return Err(format!(
                        "`{word}` is not a grant option. A limit belongs inside a rule, without \
                         spaces: `tool=OPERATION(ARGUMENT=VALUE)`. `chancery connection operations \
                         NAME` lists the operations"
                    ));
                }
                Some(_) => return Err(unknown_option(word)),
                None if word == "bearer" => grant.bearer = true,
                None if is_misspelt_bearer(word) => return Err(unknown_option(word)),
                None if has_http_rules => {
                    return Err(format!(
                        "`{word}` is not part of a rule: write methods and then paths that begin \
                         with `/`, as in `GET,POST /a/ /b`, or name an operation with `tool=NAME`"
                    ));
                }
                None => grant.scopes.push(word.to_owned()),
            }
        }
        if is_connection {
            check_rules(&grant, has_http_rules)?;
        } else if grant.scopes.is_empty() {
            return Err(
                "a grant needs at least one scope after the audience: `AUDIENCE SCOPE...`"
                    .to_owned(),
            );
        }
        if is_approval_required || needs_approval(&grant) {
            require_approval(&mut grant, is_approval_required)?;
        }
        // A grant with conditions uses `limited_audience`, so that no reader can mistake it
        // for an unconditional grant.
        let is_limited = grant != without_conditions(&grant);
        if is_limited {
            grant.limited_audience = std::mem::take(&mut grant.audience);
        }
        Ok(Self(grant))
    }
}

fn check_rules(grant: &v1::Grant, has_http_rules: bool) -> Result<(), String> {
    if grant.tool_calls.is_empty() && grant.scopes.is_empty() {
        Err(
            "a grant for a connection needs at least one rule: `connection:NAME GET /PATH/`, or \
             `connection:NAME tool=NAME` for an operation or an MCP tool"
                .to_owned(),
        )
    } else if grant.audience.contains('*') && (has_http_rules || grant.scopes.is_empty()) {
        Err("no wildcard matches a connection: write a grant for each one".to_owned())
    } else if grant.tool_calls.len() > MAX_TOOL_CALLS {
        Err(format!(
            "a grant has at most {MAX_TOOL_CALLS} rules: put the others in another grant"
        ))
    } else {
        Ok(())
    }
}

fn require_approval(grant: &mut v1::Grant, has_option: bool) -> Result<(), String> {
    let rules = &mut grant.tool_calls;
    if !grant.audience.starts_with(AUDIENCE_PREFIX)
        || grant.audience.contains('*')
        || rules.is_empty()
    {
        return Err("only a gateway can hold a call for approval, so `approval=required` needs a connection and \
                    a rule, as in `connection:NAME POST /PATH approval=required`".to_owned());
    }
    if !has_option && !rules.iter().all(rule_needs_approval) {
        return Err("approval applies to a whole grant: put the rules that need it in a grant of their own, \
                    with `approval=required`".to_owned());
    }
    rules
        .iter_mut()
        .for_each(|rule| set_rule_approval(rule, true));
    Ok(())
}

/// Whether the grant has `approval=required`.
pub fn needs_approval(grant: &v1::Grant) -> bool {
    grant.tool_calls.iter().any(rule_needs_approval)
}

/// The same grant with or without `approval=required`.
pub fn with_approval(mut grant: v1::Grant, is_needed: bool) -> v1::Grant {
    for rule in &mut grant.tool_calls {
        set_rule_approval(rule, is_needed);
    }
    grant
}

/// Whether a word looks like a limit on an argument, such as `model=small`.
pub(crate) fn is_like_limit(word: &str) -> bool {
    word.contains(['=', '~', '<', '>', '('])
}

/// Puts each rule's arguments in the order in which nodes store them.
pub(crate) fn sort_arguments(grant: &mut v1::Grant) {
    for rule in &mut grant.tool_calls {
        rule.arguments.sort_by(|a, b| a.name.cmp(&b.name));
    }
}

fn without_conditions(grant: &v1::Grant) -> v1::Grant {
    v1::Grant {
        audience: grant.audience.clone(),
        scopes: grant.scopes.clone(),
        max_ttl_seconds: grant.max_ttl_seconds,
        bearer: grant.bearer,
        ..v1::Grant::default()
    }
}

/// The audience of a grant, with or without conditions.
pub fn audience(grant: &v1::Grant) -> &str {
    match grant.audience.as_str() {
        "" => &grant.limited_audience,
        audience => audience,
    }
}

/// Parses a timestamp, or a duration from now, into seconds since the Unix epoch.
fn moment(text: &str) -> Result<u64, String> {
    Ok(text.parse::<Expiry>()?.seconds(SystemTime::now()))
}

fn is_misspelt_bearer(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_alphabetic())
        && strsim::osa_distance(&word.to_ascii_lowercase(), "bearer") <= MAX_TYPOS
}

/// The error for a misspelt option, which would otherwise become a scope.
fn unknown_option(word: &str) -> String {
    format!(
        "`{word}` is not a grant option. The options are `ttl=DURATION`, `bearer`, \
         `from=TIME`, `until=TIME`, `depth=N`, `tool=CALLS` and `approval=required`. If you meant \
         a scope, write `scope={word}`"
    )
}

/// A grant in the form used for table and JSON output.
#[derive(Debug, Serialize)]
pub struct GrantView {
    audience: String,
    scopes: Vec<String>,
    max_ttl_seconds: u32,
    bearer: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    until: Option<String>,
    /// The maximum length of a delegation chain that starts with a token from this grant.
    #[serde(skip_serializing_if = "Option::is_none")]
    depth: Option<String>,
    /// The tool calls to which the grant's tokens are limited, in command-line syntax.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    tools: Vec<String>,
    /// The grant's HTTP rules. Set instead of `tools` if every limit is an HTTP rule for a
    /// connection.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    rules: Vec<String>,
    /// `required` if a person must approve each call.
    #[serde(skip_serializing_if = "Option::is_none")]
    approval: Option<&'static str>,
}

impl fmt::Display for GrantView {
    /// Formats the grant in command-line syntax.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Exhaustive destructuring makes the compiler flag a new field that is not displayed.
        let Self {
            audience,
            scopes,
            max_ttl_seconds,
            bearer,
            from,
            until,
            depth,
            tools,
            rules,
            approval,
        } = self;
        f.write_str(audience)?;
        for scope in scopes {
            // Without the prefix it would read as an option or a rule.
            let is_ambiguous = scope.contains('=')
                || is_misspelt_bearer(scope)
                || !rules.is_empty()
                || audience.starts_with(AUDIENCE_PREFIX) && http_rule::is_methods(scope);
            write!(f, " {}{scope}", if is_ambiguous { "scope=" } else { "" })?;
        }
        rules.iter().try_for_each(|rule| write!(f, " {rule}"))?;
        if *max_ttl_seconds > 0 {
            write!(f, " ttl={max_ttl_seconds}s")?;
        }
        if *bearer {
            f.write_str(" bearer")?;
        }
        for (name, value) in [("from", from), ("until", until), ("depth", depth)] {
            if let Some(value) = value {
                write!(f, " {name}={value}")?;
            }
        }
        tools
            .iter()
            .try_for_each(|tool| write!(f, " tool={tool}"))?;
        approval
            .iter()
            .try_for_each(|it| write!(f, " approval={it}"))
    }
}

impl From<v1::Grant> for GrantView {
    fn from(mut grant: v1::Grant) -> Self {
        let approval = (needs_approval(&grant) && grant.tool_calls.iter().all(rule_needs_approval))
            .then_some("required");
        if approval.is_some() {
            grant = with_approval(grant, false);
        }
        let rules = grant.tool_calls.iter().map(http_rule::text);
        let rules = rules.collect::<Option<Vec<_>>>();
        let rules = rules.filter(|_| audience(&grant).starts_with(AUDIENCE_PREFIX));
        let tools = grant.tool_calls.iter().filter(|_| rules.is_none());
        Self {
            audience: audience(&grant).to_owned(),
            scopes: grant.scopes,
            max_ttl_seconds: grant.max_ttl_seconds,
            bearer: grant.bearer,
            from: instant(grant.from),
            until: instant(grant.until),
            // A string, because tables omit numbers that are 0.
            depth: grant.depth.map(|depth| depth.to_string()),
            tools: tools.map(tool_calls::text).collect(),
            rules: rules.unwrap_or_default(),
            approval,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn approval_marks_every_rule_and_survives_a_round_trip() {
        for typed in [
            "connection:a tool=pulls.merge(repo=acme/app) tool=tags.write approval=required",
            "connection:a POST /refunds DELETE /customers/ ttl=60s approval=required",
        ] {
            let grant = typed.parse::<Grant>().unwrap().0;
            assert!(grant.tool_calls.iter().all(rule_needs_approval));
            assert_eq!(GrantView::from(grant).to_string(), typed);
        }
        for (typed, why) in [
            ("mail send approval=required", "needs a connection"),
            ("mail send tool=a(approval:required)", "needs a connection"),
            ("connection:a read approval=required", "and a rule"),
            (
                "connection:a GET / approval=yes",
                "write `approval=required`",
            ),
            (
                "connection:a tool=a(approval:required) tool=b",
                "whole grant",
            ),
        ] {
            assert!(typed.parse::<Grant>().unwrap_err().contains(why), "{typed}");
        }
    }

    #[test]
    fn grants_parse_with_their_options_and_malformed_ones_are_rejected() {
        let grant: Grant = "https://ledger.example/* ledger:read ledger:write ttl=2m bearer"
            .parse()
            .unwrap();
        assert_eq!(grant.0.audience, "https://ledger.example/*");
        assert_eq!(grant.0.scopes, ["ledger:read", "ledger:write"]);
        assert_eq!((grant.0.max_ttl_seconds, grant.0.bearer), (120, true));

        let odd: Grant = "mail scope=bearer scope=tll=5m bear:er reader"
            .parse()
            .unwrap();
        assert_eq!(odd.0.scopes, ["bearer", "tll=5m", "bear:er", "reader"]);
        assert!(!odd.0.bearer);

        let limited = "pay pay:send until=2030-01-31T00:00:00Z depth=1 tool=pay.send(amount<=100)";
        let limited = limited.parse::<Grant>().unwrap().0;
        assert_eq!((limited.until, limited.depth), (1_896_048_000, Some(1)));
        assert_eq!(limited.tool_calls[0].arguments[0].maximum, 100);

        let plain: Grant = "mail send".parse().unwrap();
        assert_eq!((plain.0.max_ttl_seconds, plain.0.bearer), (0, false));
        for bad in [
            "",
            "mail",
            "mail ttl=2m",
            "mail send ttl=0s",
            "mail send ttl=2",
            "mail send tll=5m",
            "mail send TTL=5m",
            "mail send bearerr",
            "mail send Bearer",
            "mail send until=later",
            "mail send depth=-1",
            "mail send tool=(a=1)",
        ] {
            assert!(bad.parse::<Grant>().is_err(), "{bad}");
        }
    }
}
