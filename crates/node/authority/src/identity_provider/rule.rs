//! The rules of an identity provider: which of its tokens enrol an instance of which agent, and
//! which identify people.

use chancery_credential::{GrantSetName, SpiffeId};

use crate::bounds::{MAX_CLAIM_BYTES, MAX_RULE_ACTORS, MAX_RULE_CLAIMS};
use crate::command::rejection::{Reason, Rejection};
use crate::instance::is_instance_lifetime;
use crate::sso::Operators;
use crate::state::encoding::Canonical;
use crate::transition::shortened;

/// A claim of a token, and its value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProviderClaim {
    /// The name of the claim, or a JSON pointer (RFC 6901) to a value inside one:
    /// `repository_id`, `/kubernetes.io/namespace`.
    pub name: String,
    /// The claim's value as text. Numbers and booleans use their JSON spelling.
    pub value: String,
}

/// An identity provider rule: maps tokens with matching claims to an agent, a person or an
/// operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProviderRule {
    /// The claims that a token must have with exactly these values, sorted by name. There are 1 to
    /// 8, except that a rule for people may have none.
    pub claims: Vec<ProviderClaim>,
    /// The SPIFFE ID of the agent. `{name}` stands for the value of that claim.
    pub agent: String,
    /// The template: if the token's agent is not registered, it is created with this agent's
    /// owners, grants and limits. Without a template, the agent must already exist.
    pub like: Option<SpiffeId>,
    /// How long an instance lasts after it was last renewed, in milliseconds: 5 minutes to 90 days.
    pub lifetime_ms: u64,
    /// Set if the tokens identify people: what agents may do on their behalf. `agent` is then the
    /// pattern for the person's id, and the tokens enrol no instance.
    pub people: Option<Box<People>>,
    /// If the tokens are those of people who sign in as operators, what they may do. `agent` then
    /// is the operator's name.
    pub operators: Option<Box<Operators>>,
}

/// What agents may do in the name of a person whose token they have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct People {
    /// The grant set that defines the person's access. The acting agent's own grants limit it
    /// further.
    pub grant_set: GrantSetName,
    /// The agents that may act for the person, at most 16. Any other agent must be named in the
    /// token's `may_act` claim.
    pub agents: Vec<SpiffeId>,
}

/// A part of the text of [`ProviderRule::agent`].
enum Part<'a> {
    Text(&'a str),
    Claim(&'a str),
}

/// Splits a pattern into literal text and `{name}` placeholders; `None` if it is malformed.
fn parts(text: &str) -> Option<Vec<Part<'_>>> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('{') {
        let (name, after) = after.split_once('}')?;
        if before.contains('}') || name.is_empty() || name.contains('{') {
            return None;
        }
        parts.extend([Part::Text(before), Part::Claim(name)]);
        rest = after;
    }
    parts.push(Part::Text(rest));
    (!rest.contains('}')).then_some(parts)
}

/// The claim names in a pattern's placeholders.
pub(crate) fn placeholders(pattern: &str) -> impl Iterator<Item = &str> {
    let parts = parts(pattern).unwrap_or_default().into_iter();
    parts.filter_map(|part| match part {
        Part::Claim(name) => Some(name),
        Part::Text(_) => None,
    })
}

/// A pattern with each `{name}` replaced by `value_of(name)`. Empty if the pattern is malformed.
pub(crate) fn fill(
    pattern: &str,
    value_of: impl Fn(&str) -> Result<String, Rejection>,
) -> Result<String, Rejection> {
    let parts = parts(pattern).unwrap_or_default().into_iter();
    let texts = parts.map(|part| match part {
        Part::Text(text) => Ok(text.to_owned()),
        Part::Claim(name) => value_of(name),
    });
    texts.collect()
}

impl ProviderRule {
    /// The names of all claims that the rule refers to.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let compared = self.claims.iter().map(|claim| claim.name.as_str());
        compared.chain(placeholders(&self.agent))
    }

    /// The first required claim that is missing from `claims` or differs; `None` if the rule
    /// matches.
    #[must_use]
    pub fn mismatch(&self, claims: &[ProviderClaim]) -> Option<&ProviderClaim> {
        let differs = |claim: &&ProviderClaim| !claims.contains(claim);
        self.claims.iter().find(differs)
    }

    /// The agent of a token that matches the rule.
    ///
    /// # Errors
    /// [`Reason::IdentityProviderAgent`]: a claim is missing, or cannot be part of an agent's id.
    pub fn agent_of(&self, claims: &[ProviderClaim]) -> Result<SpiffeId, Rejection> {
        let refuse = |why: String| Rejection::new(Reason::IdentityProviderAgent, why);
        let id = fill(&self.agent, |name| {
            let claim = claims.iter().find(|claim| claim.name == name);
            let value = claim
                .map(|claim| &claim.value)
                .ok_or_else(|| refuse(format!("the token has no claim `{name}`")))?;
            if self.people.is_some() && !value.is_empty() {
                return Ok(SpiffeId::segment_of(value));
            }
            // A slash in the value could produce the id of another rule's agent.
            let is_segment =
                |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
            if value.is_empty() || !value.bytes().all(is_segment) {
                let value = shortened(value);
                return Err(refuse(format!(
                    "the claim `{name}` is `{value}`, and a path segment of an agent id can \
                     contain only letters, digits and . _ -"
                )));
            }
            Ok(value.clone())
        })?;
        id.parse().map_err(|error| {
            refuse(format!(
                "`{}` is not a valid agent id ({error})",
                shortened(&id)
            ))
        })
    }

    pub(crate) fn check(&self) -> Result<(), Rejection> {
        let refuse = |why: &str| Err(Rejection::new(Reason::ProviderRule, why));
        // A rule for people needs no claims, because matching the issuer and audience is enough.
        let too_few = self.claims.is_empty() && self.people.is_none();
        if too_few || self.claims.len() > MAX_RULE_CLAIMS {
            return refuse("it must match on 1 to 8 claims");
        }
        let names = self.claims.iter().map(|claim| &claim.name);
        if !names.is_sorted_by(|one, next| one < next) {
            return refuse("it must list each claim once, sorted by name");
        }
        let is_short =
            |claim: &ProviderClaim| claim.name.len().max(claim.value.len()) <= MAX_CLAIM_BYTES;
        if !self.claims.iter().all(is_short) {
            return refuse("claim names and values must have at most 512 bytes");
        }
        if self.claims.iter().any(|claim| claim.name.is_empty()) {
            return refuse("a claim name must not be empty");
        }
        if self.names().any(|name| name.len() > MAX_CLAIM_BYTES) || parts(&self.agent).is_none() {
            return refuse(
                "its agent must be a SPIFFE ID, in which `{name}` stands for the value of a claim",
            );
        }
        // Two claims in one path segment are ambiguous: `a-b` and `c` give the same id as `a` and
        // `b-c`.
        if !self.has_separate_claims() {
            return refuse("its agent id can contain at most one claim per path segment");
        }
        if let Some(operators) = self.operators.as_deref() {
            return self.check_for_operators(operators);
        }
        if let Some(People { agents, .. }) = self.people.as_deref() {
            if agents.len() > MAX_RULE_ACTORS || self.like.is_some() {
                return refuse(
                    "a rule for people can list at most 16 agents that act for them, and cannot \
                     have a template (`like`)",
                );
            }
            if !self.agent.contains('{') {
                return refuse(
                    "the name pattern for people must contain a claim that is unique to each \
                     person",
                );
            }
        }
        if !is_instance_lifetime(self.lifetime_ms) {
            return Err(Rejection::new(Reason::InstanceLifetime, self.lifetime_ms));
        }
        // Substituting valid claim values must produce a valid SPIFFE ID.
        self.example().map(drop)
    }

    /// Whether a slash stands between any two claims in the agent's id.
    fn has_separate_claims(&self) -> bool {
        let mut is_after_claim = false;
        parts(&self.agent).unwrap_or_default().iter().all(|part| {
            let fits = !(is_after_claim && matches!(part, Part::Claim(_)));
            is_after_claim = match part {
                Part::Claim(_) => true,
                Part::Text(text) => is_after_claim && !text.contains('/'),
            };
            fits
        })
    }

    /// Whether some claim values make the rule produce `id`.
    #[must_use]
    pub fn may_name(&self, id: &SpiffeId) -> bool {
        let prefix = self.agent.split('{').next().unwrap_or_default();
        id.as_str().starts_with(prefix) && id.matches_pattern(&self.shape())
    }

    /// Whether both rules are for people, or both for operators, and could produce the same name.
    pub(crate) fn may_share_names(&self, other: &Self) -> bool {
        let are_for_people = self.people.is_some() && other.people.is_some()
            || self.operators.is_some() && other.operators.is_some();
        are_for_people && may_overlap(&self.shape(), &other.shape())
    }

    /// The id pattern with each `{name}` replaced by `{}`, since claim names may contain slashes.
    pub(crate) fn shape(&self) -> String {
        let parts = parts(&self.agent).unwrap_or_default().into_iter();
        parts
            .map(|part| match part {
                Part::Text(text) => text,
                Part::Claim(_) => "{}",
            })
            .collect()
    }

    /// A sample agent id of the rule, for checking that its agents are in the trust domain.
    pub(crate) fn example(&self) -> Result<SpiffeId, Rejection> {
        let claims = self.names().map(|name| ProviderClaim {
            name: name.to_owned(),
            value: "x".to_owned(),
        });
        self.agent_of(&claims.collect::<Vec<_>>())
    }
}

/// Whether two patterns have the same number of segments, and every pair overlaps.
fn may_overlap(one: &str, other: &str) -> bool {
    let (mut one, mut other) = (one.split('/'), other.split('/'));
    loop {
        match (one.next(), other.next()) {
            (None, None) => return true,
            (Some(one), Some(other)) if overlap(one, other) => {}
            _ => return false,
        }
    }
}

/// Whether some text matches both segment patterns, each of which has at most one `{}` placeholder.
fn overlap(one: &str, other: &str) -> bool {
    match (one.split_once("{}"), other.split_once("{}")) {
        (None, _) => fits(one, other),
        (_, None) => fits(other, one),
        (Some((begin, end)), Some((other_begin, other_end))) => {
            let begin_alike = begin.starts_with(other_begin) || other_begin.starts_with(begin);
            begin_alike && (end.ends_with(other_end) || other_end.ends_with(end))
        }
    }
}

/// Whether the path segment `named` matches the pattern `expected`, which has at most one `{}`
/// placeholder.
fn fits(named: &str, expected: &str) -> bool {
    let Some((before, after)) = expected.split_once("{}") else {
        return named == expected;
    };
    let claim = named.strip_prefix(before);
    let claim = claim.and_then(|rest| rest.strip_suffix(after));
    claim.is_some_and(|claim| !claim.is_empty())
}

impl ProviderRule {
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            claims,
            agent,
            like,
            lifetime_ms,
            people,
            operators,
        } = self;
        out.list(claims, |out, claim| {
            out.text(&claim.name);
            out.text(&claim.value);
        });
        out.text(agent);
        out.text(like.as_ref().map_or("", SpiffeId::as_str));
        out.u64(*lifetime_ms);
        // Omitted when absent, so that stored rows keep their digest.
        if let Some(People { grant_set, agents }) = people.as_deref() {
            out.text("people");
            out.text(grant_set.as_str());
            out.list(agents, |out, agent| out.text(agent.as_str()));
        }
        if let Some(operators) = operators {
            operators.encode(out);
        }
    }
}

/// Formats as `repository_id="42"`.
impl std::fmt::Display for ProviderClaim {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}={:?}", self.name, self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(name: &str, value: &str) -> ProviderClaim {
        ProviderClaim {
            name: name.to_owned(),
            value: value.to_owned(),
        }
    }

    fn rule(agent: &str) -> ProviderRule {
        ProviderRule {
            claims: vec![claim("repository_owner_id", "7")],
            agent: agent.to_owned(),
            like: None,
            lifetime_ms: 600_000,
            people: None,
            operators: None,
        }
    }

    #[test]
    fn a_people_rule_gives_each_sub_a_distinct_id_and_matches_only_such_ids() {
        let people = People {
            grant_set: "staff".parse().unwrap(),
            agents: Vec::new(),
        };
        let rule = ProviderRule {
            people: Some(Box::new(people)),
            ..rule("spiffe://example.org/people/{sub}")
        };
        rule.check().unwrap();
        let mut seen = std::collections::BTreeSet::new();
        for sub in [
            "ann",
            "ann@example.com",
            "ann_40example.com",
            "a/b",
            "a_2fb",
            ".",
            "..",
            "_2e",
            "é",
        ] {
            let name = rule.agent_of(&[claim("sub", sub)]).unwrap();
            assert!(rule.may_name(&name) && seen.insert(name.clone()), "{name}");
        }
        assert!(rule.agent_of(&[claim("sub", "")]).is_err());
        for other in ["agents/ann", "people", "people/ann/x", "peoples/ann"] {
            let other = format!("spiffe://example.org/{other}").parse().unwrap();
            assert!(!rule.may_name(&other), "{other}");
        }
        let one_for_all = ProviderRule {
            agent: "spiffe://example.org/somebody".to_owned(),
            ..rule
        };
        assert!(one_for_all.check().is_err());
    }

    #[test]
    fn a_claim_becomes_one_segment_of_an_agents_id() {
        let rule = rule("spiffe://example.org/ci/{repository_id}/{ref_type}");
        rule.check().unwrap();
        let of = |id: &str| rule.agent_of(&[claim("repository_id", id), claim("ref_type", "tag")]);
        assert_eq!(of("42").unwrap().as_str(), "spiffe://example.org/ci/42/tag");
        for wrong in ["", "a/b", "..", "a b", "%2e", "é"] {
            let refused = of(wrong).unwrap_err();
            assert_eq!(refused.reason(), Reason::IdentityProviderAgent, "{wrong}");
        }
        let missing = rule.agent_of(&[]).unwrap_err();
        assert!(
            missing.about().contains("no claim `repository_id`"),
            "{missing}"
        );
    }

    #[test]
    fn a_rule_with_a_malformed_agent_id_pattern_is_refused() {
        for agent in [
            "spiffe://example.org/{a",
            "spiffe://example.org/a}",
            "spiffe://example.org/{}",
            "spiffe://example.org",
            "billing",
            "",
        ] {
            assert!(rule(agent).check().is_err(), "{agent}");
        }
        rule("spiffe://example.org/{/kubernetes.io/namespace}")
            .check()
            .unwrap();
    }

    #[test]
    fn rules_that_could_give_two_people_the_same_id_are_detected() {
        let people = |agent: &str| ProviderRule {
            people: Some(Box::new(People {
                grant_set: "staff".parse().unwrap(),
                agents: Vec::new(),
            })),
            ..rule(agent)
        };
        for (one, other, share) in [
            ("people/{sub}", "people/{email}", true),
            ("people/{sub}", "partners/{sub}", false),
            ("people/{sub}", "people/team/{sub}", false),
            ("people/a-{sub}", "people/b-{sub}", false),
            ("people/a-{sub}", "people/{sub}", true),
            ("{org}/people/{sub}", "x/people/{sub}", true),
        ] {
            let id = |path: &str| format!("spiffe://example.org/{path}");
            let (one, other) = (people(&id(one)), people(&id(other)));
            assert_eq!(
                one.may_share_names(&other),
                share,
                "{} {}",
                one.agent,
                other.agent
            );
            assert_eq!(other.may_share_names(&one), share);
            assert!(
                !one.may_share_names(&rule(&other.agent)),
                "an agent is refused later"
            );
        }
    }
}
