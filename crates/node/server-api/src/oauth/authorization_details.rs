//! The `authorization_details` parameter (RFC 9396), in the same form as the claim.

use std::fmt;

use chancery_credential::{Alternatives, MAX_TOOL_CALLS, ToolCalls};
use chancery_enforcement::tool_limit::ToolLimit;
use chancery_server_listener::caller::refuse;
use chancery_wire::{reasons::ReasonCode, v1};
use serde::{
    Deserialize, Deserializer,
    de::{self, MapAccess, Visitor},
};
use tonic::{Code, Status};

use crate::tokens::restrictions::tool_calls;

pub(super) const PARAMETER: &str = "authorization_details";
/// The only supported `type`.
pub(super) const TOOL_CALL: &str = "tool_call";

/// One entry of `authorization_details`. Unknown or repeated members are refused, because ignoring
/// one could drop a restriction.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Detail {
    r#type: String,
    tool: String,
    #[serde(default, deserialize_with = "non_empty")]
    actions: Vec<String>,
    #[serde(default, deserialize_with = "non_empty")]
    locations: Vec<String>,
    #[serde(default, deserialize_with = "arguments")]
    arguments: Vec<v1::ArgumentLimit>,
    #[serde(default, deserialize_with = "required")]
    approval: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Limit {
    one_of: Option<Vec<String>>,
    #[serde(default, deserialize_with = "non_empty")]
    patterns: Vec<String>,
    #[serde(default)]
    absent: bool,
    minimum: Option<u64>,
    maximum: Option<u64>,
}

/// Parses the request's `tool` parameters, which use the syntax of a grant's rules, into the tool
/// calls that the token is limited to.
pub(super) fn of_limits(texts: &[String]) -> Result<Vec<ToolCalls>, Status> {
    let remedy = "send up to 8 limits such as `pay.send(amount<=100)`";
    let invalid = |why: &str| invalid_details(format!("`tool` is invalid: {why}"), remedy);
    if texts.len() > MAX_TOOL_CALLS {
        return Err(invalid("there are too many"));
    }
    let rules = texts
        .iter()
        .map(|text| text.parse().map(|ToolLimit(rule)| rule));
    let rules: Vec<_> = rules
        .collect::<Result<_, String>>()
        .map_err(|why| invalid(&why))?;
    tool_calls("tool", &rules).map_err(|status| invalid(status.message()))
}

/// The tool calls that the parameter limits a token to. The result is never empty.
pub(crate) fn parse(json: &str) -> Result<Vec<ToolCalls>, Status> {
    let details: Vec<Detail> = serde_json::from_str(json).map_err(malformed)?;
    if !(1..=MAX_TOOL_CALLS).contains(&details.len()) {
        return Err(malformed(format!(
            "the `authorization_details` array must have 1 to {MAX_TOOL_CALLS} entries"
        )));
    }
    if details.iter().any(|detail| detail.r#type != TOOL_CALL) {
        return Err(malformed(format!(
            "only the type `{TOOL_CALL}` is supported"
        )));
    }
    let message = |detail: Detail| v1::ToolCalls {
        tool: detail.tool,
        actions: detail.actions,
        locations: detail.locations,
        arguments: detail.arguments,
    };
    let approvals = Vec::from_iter(details.iter().map(|detail| detail.approval));
    let messages: Vec<_> = details.into_iter().map(message).collect();
    let rules = tool_calls(PARAMETER, &messages).map_err(|status| malformed(status.message()))?;
    let marked = |(rule, approval): (ToolCalls, bool)| {
        let is_needed = approval || rule.needs_approval();
        rule.with_approval(is_needed)
    };
    Ok(rules.into_iter().zip(approvals).map(marked).collect())
}

fn required<'de, D: Deserializer<'de>>(json: D) -> Result<bool, D::Error> {
    match String::deserialize(json)?.as_str() {
        "required" => Ok(true),
        _ => Err(de::Error::custom("`approval` must be `required`")),
    }
}

/// Deserializes a list, and rejects an empty one, which in a token would mean "no limit".
fn non_empty<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<String>, D::Error> {
    let list = Vec::deserialize(json)?;
    if list.is_empty() {
        return Err(de::Error::custom(
            "a list in `authorization_details` must not be empty",
        ));
    }
    Ok(list)
}

/// Deserializes argument limits into a list. Unlike a map, it keeps duplicate names, so that
/// validation can reject them.
fn arguments<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<v1::ArgumentLimit>, D::Error> {
    struct Arguments;

    impl<'de> Visitor<'de> for Arguments {
        type Value = Vec<v1::ArgumentLimit>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object with a limit for each argument")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
            let mut all = Vec::new();
            while let Some((name, limit)) = map.next_entry::<String, Limit>()? {
                let is_range = limit.minimum.is_some() || limit.maximum.is_some();
                let has_both = is_range && limit.one_of.is_some();
                let mut list = Alternatives::default();
                list.one_of = limit.one_of.unwrap_or_default();
                (list.patterns, list.absent) = (limit.patterns, limit.absent);
                let Some(one_of) = list.encode() else {
                    return Err(de::Error::custom(
                        "a value or a pattern is malformed or too long",
                    ));
                };
                if has_both || is_range != one_of.is_empty() {
                    let why = "an argument's limit must have either values (`one_of`, `patterns`, \
                         `absent`) or a range (`minimum`, `maximum` or both)";
                    return Err(de::Error::custom(why));
                }
                all.push(v1::ArgumentLimit {
                    name,
                    one_of,
                    minimum: limit.minimum.unwrap_or(0),
                    maximum: limit.maximum.unwrap_or(if is_range { u64::MAX } else { 0 }),
                });
            }
            Ok(all)
        }
    }

    json.deserialize_map(Arguments)
}

fn malformed(why: impl fmt::Display) -> Status {
    invalid_details(
        format!("`{PARAMETER}` cannot be used: {why}"),
        "send a JSON array of objects with `type` and `tool`, and optionally `actions`, `locations` \
         and `arguments`",
    )
}

pub(super) fn invalid_details(message: impl Into<String>, remedy: &str) -> Status {
    let reason = ReasonCode::INVALID_AUTHORIZATION_DETAILS;
    refuse(Code::InvalidArgument, reason, message, remedy)
}

#[cfg(test)]
mod tests {
    use chancery_credential::ArgumentValues::{Between, OneOf};

    use super::*;

    fn with(members: &str) -> String {
        format!(r#"[{{"type":"tool_call","tool":"pay"{members}}}]"#)
    }

    #[test]
    fn a_tool_calls_actions_locations_and_argument_limits_are_parsed() {
        let json = with(
            r#","actions":["send"],"locations":["https://pay.example"],"arguments":
               {"c":{"one_of":["EUR"]},"b":{"minimum":2},"a":{"maximum":5}}"#,
        );
        let [calls] = <[_; 1]>::try_from(parse(&json).unwrap()).unwrap();
        assert_eq!(calls.tool.to_string(), "pay");
        assert_eq!(calls.actions, ["send".parse().unwrap()]);
        assert_eq!(calls.locations, ["https://pay.example".parse().unwrap()]);
        let values: Vec<_> = calls.arguments.into_iter().map(|it| it.values).collect();
        let currency = OneOf(vec!["EUR".to_owned()]);
        assert_eq!(values, [Between(0, 5), Between(2, u64::MAX), currency]);
    }

    #[test]
    fn malformed_or_unsupported_authorization_details_are_refused() {
        assert!(parse(&with("")).is_ok());
        for json in [
            "[]".to_owned(),
            "null".to_owned(),
            with("").replace("tool_call", "payment_initiation"),
            with(r#","datatypes":["contacts"]"#),
            with(r#","tool":"*""#),
            with(r#","actions":[]"#),
            with(r#","locations":null"#),
            with(r#","arguments":{"a":{}}"#),
            with(r#","arguments":{"a":{"one_of":[]}}"#),
            with(r#","arguments":{"a":{"one_of":["\u001f*"]}}"#),
            with(r#","arguments":{"a":{"patterns":["*x"]}}"#),
            with(r#","arguments":{"a":{"absent":true,"maximum":5}}"#),
            with(r#","arguments":{"a":{"maximum":1.5}}"#),
            with(r#","arguments":{"a":{"minimum":2,"maximum":1}}"#),
            with(r#","arguments":{"a":{"maximum":5,"multiple_of":5}}"#),
            with(r#","arguments":{"a":{"one_of":["9"],"maximum":5}}"#),
            with(r#","arguments":{"a":{"maximum":5},"a":{"maximum":9}}"#),
        ] {
            assert!(parse(&json).is_err(), "{json}");
        }
    }
}
