//! Which tools an agent may call, and with which arguments: `authorization_details` (RFC 9396) of
//! type `tool_call`. These express limits that a scope cannot, such as a maximum payment amount.

mod alternative;
mod approval;
mod rule_kind;
mod value_pattern;

use std::mem::discriminant;

use serde_json::{Map, Number, Value};

pub use self::alternative::{Alternative, Alternatives};
pub use self::approval::may_bypass_approval;
pub use self::rule_kind::{
    RESERVED_OPERATIONS, RuleKind, is_provider_operation, is_reserved_operation,
};
use crate::audience::Audience;
use crate::scope::{Scope, ScopePattern};

/// Maximum number of tool call rules in a token or a grant.
pub const MAX_TOOL_CALLS: usize = 16;
/// The most rules that do not count as [extended](are_extended_rules).
const BASIC_TOOL_CALLS: usize = 8;
/// Maximum length of each list in a tool call rule.
const MAX_ENTRIES: usize = 16;
/// Longest name of an argument, and longest value, in bytes.
const MAX_TEXT_BYTES: usize = 128;

/// A rule that allows certain tool calls.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ToolCalls {
    /// The pattern of the tool names that the rule allows.
    pub tool: ScopePattern,
    /// The allowed actions. Empty allows any.
    pub actions: Vec<Scope>,
    /// The allowed locations. Empty allows any.
    pub locations: Vec<Audience>,
    /// Limits on arguments, sorted by name, at most one per argument. A call must include these
    /// arguments, unless their limits allow absence. Others are unrestricted.
    pub arguments: Vec<ArgumentLimit>,
}

/// The values that an argument may have.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ArgumentLimit {
    /// The argument's name. `payment.amount` names the member `amount` of the argument `payment`.
    pub name: String,
    /// The values that are allowed for the argument.
    pub values: ArgumentValues,
}

/// A set of values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ArgumentValues {
    /// One of these entries, each an encoded [`Alternative`]. Plain text is a literal.
    OneOf(Vec<String>),
    /// A number in this inclusive range.
    Between(u64, u64),
}

/// A call that an agent makes.
#[derive(Clone, Copy, Debug)]
pub struct ToolCall<'a> {
    /// The tool's name.
    pub tool: &'a str,
    /// The call's action, if the service distinguishes actions.
    pub action: Option<&'a str>,
    /// The call's location, if the service distinguishes locations.
    pub location: Option<&'a str>,
    /// The arguments.
    pub arguments: &'a Map<String, Value>,
}

/// Why a tool call is refused.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum ToolCallRefusal {
    /// The tool is not allowed.
    #[error("the tool `{0}` is not allowed")]
    Tool(String),
    /// The action is not allowed.
    #[error("this action is not allowed for the tool")]
    Action,
    /// The location is not allowed.
    #[error("the tool is not allowed at this location")]
    Location,
    /// The named argument is missing, or its value is not allowed.
    #[error("the argument `{0}` is missing, or is not limited to the allowed values")]
    Argument(String),
}

impl ToolCalls {
    /// Whether the rule is within its size limits, and its argument limits are valid and sorted by
    /// name.
    #[must_use]
    pub fn is_sound(&self) -> bool {
        let names = self.arguments.iter().map(|limit| &limit.name);
        self.actions.len() <= MAX_ENTRIES
            && self.locations.len() <= MAX_ENTRIES
            && self.arguments.len() <= MAX_ENTRIES
            && names.is_sorted_by(|one, next| one < next)
            && self.limits().iter().all(ArgumentLimit::is_sound)
    }

    /// The rule's size in bytes for the grant size limit: its strings, plus 16 per numeric range.
    #[must_use]
    pub fn text_bytes(&self) -> usize {
        let actions = self.actions.iter().map(|it| it.as_str().len());
        let locations = self.locations.iter().map(|it| it.as_str().len());
        let arguments = self.arguments.iter().map(|limit| {
            let values: usize = match &limit.values {
                ArgumentValues::OneOf(values) => values.iter().map(String::len).sum(),
                ArgumentValues::Between(..) => 16,
            };
            limit.name.len() + values
        });
        self.tool.to_string().len() + actions.chain(locations).chain(arguments).sum::<usize>()
    }

    /// Whether `self` allows every call that `other` allows. Unlike [`RuleKind::covers`], it never
    /// compares a list with a range.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let is_comparable = |it: &ArgumentLimit| {
            other.limit_of(&it.name).map(discriminant) == Some(discriminant(&it.values))
        };
        RuleKind::Tools.covers_rule(self, other) && self.arguments.iter().all(is_comparable)
    }

    fn check(&self, call: &ToolCall<'_>) -> Result<(), ToolCallRefusal> {
        let named = call.tool.parse().ok();
        if !named.is_some_and(|tool| self.tool.matches(&tool)) {
            return Err(ToolCallRefusal::Tool(call.tool.to_owned()));
        }
        if !has(&self.actions, call.action) {
            return Err(ToolCallRefusal::Action);
        }
        if !has(&self.locations, call.location) {
            return Err(ToolCallRefusal::Location);
        }
        let is_outside = |limit: &&ArgumentLimit| !limit.allows(call.arguments);
        match self.arguments.iter().find(is_outside) {
            Some(limit) => Err(ToolCallRefusal::Argument(limit.name.clone())),
            None => Ok(()),
        }
    }
}

/// Whether one of `allowed` allows the call. An empty list sets no limits.
///
/// # Errors
/// Why the closest matching rule refuses the call.
pub fn check_tool_call(allowed: &[ToolCalls], call: &ToolCall<'_>) -> Result<(), ToolCallRefusal> {
    let mut refusal = None;
    for calls in allowed {
        match calls.check(call) {
            Ok(()) => return Ok(()),
            // Keep the earlier refusal: a rule for a different tool is less informative.
            Err(ToolCallRefusal::Tool(_)) if refusal.is_some() => {}
            Err(why) => refusal = Some(why),
        }
    }
    refusal.map_or(Ok(()), Err)
}

/// Whether each of `narrow` is covered by one of `wide`. An empty list allows everything.
#[must_use]
pub fn covers_tool_calls(wide: &[ToolCalls], narrow: &[ToolCalls]) -> bool {
    let is_covered = |it: &ToolCalls| wide.iter().any(|wide| wide.covers(it));
    wide.is_empty() || !narrow.is_empty() && narrow.iter().all(is_covered)
}

/// Finds the first rule in `narrow` that no rule in `wide` covers, and returns how it exceeds the
/// closest one.
#[must_use]
pub fn excess_tool_calls(wide: &[ToolCalls], narrow: &[ToolCalls]) -> Option<ToolCallRefusal> {
    RuleKind::Tools.excess(wide, narrow)
}

/// [`RuleKind::intersect`] for tools.
#[must_use]
pub fn common_tool_calls(one: &[ToolCalls], other: &[ToolCalls]) -> Option<Vec<ToolCalls>> {
    RuleKind::Tools.intersect(one, other)
}

/// Whether these rules use the extended syntax: there are more than eight, or one
/// has a pattern or allows absence.
#[must_use]
pub fn are_extended_rules(rules: &[ToolCalls]) -> bool {
    let mut limits = rules.iter().flat_map(|rule| &rule.arguments);
    rules.len() > BASIC_TOOL_CALLS || limits.any(|limit| limit.values.is_extended())
}

impl ArgumentLimit {
    /// Whether a call with these arguments is within the limit.
    #[must_use]
    pub fn allows(&self, arguments: &Map<String, Value>) -> bool {
        self.values.has_at(&self.name, arguments)
            || self
                .values
                .alternatives()
                .any(|it| it == Alternative::Absent)
                && alternative::is_absent(&self.name, arguments)
    }

    fn is_sound(&self) -> bool {
        let values = match &self.values {
            ArgumentValues::OneOf(values) => {
                (1..=MAX_ENTRIES).contains(&values.len())
                    && self.values.alternatives().all(Alternative::is_valid)
            }
            ArgumentValues::Between(least, most) => least <= most,
        };
        values && is_text(&self.name) && !self.name.is_empty()
    }
}

/// Whether the text is within the length limit and has no control characters, which JSON would have
/// to escape.
fn is_text(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES && !text.chars().any(char::is_control)
}

impl ArgumentValues {
    /// The decoded entries of a list. A range has none.
    pub fn alternatives(&self) -> impl Iterator<Item = Alternative<'_>> {
        let entries = match self {
            Self::OneOf(entries) => entries.as_slice(),
            Self::Between(..) => &[],
        };
        entries.iter().map(|it| Alternative::decode(it))
    }

    pub(crate) fn is_extended(&self) -> bool {
        self.alternatives()
            .any(|it| !matches!(it, Alternative::Literal(_)))
    }

    /// Whether `object` has an allowed value at `path`. A dot is either part of a key or separates
    /// keys. A tool may read it either way, so every reading whose first key exists must be allowed.
    fn has_at(&self, path: &str, object: &Map<String, Value>) -> bool {
        let whole = object.get(path).map(|value| self.has(value));
        let nested = path.match_indices('.').filter_map(|(dot, _)| {
            let inner = object.get(path.get(..dot)?)?.as_object();
            let rest = path.get(dot + 1..)?;
            Some(inner.is_some_and(|inner| self.has_at(rest, inner)))
        });
        let mut readings = whole.into_iter().chain(nested).peekable();
        readings.peek().is_some() && readings.all(|is_allowed| is_allowed)
    }

    fn has(&self, value: &Value) -> bool {
        match self {
            Self::OneOf(_) => self.alternatives().any(|it| it.matches(value)),
            Self::Between(least, most) => match value.as_u64() {
                Some(number) => (*least..=*most).contains(&number),
                // Fractions such as 12.5 are compared as `f64`, so a limit above 2^53 is rounded.
                None => value
                    .as_f64()
                    .is_some_and(|number| *least as f64 <= number && number <= *most as f64),
            },
        }
    }
}

/// Whether `text` is `number` in JSON. `1` and `1.0` are the same, since JavaScript cannot tell
/// them apart. From 2^53 on, floats are too coarse to compare, and the digits must be the same.
fn is_same_number(text: &str, number: &Number) -> bool {
    const EXACT_BELOW: f64 = 9_007_199_254_740_992.0;
    match number.as_f64().filter(|value| value.abs() < EXACT_BELOW) {
        Some(value) => text.parse::<Number>().ok().and_then(|it| it.as_f64()) == Some(value),
        None => text == number.to_string(),
    }
}

fn has<T: AsRef<str>>(allowed: &[T], named: Option<&str>) -> bool {
    let is_it = |it: &T| Some(it.as_ref()) == named;
    allowed.is_empty() || allowed.iter().any(is_it)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn payments(most: u64) -> ToolCalls {
        ToolCalls {
            tool: "payments.*".parse().unwrap(),
            actions: vec!["call".parse().unwrap()],
            locations: Vec::new(),
            arguments: vec![
                ArgumentLimit {
                    name: "amount".to_owned(),
                    values: ArgumentValues::Between(1, most),
                },
                ArgumentLimit {
                    name: "currency".to_owned(),
                    values: ArgumentValues::OneOf(vec!["EUR".to_owned(), "USD".to_owned()]),
                },
            ],
        }
    }

    fn call(tool: &str, arguments: &Value) -> Result<(), ToolCallRefusal> {
        let call = ToolCall {
            tool,
            action: Some("call"),
            location: None,
            arguments: arguments.as_object().unwrap(),
        };
        check_tool_call(&[payments(100)], &call)
    }

    #[test]
    fn argument_limits_are_enforced_on_a_tool_call() {
        let sent = |amount: Value| json!({ "amount": amount, "currency": "EUR", "note": "x" });
        assert_eq!(call("payments.send", &sent(json!(100))), Ok(()));
        assert_eq!(call("payments.send", &sent(json!(99.5))), Ok(()));
        let amount = Err(ToolCallRefusal::Argument("amount".to_owned()));
        for refused in [
            json!(101),
            json!(100.5),
            json!(0),
            json!(-5),
            json!("50"),
            json!([50]),
            json!(null),
        ] {
            assert_eq!(call("payments.send", &sent(refused)), amount);
        }
        // An argument that is left out could have any value at the tool.
        assert_eq!(call("payments.send", &json!({ "currency": "EUR" })), amount);
        let currency = Err(ToolCallRefusal::Argument("currency".to_owned()));
        let yen = json!({ "amount": 5, "currency": "JPY" });
        assert_eq!(call("payments.send", &yen), currency);
        let tool = Err(ToolCallRefusal::Tool("mail.send".to_owned()));
        assert_eq!(call("mail.send", &sent(json!(5))), tool);
    }

    #[test]
    fn a_rule_covers_only_rules_that_are_no_wider_in_any_field() {
        let wide = payments(100);
        assert!(wide.covers(&payments(50)) && !wide.covers(&payments(101)));
        let changed = |change: &dyn Fn(&mut ToolCalls)| {
            let mut changed = wide.clone();
            change(&mut changed);
            wide.covers(&changed)
        };
        assert!(changed(&|it| it.tool = "payments.send".parse().unwrap()));
        assert!(changed(
            &|it| it.locations = vec!["https://x".parse().unwrap()]
        ));
        assert!(!changed(&|it| it.tool = "*".parse().unwrap()));
        assert!(!changed(&|it| it.actions.clear()));
        assert!(!changed(&|it| it.arguments.truncate(1)));
        assert!(covers_tool_calls(&[], &[payments(1)]));
        assert!(!covers_tool_calls(&[payments(1)], &[]));
        let common = common_tool_calls(&[payments(100)], &[payments(7), payments(900)]);
        assert_eq!(common, Some(vec![payments(100)]));
        let mail = ToolCalls {
            tool: "mail.*".parse().unwrap(),
            ..payments(1)
        };
        assert_eq!(common_tool_calls(&[payments(100)], &[mail]), None);
    }
}
