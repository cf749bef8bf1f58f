//! Parses the identity provider rules for people on whose behalf agents act.

use std::str::FromStr;

use super::rule::{People, Rule, begin};

/// A rule for people: `people/{sub} [CLAIM=VALUE...] grant-set=NAME [agent=AGENT...]`.
#[derive(Debug, Clone)]
pub struct PeopleRule(pub Rule);

impl FromStr for PeopleRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut rule, rest) = begin(text)?;
        let mut people = People::default();
        for word in rest {
            match word.split_once('=') {
                Some(("grant-set", name)) if people.grant_set.is_empty() => {
                    name.clone_into(&mut people.grant_set);
                }
                Some(("grant-set", _)) => {
                    return Err(
                        "a --people rule can have only one grant set: give `grant-set=NAME` once"
                            .to_owned(),
                    );
                }
                Some(("agent", agent)) => people.agents.push(agent.to_owned()),
                _ => rule.take_claim(&word)?,
            }
        }
        if people.grant_set.is_empty() {
            return Err(
                "the rule needs `grant-set=NAME`, which limits what agents may do for these people"
                    .to_owned(),
            );
        }
        if !rule.agent.contains('{') {
            return Err(format!(
                "this rule would give every matching person the same name, `{}`: put a \
                 placeholder for a token claim in the name, such as `people/{{sub}}`",
                rule.agent
            ));
        }
        rule.people = Some(people);
        Ok(Self(rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_people_rule_parses_with_its_grant_set_and_agents() {
        let typed = "people/{sub} hd=example.com grant-set=staff agent=assistant agent=planner";
        let PeopleRule(rule) = typed.parse().unwrap();
        assert_eq!((&*rule.agent, rule.claims.len()), ("people/{sub}", 1));
        let people = rule.people.unwrap();
        assert_eq!(people.grant_set, "staff");
        assert_eq!(people.agents, ["assistant", "planner"]);
        for (bad, why) in [
            ("people/{sub}", "grant-set=NAME"),
            ("people grant-set=staff", "the same name"),
            ("people/{sub} grant-set=a grant-set=b", "one grant set"),
            ("people/{sub} grant-set=a staff", "not a claim"),
            ("", "rule is empty"),
        ] {
            let error = bad.parse::<PeopleRule>().unwrap_err();
            assert!(error.contains(why), "{bad}: {error}");
        }
    }
}
