//! Parses and formats the command-line syntax of identity provider rules.

use std::{collections::BTreeMap, str::FromStr};

use chancery_admin::time::DurationArg;
use chancery_client::v1;

use crate::command::operator::role_name;

/// A rule in one argument: `AGENT CLAIM=VALUE... [like=AGENT] [lasts=DURATION]`.
#[derive(Debug, Clone, PartialEq)]
pub struct Rule {
    /// The agent's path in the trust domain, or its full SPIFFE ID.
    pub agent: String,
    pub claims: BTreeMap<String, String>,
    pub like: Option<String>,
    pub lasts: Option<DurationArg>,
    /// Set if the rule identifies people on whose behalf agents act.
    pub people: Option<People>,
    /// Set if the rule signs in operators.
    pub operators: Option<v1::OperatorRule>,
}

/// Which agents may act on behalf of the people that a rule matches, and with which grant set.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct People {
    pub grant_set: String,
    pub agents: Vec<String>,
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut rule, rest) = begin(text)?;
        for word in rest {
            if rule.take_option(&word)? {
                continue;
            }
            rule.take_claim(&word)?;
        }
        if rule.claims.is_empty() {
            return Err("a rule needs at least one `CLAIM=VALUE` after the agent name".to_owned());
        }
        Ok(rule)
    }
}

/// The words of a rule. Spaces between double quotes are part of a word: `workflow="Nightly build"`.
fn words(text: &str) -> Result<Vec<String>, String> {
    let (mut words, mut word, mut is_quoted) = (Vec::new(), String::new(), false);
    for letter in text.chars() {
        match letter {
            '"' => is_quoted = !is_quoted,
            letter if letter.is_ascii_whitespace() && !is_quoted => {
                words.push(std::mem::take(&mut word));
            }
            letter => word.push(letter),
        }
    }
    if is_quoted {
        return Err("the rule has an unclosed double quote".to_owned());
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    Ok(words)
}

/// Starts parsing a rule: returns a `Rule` with only its name set, and the remaining words.
pub(super) fn begin(text: &str) -> Result<(Rule, std::vec::IntoIter<String>), String> {
    let mut words = words(text)?.into_iter();
    let agent = words.next().ok_or(
        "the identity provider rule is empty: begin it with the name of the agent, person or \
         operator that matching tokens map to",
    )?;
    if agent.contains('=') {
        return Err(format!(
            "the identity provider rule begins with `{agent}`, but its first word must be the \
             name of the agent, person or operator that matching tokens map to"
        ));
    }
    let rule = Rule {
        agent,
        claims: BTreeMap::new(),
        like: None,
        lasts: None,
        people: None,
        operators: None,
    };
    Ok((rule, words))
}

impl Rule {
    pub(super) fn take_claim(&mut self, word: &str) -> Result<(), String> {
        let (claim, value) = word
            .split_once('=')
            .ok_or_else(|| format!("`{word}` is not a claim condition: write `CLAIM=VALUE`"))?;
        match self.claims.insert(claim.to_owned(), value.to_owned()) {
            Some(_) => Err(format!("the claim `{claim}` is given twice in one rule")),
            None => Ok(()),
        }
    }

    /// Applies `word` to the rule if it is an option, and returns whether it was.
    pub(super) fn take_option(&mut self, word: &str) -> Result<bool, String> {
        match word.split_once('=') {
            Some(("like", agent)) => self.like = Some(agent.to_owned()),
            Some(("lasts", duration)) => self.lasts = Some(duration.parse()?),
            _ => return Ok(false),
        }
        Ok(true)
    }
}

/// A rule that maps a service account's pods to an agent:
/// `AGENT NAMESPACE/SERVICE-ACCOUNT [like=AGENT] [lasts=DURATION]`.
#[derive(Debug, Clone)]
pub struct Pods(pub Rule);

impl FromStr for Pods {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (mut rule, rest) = begin(text)?;
        for word in rest {
            if rule.take_option(&word)? {
                continue;
            }
            if word.contains('=') {
                return Err(format!(
                    "`{word}` is not a rule option: the options are `like=AGENT` and \
                     `lasts=DURATION`"
                ));
            }
            let named = word.split_once('/').filter(|(space, account)| {
                !space.is_empty() && !account.is_empty() && rule.claims.is_empty()
            });
            let (space, account) = named.ok_or(
                "a --pods rule needs exactly one Kubernetes service account, written as \
                 NAMESPACE/SERVICE-ACCOUNT",
            )?;
            for (claim, value) in [
                ("/kubernetes.io/namespace", space),
                ("/kubernetes.io/serviceaccount/name", account),
            ] {
                rule.claims.insert(claim.to_owned(), value.to_owned());
            }
        }
        if rule.claims.is_empty() {
            return Err(
                "a --pods rule needs a Kubernetes service account after the agent name, written \
                 as NAMESPACE/SERVICE-ACCOUNT"
                    .to_owned(),
            );
        }
        Ok(Self(rule))
    }
}

/// The immutable ID claims of GitHub Actions. Owner and repository names are unsafe, because others
/// can claim them after a rename.
const GITHUB_IDS: [&str; 2] = ["repository_id", "repository_owner_id"];

/// A [`Rule`] that maps GitHub Actions jobs to an agent. It must match a repository or owner ID.
#[derive(Debug, Clone)]
pub struct Jobs(pub Rule);

impl FromStr for Jobs {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rule: Rule = text.parse()?;
        if !GITHUB_IDS.iter().any(|id| rule.claims.contains_key(*id)) {
            return Err(
                "the rule must match on `repository_id` or `repository_owner_id`, because \
                 someone else can take over a repository or owner name (`gh api \
                 repos/OWNER/NAME --jq .id` shows the repository ID)"
                    .to_owned(),
            );
        }
        Ok(Self(rule))
    }
}

/// Formats a rule in command-line syntax, such as `billing /kubernetes.io/namespace=prod`.
pub fn text(rule: &v1::PlatformRule) -> String {
    let mut claims: Vec<_> = rule.claims.iter().collect();
    claims.sort();
    let mut text = rule.agent.clone();
    for (name, value) in claims {
        let value = match value.contains(' ') {
            true => format!("\"{value}\""),
            false => value.clone(),
        };
        text = format!("{text} {name}={value}");
    }
    if !rule.like.is_empty() {
        text = format!("{text} like={}", rule.like);
    }
    if let Some(people) = &rule.people {
        text = format!("{text} grant-set={}", people.grant_set);
        for agent in &people.agents {
            text = format!("{text} agent={agent}");
        }
    }
    if let Some(operators) = &rule.operators {
        for role in &operators.roles {
            text = format!("{text} role={}", role_name(*role));
        }
        for owner in &operators.owners {
            text = format!("{text} owner={owner}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_provider_rule_parses_with_its_agent_claims_and_options() {
        let text = "ci/{repository_id} repository_owner_id=7 ref=refs/heads/main like=ci lasts=1h";
        let rule: Rule = text.parse().unwrap();
        assert_eq!(rule.agent, "ci/{repository_id}");
        assert_eq!(rule.claims["ref"], "refs/heads/main");
        assert_eq!(rule.claims.len(), 2);
        assert_eq!(rule.like.as_deref(), Some("ci"));
        assert_eq!(rule.lasts.unwrap().to_string(), "1h");
        let quoted: Rule = r#"ci repository_id=1 workflow="Nightly build""#.parse().unwrap();
        assert_eq!(quoted.claims["workflow"], "Nightly build");
        for bad in [
            "",
            "billing",
            "billing a=\"b",
            "a=b",
            "billing prod",
            "billing a=1 a=2",
            "billing lasts=x a=1",
        ] {
            assert!(bad.parse::<Rule>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_pod_rule_matches_a_namespace_and_a_service_account() {
        let Pods(rule) = "billing prod/billing lasts=10m".parse().unwrap();
        assert_eq!(rule.claims["/kubernetes.io/namespace"], "prod");
        assert_eq!(rule.claims["/kubernetes.io/serviceaccount/name"], "billing");
        for bad in [
            "billing",
            "billing prod",
            "billing prod/",
            "billing a/b c/d",
            "b a/b x=y",
        ] {
            assert!(bad.parse::<Pods>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_github_rule_requires_an_immutable_id_claim() {
        assert!(
            "ci repository_id=42 environment=prod"
                .parse::<Jobs>()
                .is_ok()
        );
        let refused = "ci repository=acme/app".parse::<Jobs>().unwrap_err();
        assert!(refused.contains("repository_id"), "{refused}");
    }
}
