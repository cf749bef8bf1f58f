//! Parses the SSO rules that give roles to operators.

use std::str::FromStr;

use chancery_client::v1;
use chancery_server::escape_address;
use clap::ValueEnum as _;

use super::rule::{Rule, begin};
use crate::command::operator::RoleName;

/// An SSO rule for operators:
/// `{email} [CLAIM=VALUE...] role=ROLE... [owner=NAME...] [lasts=DURATION]`.
#[derive(Debug, Clone)]
pub struct OperatorRule(pub Rule);

impl FromStr for OperatorRule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut rule, rest) = begin(text)?;
        let mut operators = v1::OperatorRule::default();
        for word in rest {
            match word.split_once('=') {
                Some(("role", role)) => {
                    let known = RoleName::from_str(role, false);
                    let known = known.map_err(|_| {
                        format!(
                            "`{role}` is not a role: use registrar, responder, admin or auditor"
                        )
                    })?;
                    operators.roles.push(known.role());
                }
                Some(("owner", owner)) => operators.owners.push(owner.to_owned()),
                Some(("lasts", duration)) => rule.lasts = Some(duration.parse()?),
                _ => rule.take_claim(&word)?,
            }
        }
        if operators.roles.is_empty() {
            return Err("the rule needs at least one role, such as `role=registrar`".to_owned());
        }
        if !rule.agent.contains('{') {
            return Err(format!(
                "this rule would give every matching operator the same name, `{}`: put a \
                 placeholder for a token claim in the name, such as `{{email}}`",
                rule.agent
            ));
        }
        // Nodes escape the claim that names the operator before they compare it.
        for (name, value) in &mut rule.claims {
            if rule.agent.contains(&format!("{{{name}}}")) {
                *value = escape_address(value);
            }
        }
        rule.operators = Some(operators);
        Ok(Self(rule))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_rule_parses_with_its_claims_roles_and_owners() {
        let typed = "{email} groups=payments role=registrar role=responder owner=payments lasts=8h";
        let OperatorRule(rule) = typed.parse().unwrap();
        let operators = rule.operators.unwrap();
        assert_eq!(
            (&*rule.agent, &*rule.claims["groups"]),
            ("{email}", "payments")
        );
        assert_eq!(operators.owners, ["payments"]);
        assert_eq!(operators.roles.len(), 2);
        assert_eq!(rule.lasts.unwrap().to_string(), "8h");
        for bad in [
            "{email} groups=payments",
            "{email} role=boss",
            "ann role=auditor",
            "role=auditor",
        ] {
            assert!(bad.parse::<OperatorRule>().is_err(), "{bad}");
        }
    }
}
