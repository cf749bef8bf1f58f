//! Shows a change to long grants as the rules that it removes and adds.

use std::collections::BTreeSet;

use chancery_admin::{agent::normalized, grant::GrantView};
use chancery_client::v1;

use crate::{
    plan::{Change, Planned, lines},
    registered::Registered,
};

/// Shorter grants are shown whole, before and after.
const MAX_INLINE_BYTES: usize = 120;

/// A shorter form of a change's `difference`, for terminals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuleDiff {
    /// The difference without the grants.
    pub summary: String,
    /// `- GRANT` or `+ GRANT` for each rule.
    pub lines: Vec<String>,
}

impl RuleDiff {
    pub(crate) fn of(step: &Planned, found: &Registered) -> Option<Self> {
        let (before, is_only_grants) = match &step.change {
            Change::Update { spec, .. } => {
                let previous = found.agents.get(&spec.id)?.spec.as_ref()?;
                let rest = |it: &v1::AgentSpec| {
                    normalized(v1::AgentSpec {
                        grants: Vec::new(),
                        ..it.clone()
                    })
                };
                (&previous.grants, rest(previous) == rest(spec))
            }
            Change::PutGrantSet { name, .. } => (found.grant_sets.get(name)?, true),
            _ => return None,
        };
        let (old_text, new_text) = (lines(before), lines(step.grants()));
        let (old, new) = (rules(before), rules(step.grants()));
        if old == new || old_text.len() + new_text.len() <= MAX_INLINE_BYTES {
            return None;
        }
        let summary = match is_only_grants {
            true => "grants, as listed below".to_owned(),
            false => (step.view.difference.replace(&old_text, "[…]")).replace(&new_text, "[…]"),
        };
        let removed = old.difference(&new).map(|it| format!("- {it}"));
        let added = new.difference(&old).map(|it| format!("+ {it}"));
        Some(Self {
            summary,
            lines: removed.chain(added).collect(),
        })
    }
}

/// Each rule as a grant of its own, with the options of the grant that has it.
fn rules(grants: &[v1::Grant]) -> BTreeSet<String> {
    let mut texts = BTreeSet::new();
    for grant in grants {
        let each = grant.tool_calls.iter().map(|it| vec![it.clone()]);
        for tool_calls in each.chain(grant.tool_calls.is_empty().then(Vec::new)) {
            texts.insert(
                GrantView::from(v1::Grant {
                    tool_calls,
                    ..grant.clone()
                })
                .to_string(),
            );
        }
    }
    texts
}

#[cfg(test)]
mod tests {
    use chancery_admin::grant::Grant;

    use super::*;

    #[test]
    fn only_the_rules_that_differ_are_listed() {
        let grants = |rule: &str| {
            let text = format!("connection:a depth=0 tool={} {rule}", "x".repeat(60));
            vec![text.parse::<Grant>().unwrap().0]
        };
        let (before, after) = (grants("tool=embed"), grants("tool=generate"));
        let difference = format!("grants: {} → {}", lines(&before), lines(&after));
        let mut found = Registered::default();
        found.grant_sets.insert("s".to_owned(), before);
        let change = Change::PutGrantSet {
            name: "s".to_owned(),
            grants: after,
        };
        let step = Planned::new("change", "grant set", "s", difference, change);
        let diff = RuleDiff::of(&step, &found).unwrap();
        assert_eq!(diff.summary, "grants, as listed below");
        assert_eq!(
            diff.lines,
            [
                "- connection:a depth=0 tool=embed",
                "+ connection:a depth=0 tool=generate"
            ]
        );
    }
}
