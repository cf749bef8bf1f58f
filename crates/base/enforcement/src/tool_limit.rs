//! Parses and formats tool limits in the syntax of grants.

use std::{fmt, str::FromStr};

use chancery_credential::{Alternatives, ArgumentLimit, ArgumentValues, ToolCalls};
use chancery_wire::v1;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// The characters that would end a value, a grant's word or a quoted shell argument.
const DELIMITERS: [char; 4] = [' ', ',', '|', '\''];
const IN_PATTERN: &AsciiSet = &CONTROLS.add(b' ').add(b',').add(b'|').add(b'\'').add(b'%');
const IN_LITERAL: &AsciiSet = &IN_PATTERN.add(b'*');

/// How a single rule shows its grant's `approval=required`. With `=`, it would limit an argument.
const APPROVAL: &str = "approval:required";

/// A tool limit, parsed from text such as `payments.send(amount<=100,currency=EUR|USD)`. The
/// parentheses can also contain `action:send|refund` and `location:https://pay.example`. Put its
/// value in [`v1::MintRequest::tool_calls`].
///
/// `branch~agent/*|dev` has patterns and `%XX` escapes. `!force` requires that the argument is absent,
/// and `event?=COMMENT` or `ref?~agent/*` allows that. With `approval:required`, a gateway holds each
/// call until a person approves it.
#[derive(Debug, Clone, PartialEq)]
pub struct ToolLimit(pub v1::ToolCalls);

impl FromStr for ToolLimit {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (tool, limits) = match text.split_once('(') {
            None => (text, ""),
            Some((tool, rest)) => {
                let limits = rest.strip_suffix(')');
                (
                    tool,
                    limits.ok_or("a tool's list of limits must end with `)`")?,
                )
            }
        };
        if tool.is_empty() {
            return Err(
                "the tool name must come first, as in `payments.send(amount<=100)`".to_owned(),
            );
        }
        let mut calls = v1::ToolCalls {
            tool: tool.to_owned(),
            ..v1::ToolCalls::default()
        };
        for limit in limits.split(',').filter(|limit| !limit.is_empty()) {
            take(&mut calls, limit)?;
        }
        Ok(Self(calls))
    }
}

fn take(calls: &mut v1::ToolCalls, limit: &str) -> Result<(), String> {
    let values = |text: &str| text.split('|').map(str::to_owned).collect::<Vec<_>>();
    let number = |text: &str| {
        let number = text.parse::<u64>();
        number.map_err(|_| format!("`{text}` in `{limit}` must be a whole number, 0 or greater"))
    };
    if limit == APPROVAL {
        set_rule_approval(calls, true);
    } else if let Some(actions) = limit.strip_prefix("action:") {
        calls.actions.extend(values(actions));
    } else if let Some(locations) = limit.strip_prefix("location:") {
        calls.locations.extend(values(locations));
    } else if let Some((name, all)) = alternatives(limit)? {
        if calls.arguments.iter().any(|known| known.name == name) {
            return Err(format!("the argument `{name}` is limited twice"));
        }
        let invalid = || {
            format!(
                "a value of `{name}` is invalid: it can have 128 bytes and no control character. In a \
             pattern, `*` can only come last or before `/`, and no segment is `.` or `..`"
            )
        };
        calls.arguments.push(v1::ArgumentLimit {
            name: name.to_owned(),
            one_of: all.encode().ok_or_else(invalid)?,
            ..v1::ArgumentLimit::default()
        });
    } else if let Some((name, most)) = limit.split_once("<=") {
        let most = number(most)?;
        let argument = numeric(&mut calls.arguments, name)?;
        argument.maximum = argument.maximum.min(most);
    } else if let Some((name, least)) = limit.split_once(">=") {
        let least = number(least)?;
        let argument = numeric(&mut calls.arguments, name)?;
        argument.minimum = argument.minimum.max(least);
    } else {
        return Err(format!(
            "`{limit}` is not a valid limit: use a form such as `amount<=100`, `amount>=1`, \
             `currency=EUR|USD`, `branch~agent/*`, `!force`, `action:NAME` or `location:URL`"
        ));
    }
    Ok(())
}

/// Parses a limit that is a list of alternatives. Returns `None` for any other form.
fn alternatives(limit: &str) -> Result<Option<(&str, Alternatives)>, String> {
    let mut all = Alternatives::default();
    let Some((name, values)) = limit.split_once(['=', '~']) else {
        all.absent = true;
        return Ok(limit.strip_prefix('!').map(|name| (name, all)));
    };
    if name.ends_with(['<', '>']) {
        return Ok(None);
    }
    if name.starts_with('!') || name.ends_with('!') {
        return Err(format!(
            "`{limit}`: a rule cannot exclude values, so list those that it allows"
        ));
    }
    let has_patterns = limit.as_bytes().get(name.len()) == Some(&b'~');
    for value in values.split('|') {
        if !has_patterns {
            all.one_of.push(value.to_owned());
            continue;
        }
        let decoded = percent_decode_str(value).decode_utf8();
        let decoded = decoded.map_err(|_| format!("`{value}` is not percent-encoded UTF-8"))?;
        match value.matches('*').count() {
            0 => all.one_of.push(decoded.into_owned()),
            stars if stars == decoded.matches('*').count() => {
                all.patterns.push(decoded.into_owned())
            }
            _ => return Err(format!("`{value}` has both a wildcard and a literal `*`")),
        }
    }
    all.absent = name.ends_with('?');
    Ok(Some((name.strip_suffix('?').unwrap_or(name), all)))
}

impl fmt::Display for ToolLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let v1::ToolCalls {
            tool,
            actions,
            locations,
            arguments,
        } = &self.0;
        let mut limits = Vec::new();
        for (name, values) in [("action", actions), ("location", locations)] {
            limits.extend((!values.is_empty()).then(|| format!("{name}:{}", values.join("|"))));
        }
        for v1::ArgumentLimit {
            name,
            one_of,
            minimum,
            maximum,
        } in arguments.iter().filter(|it| !is_approval(it))
        {
            if !one_of.is_empty() {
                limits.push(list_text(name, &Alternatives::decode(one_of)));
                continue;
            }
            if *minimum > 0 || *maximum == u64::MAX {
                limits.push(format!("{name}>={minimum}"));
            }
            if *maximum < u64::MAX {
                limits.push(format!("{name}<={maximum}"));
            }
        }
        limits.extend(rule_needs_approval(&self.0).then(|| APPROVAL.to_owned()));
        match limits.is_empty() {
            true => f.write_str(tool),
            false => write!(f, "{tool}({})", limits.join(",")),
        }
    }
}

fn list_text(name: &str, all: &Alternatives) -> String {
    let optional = if all.absent { "?" } else { "" };
    if all.patterns.is_empty() && !all.one_of.iter().any(|it| it.contains(DELIMITERS)) {
        return match all.one_of.is_empty() {
            true => format!("!{name}"),
            false => format!("{name}{optional}={}", all.one_of.join("|")),
        };
    }
    let literals = all
        .one_of
        .iter()
        .map(|it| utf8_percent_encode(it, IN_LITERAL));
    let patterns = all
        .patterns
        .iter()
        .map(|it| utf8_percent_encode(it, IN_PATTERN));
    let values: Vec<_> = literals.chain(patterns).map(|it| it.to_string()).collect();
    format!("{name}{optional}~{}", values.join("|"))
}

/// Converts a rule, such as one of a verified token, to its API message.
#[must_use]
pub fn rule_message(rule: &ToolCalls) -> v1::ToolCalls {
    v1::ToolCalls {
        tool: rule.tool.to_string(),
        actions: rule.actions.iter().map(ToString::to_string).collect(),
        locations: rule.locations.iter().map(ToString::to_string).collect(),
        arguments: rule.arguments.iter().map(limit_message).collect(),
    }
}

fn limit_message(limit: &ArgumentLimit) -> v1::ArgumentLimit {
    let (one_of, minimum, maximum) = match &limit.values {
        ArgumentValues::OneOf(values) => (values.clone(), 0, 0),
        ArgumentValues::Between(least, most) => (Vec::new(), *least, *most),
    };
    v1::ArgumentLimit {
        name: limit.name.clone(),
        one_of,
        minimum,
        maximum,
    }
}

fn is_approval(limit: &v1::ArgumentLimit) -> bool {
    *limit == limit_message(&ArgumentLimit::approval())
}

/// [`ToolCalls::needs_approval`] for a message.
#[doc(hidden)]
#[must_use]
pub fn rule_needs_approval(rule: &v1::ToolCalls) -> bool {
    rule.arguments.iter().any(is_approval)
}

/// [`ToolCalls::with_approval`] for a message.
#[doc(hidden)]
pub fn set_rule_approval(rule: &mut v1::ToolCalls, is_needed: bool) {
    rule.arguments.retain(|it| !is_approval(it));
    if is_needed {
        rule.arguments
            .insert(0, limit_message(&ArgumentLimit::approval()));
    }
}

/// Finds or adds the numeric range for the argument `name`. Fails if it has a list of values.
fn numeric<'a>(
    arguments: &'a mut Vec<v1::ArgumentLimit>,
    name: &str,
) -> Result<&'a mut v1::ArgumentLimit, String> {
    if name.ends_with('?') {
        return Err(format!(
            "`{name}`: a range cannot be optional, so add a second rule with `!NAME`"
        ));
    }
    let known = arguments.iter().position(|known| known.name == name);
    let place = known.unwrap_or_else(|| {
        arguments.push(v1::ArgumentLimit {
            name: name.to_owned(),
            maximum: u64::MAX,
            ..v1::ArgumentLimit::default()
        });
        arguments.len() - 1
    });
    let limit = arguments.get_mut(place);
    limit
        .filter(|limit| limit.one_of.is_empty())
        .ok_or_else(|| format!("the argument `{name}` is limited twice"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_or_malformed_tool_limits_are_refused() {
        for (typed, why) in [
            ("(amount<=1)", "tool name must come first"),
            ("send(amount<=1", "end with `)`"),
            ("send(amount)", "not a valid limit"),
            ("send(amount<=-1)", "must be a whole number"),
            ("send(a=1,a=2)", "limited twice"),
            ("send(a=1,a<=2)", "limited twice"),
            ("send(a~x*,!a)", "limited twice"),
            ("send(a!=main)", "cannot exclude"),
            ("send(a~*.csv)", "only come last"),
            ("send(a~x/**)", "only come last"),
            ("send(a~x/../*)", "no segment"),
            ("send(a~%1F%2A)", "control character"),
            ("send(a~%2A/*)", "literal `*`"),
            ("send(a?<=5)", "range"),
        ] {
            let error = typed.parse::<ToolLimit>().unwrap_err();
            assert!(error.contains(why), "{typed}: {error}");
        }
    }
}
