//! The option `approval=required`, which is stored in a rule as a limit that no call satisfies.
//!
//! Covering and intersecting therefore keep it like any other limit, and code that does not know it
//! allows nothing. A reader that does not know it therefore fails closed.

use std::slice::from_ref;

use super::{ArgumentLimit, ArgumentValues, RuleKind, ToolCalls};

/// The control character sorts it before every valid name.
const NAME: &str = "\u{1d}approval";
const NOTHING: ArgumentValues = ArgumentValues::Between(1, 0);

impl ArgumentLimit {
    /// The limit that stands for `approval=required`.
    #[must_use]
    pub fn approval() -> Self {
        Self {
            name: NAME.to_owned(),
            values: NOTHING,
        }
    }

    /// Whether the limit stands for `approval=required`.
    #[must_use]
    pub fn is_approval(&self) -> bool {
        self.values == NOTHING && self.name == NAME
    }
}

impl ToolCalls {
    /// Whether a person must approve each call. Such a rule allows nothing by itself.
    #[must_use]
    pub fn needs_approval(&self) -> bool {
        self.arguments
            .first()
            .is_some_and(ArgumentLimit::is_approval)
    }

    /// The limits on real arguments.
    #[must_use]
    pub fn limits(&self) -> &[ArgumentLimit] {
        let first = usize::from(self.needs_approval());
        self.arguments.get(first..).unwrap_or_default()
    }

    /// The same rule with or without the need for approval.
    #[must_use]
    pub fn with_approval(mut self, is_needed: bool) -> Self {
        self.arguments.retain(|it| !it.is_approval());
        if is_needed {
            self.arguments.insert(0, ArgumentLimit::approval());
        }
        self
    }
}

/// Whether the rules `plain` may allow a call that the rules `held` allow after approval. This is for
/// warnings only: without the API's table, it guesses from methods and names whether a path and an
/// operation can be the same call.
#[must_use]
pub fn may_bypass_approval(plain: &[ToolCalls], held: &[ToolCalls]) -> bool {
    let may_meet = |operation: &ToolCalls, path: &ToolCalls| {
        let name = operation.tool.to_string();
        let reads = matches!(name.rsplit('.').next(), Some("read" | "list" | "get"));
        let is_alike = |method: &str| matches!(method, "GET" | "HEAD" | "OPTIONS") == reads;
        path.actions.is_empty() || path.actions.iter().any(|it| is_alike(it.as_str()))
    };
    let may_overlap = |a: &ToolCalls, b: &ToolCalls| match (a, b) {
        (operation, path) | (path, operation)
            if operation.is_operation_rule() && !path.is_operation_rule() =>
        {
            may_meet(operation, path)
        }
        _ => RuleKind::Http.intersect(from_ref(a), from_ref(b)).is_some(),
    };
    (plain.iter()).any(|a| held.iter().any(|b| may_overlap(a, b)))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::{ToolCall, check_tool_call};

    fn rule(tool: &str, needs_approval: bool) -> ToolCalls {
        let rule = ToolCalls {
            tool: tool.parse().unwrap(),
            actions: Vec::new(),
            locations: Vec::new(),
            arguments: Vec::new(),
        };
        rule.with_approval(needs_approval)
    }

    #[test]
    fn no_argument_that_an_agent_supplies_counts_as_approval() {
        for value in [json!(0), json!(1), json!(0.5), json!("required")] {
            let arguments = json!({ NAME: value, "approval": value });
            let call = ToolCall {
                tool: "refund",
                action: None,
                location: None,
                arguments: arguments.as_object().unwrap(),
            };
            assert!(check_tool_call(&[rule("refund", true)], &call).is_err());
            assert!(check_tool_call(&[rule("refund", false)], &call).is_ok());
        }
    }

    #[test]
    fn an_intersection_needs_approval_if_either_rule_does() {
        for (kind, wide, narrow) in [
            (RuleKind::Tools, "pulls.*", "pulls.merge"),
            (RuleKind::Http, "/repos/*", "/repos/acme/*"),
            (RuleKind::Http, "/*", "pulls.merge"),
        ] {
            for (one, other) in [(true, false), (false, true), (true, true)] {
                let common = kind.intersect(&[rule(wide, one)], &[rule(narrow, other)]);
                assert_eq!(common, Some(vec![rule(narrow, true)]), "{wide}");
            }
            assert!(rule(wide, true).is_sound());
            assert!(kind.covers(&[rule(wide, true)], &[rule(narrow, true)]));
            assert!(!kind.covers(&[rule(wide, true)], &[rule(narrow, false)]));
        }
    }

    #[test]
    fn a_path_and_an_operation_may_bypass_each_other_if_both_read_or_both_write() {
        assert!(may_bypass_approval(
            &[rule("*", false)],
            &[rule("admin.wipe", true)]
        ));
        for (method, operation, expected) in [
            ("PUT", "pulls.merge", true),
            ("GET", "s3.read", true),
            ("GET", "pulls.merge", false),
            ("PUT", "pulls.read", false),
        ] {
            let path = |is_held| ToolCalls {
                actions: vec![method.parse().unwrap()],
                ..rule("/*", is_held)
            };
            assert_eq!(
                may_bypass_approval(&[path(false)], &[rule(operation, true)]),
                expected
            );
            assert_eq!(
                may_bypass_approval(&[rule(operation, false)], &[path(true)]),
                expected
            );
        }
    }

    #[test]
    fn two_rules_that_need_approval_overlap_in_their_other_limits() {
        let limited = |least, most| {
            let mut rule = rule("refund", true);
            let (name, values) = ("amount".to_owned(), ArgumentValues::Between(least, most));
            rule.arguments.push(ArgumentLimit { name, values });
            vec![rule]
        };
        let common = RuleKind::Tools.intersect(&limited(1, 5), &limited(3, 9));
        assert_eq!(common, Some(limited(3, 5)));
    }
}
