//! Parses tool limits in the syntax of grants.

use std::str::FromStr;

use chancery_wire::v1;

/// A tool limit, parsed from text such as `payments.send(amount<=100,currency=EUR|USD)`. The
/// parentheses can also contain `action:send|refund` and `location:https://pay.example`. Put its
/// value in [`v1::MintRequest::tool_calls`].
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
    if let Some(actions) = limit.strip_prefix("action:") {
        calls.actions.extend(values(actions));
    } else if let Some(locations) = limit.strip_prefix("location:") {
        calls.locations.extend(values(locations));
    } else if let Some((name, most)) = limit.split_once("<=") {
        let most = number(most)?;
        let argument = numeric(&mut calls.arguments, name)?;
        argument.maximum = argument.maximum.min(most);
    } else if let Some((name, least)) = limit.split_once(">=") {
        let least = number(least)?;
        let argument = numeric(&mut calls.arguments, name)?;
        argument.minimum = argument.minimum.max(least);
    } else if let Some((name, one_of)) = limit.split_once('=') {
        if calls.arguments.iter().any(|known| known.name == name) {
            return Err(format!("the argument `{name}` is limited twice"));
        }
        calls.arguments.push(v1::ArgumentLimit {
            name: name.to_owned(),
            one_of: values(one_of),
            ..v1::ArgumentLimit::default()
        });
    } else {
        return Err(format!(
            "`{limit}` is not a valid limit: use a form such as `amount<=100`, `amount>=1`, \
             `currency=EUR|USD`, `action:NAME` or `location:URL`"
        ));
    }
    Ok(())
}

/// Finds or adds the numeric range for the argument `name`. Fails if it has a list of values.
fn numeric<'a>(
    arguments: &'a mut Vec<v1::ArgumentLimit>,
    name: &str,
) -> Result<&'a mut v1::ArgumentLimit, String> {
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
        ] {
            let error = typed.parse::<ToolLimit>().unwrap_err();
            assert!(error.contains(why), "{typed}: {error}");
        }
    }
}
