//! Parses the optional claims that restrict a token. An unknown member could be a further
//! restriction, so it is rejected rather than ignored.

use super::{expected, integer, list, present, read};
use crate::base64url;
use crate::claims;
use crate::json::Value;
use crate::malformed::Malformed;
use crate::tool_call::{Alternatives, ArgumentLimit, ArgumentValues, MAX_TOOL_CALLS, ToolCalls};
use crate::transaction::Transaction;

const DETAILS: &str = "authorization_details";
const REQUEST: &str = "request";
/// A parsing limit on list lengths, above the limits that validation applies later.
const MAX_ENTRIES: usize = 64;

/// Parses `authorization_details`, whose entries must all have the type `tool_call`.
pub(crate) fn tool_calls(value: Value<'_>) -> Result<Vec<ToolCalls>, Malformed> {
    let Value::Array(details) = value else {
        return Err(expected(DETAILS, "a list"));
    };
    claims::at_most(DETAILS, details.len(), MAX_TOOL_CALLS)?;
    if details.is_empty() {
        return Err(expected(DETAILS, "a non-empty list"));
    }
    details.into_iter().map(tool_call).collect()
}

fn tool_call(value: Value<'_>) -> Result<ToolCalls, Malformed> {
    let what = "a tool call permission";
    let Value::Object(members) = value else {
        return Err(expected(DETAILS, what));
    };
    let (mut kind, mut tool, mut needs_approval) = (None, None, false);
    let (mut actions, mut locations, mut arguments) = (vec![], vec![], vec![]);
    for (name, value) in members {
        match &*name {
            "type" => kind = Some(value),
            "tool" => tool = Some(read(DETAILS, "a tool name", &value)?),
            "actions" => actions = list(DETAILS, "a list of actions", MAX_ENTRIES, &value)?,
            "locations" => locations = list(DETAILS, "a list of locations", MAX_ENTRIES, &value)?,
            "arguments" => arguments = limits(value)?,
            "approval" if matches!(&value, Value::String(it) if it == "required") => {
                needs_approval = true;
            }
            _ => return Err(expected(DETAILS, what)),
        }
    }
    if !matches!(kind, Some(Value::String(kind)) if kind == "tool_call") {
        return Err(expected(DETAILS, "of type tool_call"));
    }
    if arguments.iter().any(ArgumentLimit::is_approval) {
        return Err(expected(DETAILS, what));
    }
    arguments.splice(..0, needs_approval.then(ArgumentLimit::approval));
    Ok(ToolCalls {
        tool: present(DETAILS, tool)?,
        actions,
        locations,
        arguments,
    })
}

fn limits(value: Value<'_>) -> Result<Vec<ArgumentLimit>, Malformed> {
    let Value::Object(members) = value else {
        return Err(expected(DETAILS, "an object of arguments"));
    };
    let limit = |(name, value): (std::borrow::Cow<'_, str>, _)| {
        Ok(ArgumentLimit {
            name: name.into_owned(),
            values: values(&value)?,
        })
    };
    let mut limits: Vec<ArgumentLimit> =
        members.into_iter().map(limit).collect::<Result<_, _>>()?;
    limits.sort();
    Ok(limits)
}

fn values(value: &Value<'_>) -> Result<ArgumentValues, Malformed> {
    let what = "one_of, or minimum and maximum";
    let Value::Object(members) = value else {
        return Err(expected(DETAILS, what));
    };
    // Accept the JSON object's members in any order. Their order varies, because they are sorted by
    // name when the restriction is nested in the claim `onward`.
    match members.as_slice() {
        _ if members.iter().any(|it| it.0 == "one_of") => {
            let mut all = Alternatives::default();
            for (name, value) in members {
                match (&**name, value) {
                    ("one_of", Value::Array(none)) if none.is_empty() => {}
                    ("one_of", _) => all.one_of = list(DETAILS, what, MAX_ENTRIES, value)?,
                    ("patterns", _) => all.patterns = list(DETAILS, what, MAX_ENTRIES, value)?,
                    ("absent", Value::Bool(true)) => all.absent = true,
                    _ => return Err(expected(DETAILS, what)),
                }
            }
            all.encode()
                .map(ArgumentValues::OneOf)
                .ok_or_else(|| expected(DETAILS, what))
        }
        [(one, least), (other, most)] | [(other, most), (one, least)]
            if one == "minimum" && other == "maximum" =>
        {
            Ok(ArgumentValues::Between(
                integer(DETAILS, least)?,
                integer(DETAILS, most)?,
            ))
        }
        _ => Err(expected(DETAILS, what)),
    }
}

/// Parses the `request` claim, which binds the token to one request.
pub(super) fn transaction(value: Value<'_>) -> Result<Transaction, Malformed> {
    let Value::Object(members) = value else {
        return Err(expected(REQUEST, "an object"));
    };
    let (mut method, mut target, mut sha256, mut single_use) = (None, None, None, false);
    for (name, value) in members {
        match (&*name, value) {
            ("method", Value::String(text)) => method = Some(text.into_owned()),
            ("target", Value::String(text)) => target = Some(text.into_owned()),
            ("sha256", Value::String(text)) => {
                sha256 = base64url::decode_array(text.as_bytes());
            }
            ("once", Value::Bool(true)) => single_use = true,
            _ => return Err(expected(REQUEST, "method, target, sha256 and once")),
        }
    }
    Ok(Transaction {
        method: present(REQUEST, method)?,
        target: present(REQUEST, target)?,
        body_sha256: present(REQUEST, sha256)?,
        single_use,
    })
}
