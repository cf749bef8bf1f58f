//! Merges a command's rules into an existing identity provider. The API replaces the whole
//! provider, so a rule that is not sent again is removed.

use chancery_admin::Failure;
use chancery_client::v1;

use super::rule;

/// What happens to the rules that a command does not repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Omitted rules are removed. The command is refused unless a new rule has the same agent or
    /// claims as an existing one.
    Edit,
    /// Omitted rules are kept.
    Add,
    /// Omitted rules are removed.
    Replace,
}

/// Merges `new` into the existing identity provider, according to `mode`.
pub fn combine(
    present: &v1::Platform,
    new: v1::Platform,
    mode: Mode,
) -> Result<v1::Platform, Failure> {
    let is_edit = |rule: &v1::PlatformRule| {
        let is_related = |old: &v1::PlatformRule| {
            old.agent == rule.agent || (old.claims == rule.claims && !rule.claims.is_empty())
        };
        present.rules.iter().any(is_related)
    };
    match mode {
        Mode::Add => add(present, new),
        Mode::Edit if !new.rules.iter().any(is_edit) => Err(Failure::usage(format_args!(
            "identity provider {} already exists, and this command would remove all its rules: \
             {}; nothing was changed",
            present.name,
            removed_rules(present, &new.rules).join("; ")
        ))
        .next("give --add to keep the existing rules, or --replace to remove them")),
        Mode::Edit | Mode::Replace => Ok(new),
    }
}

/// The existing identity provider, with the rules and settings of `new` added.
fn add(present: &v1::Platform, new: v1::Platform) -> Result<v1::Platform, Failure> {
    if new.issuer != present.issuer {
        return Err(Failure::usage(format_args!(
            "identity provider {} already exists with a different issuer, {}; nothing was changed",
            present.name, present.issuer
        ))
        .next(
            "give the existing identity provider's issuer, or choose another name for the new \
             identity provider",
        ));
    }
    let mut rules = present.rules.clone();
    for rule in new.rules {
        match rules.iter_mut().find(|old| is_same(old, &rule)) {
            Some(old) => old.instance_lasts = rule.instance_lasts.or(old.instance_lasts),
            None => rules.push(rule),
        }
    }
    let or_present = |new: String, present: &String| match new.is_empty() {
        true => present.clone(),
        false => new,
    };
    Ok(v1::Platform {
        name: new.name,
        issuer: new.issuer,
        audience: or_present(new.audience, &present.audience),
        keys: new.keys.or_else(|| present.keys.clone()),
        roots: or_present(new.roots, &present.roots),
        review_url: or_present(new.review_url, &present.review_url),
        tenant: new.tenant,
        account_claim: new.account_claim,
        rules,
    })
}

/// The present rules that are not among `new`, as text.
pub fn removed_rules(present: &v1::Platform, new: &[v1::PlatformRule]) -> Vec<String> {
    let rules = present.rules.iter();
    let removed = rules.filter(|old| !new.iter().any(|rule| is_same(old, rule)));
    removed.map(rule::text).collect()
}

/// Whether two rules are equal, ignoring instance lifetimes and the order of their lists.
fn is_same(one: &v1::PlatformRule, other: &v1::PlatformRule) -> bool {
    let normal = |rule: &v1::PlatformRule| {
        let mut rule = rule.clone();
        rule.instance_lasts = None;
        if let Some(people) = &mut rule.people {
            people.agents.sort();
        }
        if let Some(operators) = &mut rule.operators {
            operators.roles.sort_unstable();
            operators.owners.sort();
        }
        rule
    };
    normal(one) == normal(other)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds an identity provider with one rule for each pair of agent and `sub` value.
    fn identity_provider(rules: &[(&str, &str)]) -> v1::Platform {
        let rule = |(agent, sub): &(&str, &str)| v1::PlatformRule {
            agent: (*agent).to_owned(),
            claims: [("sub".to_owned(), (*sub).to_owned())].into(),
            ..v1::PlatformRule::default()
        };
        v1::Platform {
            rules: rules.iter().map(rule).collect(),
            ..v1::Platform::default()
        }
    }

    #[test]
    fn editing_provider_rules_succeeds_and_lists_the_removed_rules() {
        let present = identity_provider(&[("a", "1"), ("b", "2")]);
        for (edit, removed) in [
            (("a", "1"), &["b sub=2"][..]),
            (("a", "3"), &["a sub=1", "b sub=2"]),
            (("c", "1"), &["a sub=1", "b sub=2"]),
        ] {
            let put = combine(&present, identity_provider(&[edit]), Mode::Edit).unwrap();
            assert_eq!(removed_rules(&present, &put.rules), removed);
        }
    }

    #[test]
    fn adding_rules_keeps_existing_rules_and_settings_and_requires_the_same_issuer() {
        let reviewed = |rules| v1::Platform {
            review_url: "https://api.example".to_owned(),
            ..identity_provider(rules)
        };
        let (present, more) = (
            reviewed(&[("a", "1")]),
            identity_provider(&[("b", "2"), ("a", "1")]),
        );
        let put = combine(&present, more.clone(), Mode::Add).unwrap();
        assert_eq!(put, reviewed(&[("a", "1"), ("b", "2")]));
        let issuer = "https://other.example".to_owned();
        assert!(combine(&present, v1::Platform { issuer, ..more }, Mode::Add).is_err());
    }
}
