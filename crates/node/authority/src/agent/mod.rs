//! The registration of an agent.
//!
//! Each function here destructures all fields, so that a new field does not compile until every
//! function handles it: how it is checked, what tightens it, and how it enters the digest.

pub(crate) mod template;
mod transitions;

use std::collections::BTreeSet;
use std::ops::Deref;
use std::sync::Arc;

use arcstr::ArcStr;
use chancery_credential::{
    Grant, GrantSetName, KeyThumbprint, OwnerName, Revision, RuleKind, SpiffeId, Subject,
};

use crate::bounds::{
    MAX_AGENT_GRANT_SETS, MAX_AGENT_OWNERS, MAX_DESCRIPTION_BYTES, MAX_GRANTS, MAX_KEYS,
    MAX_TEMPLATES,
};
use crate::command::details::Details;
use crate::command::rejection::{Reason, Rejection};
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::key_holders::Holder;
use crate::state::lists::{is_ordered, sorted};
use crate::state::validate::{Broken, ensure, within};
use crate::transition::{Transition, check_description, check_expiry, check_grants, refuse};
use crate::trust_domain::BUNDLE_ENDPOINT;

/// Limits on the requests of an agent.
#[derive(Copy, Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Limits {
    /// Maximum mints per second on each node; 0 means unlimited.
    pub rate: u32,
    /// Whether the agent gets only tokens whose subject is a person.
    pub people_only: bool,
    /// Whether the agent may act for every tenant. Such an agent belongs to no tenant.
    pub any_tenant: bool,
}

/// The owners of an agent, and what it may mint.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct AgentTerms {
    /// The agent's 1 to 8 owners, all of which are registered.
    pub owners: Box<[OwnerName]>,
    /// The agent's own grants, at most 64.
    pub grants: Box<[Grant]>,
    /// The grant sets that the agent belongs to, at most 8. All of them exist.
    pub grant_sets: Box<[GrantSetName]>,
    /// Limits on its requests.
    pub limits: Limits,
}

/// What an agent is registered with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentSpec {
    /// The agent's SPIFFE ID, which is in the cluster's trust domain.
    pub id: SpiffeId,
    /// The agent's keys: at most 8. No other principal or node may have them.
    pub keys: Box<[KeyThumbprint]>,
    /// The agent's owners, grants and limits. Agents with equal terms share one allocation.
    pub terms: Arc<AgentTerms>,
    /// When the registration expires, in seconds since the Unix epoch; 0: never.
    pub expires_at: u64,
    /// Human-readable, at most 256 bytes.
    pub description: ArcStr,
}

/// A registered agent. Suspensions have a table of their own, because a suspension outlives the
/// registration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AgentRecord {
    /// The registration, with its keys, owners and grant sets sorted and deduplicated.
    pub spec: AgentSpec,
    /// The revision that registered the agent. Never after `changed_at`.
    pub registered_at: Revision,
    /// The revision of the last change. Never after the applied revision.
    pub changed_at: Revision,
    /// The template that the agent was created from, then the template of that one, and so on.
    /// Suspending any of them suspends the agent, and it may do only what all of them allow.
    pub templates: Box<[SpiffeId]>,
}

impl Deref for AgentRecord {
    type Target = AgentSpec;

    fn deref(&self) -> &AgentSpec {
        &self.spec
    }
}

impl AgentSpec {
    /// An agent with one owner and one key that may mint nothing yet and never expires.
    #[must_use]
    pub fn new(id: SpiffeId, owner: OwnerName, key: KeyThumbprint) -> Self {
        Self {
            id,
            keys: [key].into(),
            terms: Arc::new(AgentTerms {
                owners: [owner].into(),
                ..AgentTerms::default()
            }),
            expires_at: 0,
            description: ArcStr::new(),
        }
    }

    /// Mutable access to the terms. Clones them first if other agents share them.
    pub fn terms_mut(&mut self) -> &mut AgentTerms {
        Arc::make_mut(&mut self.terms)
    }

    /// A copy of the registration with its keys, owners and grant sets sorted and deduplicated.
    pub(crate) fn in_order(&self) -> Self {
        let Self {
            id,
            keys,
            terms,
            expires_at,
            description,
        } = self;
        let terms = if is_ordered(&terms.owners) && is_ordered(&terms.grant_sets) {
            Arc::clone(terms)
        } else {
            Arc::new(AgentTerms {
                owners: sorted(&terms.owners),
                grants: terms.grants.clone(),
                grant_sets: sorted(&terms.grant_sets),
                limits: terms.limits,
            })
        };
        Self {
            id: id.clone(),
            keys: sorted(keys),
            terms,
            expires_at: *expires_at,
            description: description.clone(),
        }
    }

    /// Whether replacing `previous` by this takes anything away, so that the agent's tokens have to
    /// be revoked. Both have sorted lists. Field by field:
    ///
    /// | field | tightened when | because |
    /// |---|---|---|
    /// | owners | the set differs at all | a token names the owners it was minted under. If one is removed, the token names an owner that is no longer responsible for the agent; if one is added, suspending that one would not reach the token |
    /// | keys | one is missing | the holder of that key may have tokens that it minted |
    /// | grants | one is not covered by a single new one | a token may have a scope that no grant allows any more. Grants of a set do not count: a token that names no set would outlive the set's suspension |
    /// | grant sets | one is missing | tokens minted under it are no longer allowed. Another one only widens |
    /// | rate | lower than before (0 is the highest) | a limit was tightened |
    /// | people only | it is newly set | its other tokens are no longer allowed |
    /// | any tenant | it is no longer set | its tokens for tenants are no longer allowed |
    /// | expiry | earlier than before (0 is the latest) | no token may outlive its registration |
    /// | description | never | it limits nothing |
    pub(crate) fn tightens(&self, previous: &Self, state: &State) -> bool {
        let Self {
            id: _,
            keys,
            terms,
            expires_at,
            description: _,
        } = self;
        let AgentTerms {
            owners,
            grants,
            grant_sets,
            limits:
                Limits {
                    rate,
                    people_only,
                    any_tenant,
                },
        } = &**terms;
        let before = &previous.terms;
        *owners != before.owners
            || !all_in(&previous.keys, keys)
            || !covers(grants, &before.grants, state)
            || !all_in(&before.grant_sets, grant_sets)
            || unlimited_last((*rate).into()) < unlimited_last(before.limits.rate.into())
            || *people_only && !before.limits.people_only
            || !any_tenant && before.limits.any_tenant
            || unlimited_last(*expires_at) < unlimited_last(previous.expires_at)
    }

    /// Whether replacing `previous` by this takes away anything besides grants and grant sets.
    pub(crate) fn tightens_beyond_grants(&self, previous: &Self, state: &State) -> bool {
        let mut previous = previous.clone();
        let terms = previous.terms_mut();
        (terms.grants, terms.grant_sets) = Default::default();
        self.tightens(&previous, state)
    }

    /// The details that the audit log shows of a registration. The id, the owners and the grant
    /// sets are listed apart, by [`Command::about`](crate::Command::about).
    pub(crate) fn describe(&self, details: &mut Details) {
        let Self {
            id: _,
            keys,
            terms,
            expires_at,
            description: _,
        } = self;
        let AgentTerms {
            owners: _,
            grants,
            grant_sets: _,
            limits:
                Limits {
                    rate,
                    people_only,
                    any_tenant,
                },
        } = &**terms;
        details.keys(keys);
        details.grants(grants);
        if *rate != 0 {
            details.field("rate", rate);
        }
        details.flag("people-only", *people_only);
        details.flag("any-tenant", *any_tenant);
        details.expiry(*expires_at);
    }
}

impl Transition<'_> {
    /// Validates an agent's registration. Nodes compare outcomes, so the order of the checks must
    /// not change: the first failure is the outcome.
    pub(crate) fn check_agent(&self, spec: &AgentSpec) -> Result<(), Rejection> {
        let AgentSpec {
            id,
            keys,
            terms,
            expires_at,
            description,
        } = spec;
        let AgentTerms {
            owners,
            grants,
            grant_sets,
            limits:
                Limits {
                    rate: _,
                    people_only: _,
                    any_tenant: _,
                },
        } = &**terms;
        self.check_domain(id)?;
        if id.path() == BUNDLE_ENDPOINT {
            return refuse(Reason::AgentIdReserved, id);
        }
        // An existing agent keeps its id even if a later provider rule reserves that id for a
        // person.
        if self.state.is_person(id) && self.state.agent(id).is_none() {
            return refuse(Reason::AgentIsPerson, id);
        }
        if owners.is_empty() || owners.len() > MAX_AGENT_OWNERS {
            return refuse(Reason::OwnersCount, owners.len());
        }
        if grant_sets.len() > MAX_AGENT_GRANT_SETS {
            return refuse(Reason::GrantSetsCount, grant_sets.len());
        }
        check_grants(grants)?;
        check_description(description)?;
        check_expiry(*expires_at, self.now.wall_clock_ms())?;
        // An agent without a key of its own has instances only.
        if !keys.is_empty() {
            self.check_keys(keys, Some(&Holder::Agent(id.clone())))?;
        }
        if let Some(owner) = owners.iter().find(|it| self.state.owner(it).is_none()) {
            return refuse(Reason::OwnerUnknown, owner);
        }
        if let Some(set) = (grant_sets.iter()).find(|it| self.state.grant_set(it).is_none()) {
            return refuse(Reason::GrantSetUnknown, set);
        }
        let tenants = owners.iter().filter(|it| self.state.is_tenant(it));
        if BTreeSet::from_iter(tenants).len() + usize::from(terms.limits.any_tenant) > 1 {
            return refuse(Reason::TenantsCount, id);
        }
        // The removed template's agents would otherwise get their access back.
        if self.state.ends_dependants()
            && self.state.derived_from(id) > 0
            && self.state.agent(id).is_none()
        {
            return refuse(Reason::TemplateInRemoval, id);
        }
        Ok(())
    }
}

impl AgentRecord {
    /// The subjects whose suspension affects the agent: itself, its templates, its owners and its
    /// grant sets.
    pub fn subjects(&self) -> impl Iterator<Item = Subject> {
        let agents = std::iter::once(&self.id).chain(&self.templates).cloned();
        let owners = self.terms.owners.iter().cloned().map(Subject::Owner);
        let sets = self.terms.grant_sets.iter().cloned().map(Subject::GrantSet);
        agents.map(Subject::Agent).chain(owners).chain(sets)
    }

    /// Whether the agent looks as if it was created from `template`: it has equal terms and no
    /// keys. Needed for stored agents that do not record their template.
    pub(crate) fn is_copy_of(&self, template: &Self) -> bool {
        self.id != template.id && self.keys.is_empty() && self.terms == template.terms
    }

    /// Writes the record's canonical bytes, for the digest of the state.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            spec:
                AgentSpec {
                    id,
                    keys,
                    terms,
                    expires_at,
                    description,
                },
            registered_at,
            changed_at,
            templates,
        } = self;
        let AgentTerms {
            owners,
            grants,
            grant_sets,
            limits:
                Limits {
                    rate,
                    people_only,
                    any_tenant,
                },
        } = &**terms;
        out.text(id.as_str());
        out.list(owners, |out, owner| out.text(owner.as_str()));
        out.keys(keys);
        out.grants(grants);
        out.list(grant_sets, |out, set| out.text(set.as_str()));
        out.u32(*rate);
        out.u64(*expires_at);
        out.text(description);
        out.u64(registered_at.0);
        out.u64(changed_at.0);
        // Omitted when absent, so that stored rows keep their digest.
        if !templates.is_empty() {
            out.list(templates, |out, template| out.text(template.as_str()));
        }
        if *people_only {
            out.text("people only");
        }
        if *any_tenant {
            out.text("any tenant");
        }
    }

    /// Checks the invariants of the fields.
    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        let Self {
            spec:
                AgentSpec {
                    id,
                    keys,
                    terms,
                    expires_at: _,
                    description,
                },
            registered_at,
            changed_at,
            templates,
        } = self;
        let AgentTerms {
            owners,
            grants,
            grant_sets,
            limits:
                Limits {
                    rate: _,
                    people_only: _,
                    any_tenant: _,
                },
        } = &**terms;
        let domain = state.settings().map(|settings| &settings.trust_domain);
        let checks = [
            (
                domain.is_some_and(|it| id.is_member_of(it)),
                "its id is in another trust domain",
            ),
            (
                within(owners, 1, MAX_AGENT_OWNERS),
                "the owners are invalid",
            ),
            (within(keys, 0, MAX_KEYS), "the keys are invalid"),
            (
                within(grant_sets, 0, MAX_AGENT_GRANT_SETS),
                "the grant sets are invalid",
            ),
            (grants.len() <= MAX_GRANTS, "there are too many grants"),
            (
                templates.len() <= MAX_TEMPLATES,
                "there are too many templates",
            ),
            (
                description.len() <= MAX_DESCRIPTION_BYTES,
                "the description is too long",
            ),
            (
                owners.iter().all(|it| state.owner(it).is_some()),
                "an owner is unknown",
            ),
            (
                grant_sets.iter().all(|it| state.grant_set(it).is_some()),
                "a grant set is unknown",
            ),
            (
                registered_at <= changed_at && *changed_at <= state.revision(),
                "the revisions are out of order",
            ),
        ];
        checks.into_iter().try_for_each(|(holds, what)| {
            ensure(
                holds,
                format_args!("the stored record of agent {id}: {what}"),
            )
        })
    }
}

/// Whether each grant of `previous` is covered by one of `next`.
pub(crate) fn covers(next: &[Grant], previous: &[Grant], state: &State) -> bool {
    previous.iter().all(|old| is_covered(old, next, state))
}

/// Whether one of `others` permits everything that `grant` permits.
///
/// Only a grant that opens a connection covers another one that opens it. That holds before the
/// connection is created, too: a grant that was added beside `*` without approval would otherwise
/// open it later.
pub(crate) fn is_covered(grant: &Grant, others: &[Grant], state: &State) -> bool {
    let connection = grant.connection_name();
    let has_connection = |it: &Grant| connection.is_none() || it.connection_name() == connection;
    let record = connection.and_then(|name| state.connection(name));
    let covers = |other: &Grant| match record {
        Some(record) => other.covers_as(grant, record.rule_kind()),
        // A connection that does not exist yet may become either kind.
        None => {
            other.covers_as(grant, RuleKind::Tools)
                && (connection.is_none() || other.covers_as(grant, RuleKind::Http))
        }
    };
    others
        .iter()
        .any(|other| has_connection(other) && covers(other))
}

fn all_in<T: Ord>(previous: &[T], next: &[T]) -> bool {
    previous.iter().all(|item| next.binary_search(item).is_ok())
}

/// A sort key for limits: maps 0 (unlimited) to `u64::MAX`, and leaves other values unchanged.
pub(crate) const fn unlimited_last(limit: u64) -> u64 {
    match limit {
        0 => u64::MAX,
        limit => limit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn grant(audience: &str, scope: &str) -> Grant {
        Grant {
            audience: audience.parse().unwrap(),
            scopes: vec![scope.parse().unwrap()],
            max_ttl_seconds: 60,
            bearer: false,
            limited: None,
        }
    }

    fn keys<const N: usize>(bytes: [u8; N]) -> Box<[KeyThumbprint]> {
        bytes
            .map(|byte| KeyThumbprint::from_bytes([byte; 32]))
            .into()
    }

    fn names<T: std::str::FromStr<Err: std::fmt::Debug>>(names: &[&str]) -> Box<[T]> {
        names.iter().map(|name| name.parse().unwrap()).collect()
    }

    fn agent() -> AgentSpec {
        AgentSpec {
            id: "spiffe://example.org/a".parse().unwrap(),
            keys: keys([1, 2]),
            terms: Arc::new(AgentTerms {
                owners: names(&["alice", "bob"]),
                grants: [grant("files", "read"), grant("mail", "send:*")].into(),
                grant_sets: names(&["base"]),
                limits: Limits {
                    rate: 10,
                    people_only: false,
                    any_tenant: false,
                },
            }),
            expires_at: 1_000,
            description: "".into(),
        }
    }

    fn tightened_by(change: impl FnOnce(&mut AgentSpec)) -> bool {
        let mut next = agent();
        change(&mut next);
        next.tightens(&agent(), &State::default())
    }

    #[test]
    fn widening_or_cosmetic_changes_do_not_tighten_a_registration() {
        assert!(!tightened_by(|_| ()));
        assert!(!tightened_by(|next| next.description = "other".into()));
        assert!(!tightened_by(|next| next.expires_at = 1_001));
        assert!(!tightened_by(|next| next.expires_at = 0));
        assert!(!tightened_by(|next| next.terms_mut().limits.rate = 11));
        assert!(!tightened_by(|next| next.terms_mut().limits.rate = 0));
        assert!(!tightened_by(|next| next.keys = keys([1, 2, 3])));
        let more = || names(&["base", "more"]);
        assert!(!tightened_by(|next| next.terms_mut().grant_sets = more()));
        let all = || [grant("*", "*")].into();
        assert!(!tightened_by(|next| next.terms_mut().grants = all()));
        assert!(!tightened_by(|next| next.terms_mut().grants.reverse()));
    }

    #[test]
    fn narrowing_access_or_changing_owners_tightens_a_registration() {
        let owners = |owners: &[&str]| {
            let owners = names(owners);
            tightened_by(|next| next.terms_mut().owners = owners)
        };
        assert!(owners(&["alice"]));
        assert!(owners(&["alice", "bob", "carol"]), "another owner");
        assert!(tightened_by(|next| next.keys = keys([1, 3])));
        let fewer = || [grant("files", "*")].into();
        assert!(tightened_by(|next| next.terms_mut().grants = fewer()));
        assert!(tightened_by(|next| next.terms_mut().grants = [].into()));
        assert!(tightened_by(|next| next.terms_mut().grant_sets = [].into()));
        assert!(tightened_by(|next| next.terms_mut().limits.rate = 9));
        assert!(tightened_by(|next| next.expires_at = 999));
    }

    #[test]
    fn adding_a_rate_or_expiry_tightens_an_unlimited_registration() {
        let mut unlimited = agent();
        unlimited.terms_mut().limits.rate = 0;
        unlimited.expires_at = 0;
        let mut slower = unlimited.clone();
        slower.terms_mut().limits.rate = u32::MAX;
        assert!(slower.tightens(&unlimited, &State::default()));
        let mut shorter = unlimited.clone();
        shorter.expires_at = u64::MAX;
        // An expiry of `u64::MAX` is equivalent to no expiry.
        assert!(!shorter.tightens(&unlimited, &State::default()));
        shorter.expires_at = u64::MAX - 1;
        assert!(shorter.tightens(&unlimited, &State::default()));
    }
}
