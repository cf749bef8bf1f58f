//! Computes who can get tokens for which audiences, by reading registrations and simulating
//! requests. Does not inspect the gains, links or previous rules that are under test.

use std::{collections::BTreeSet, sync::Arc};

use chancery_authority::{
    Actor, AgentEntry, AgentRecord, Command, Directory, Evidence, IdentityProviderRecord,
    Principal, ProviderClaim, ProviderEnrolment, State,
};
use chancery_credential::{
    Grant, GrantSetName, InstanceNumber, KeyThumbprint, OwnerName, SecretHash, SpiffeId, Subject,
};

use super::cluster::{Cluster, Request};
use crate::support::{
    identity_provider::{HOUR_MS, claims},
    key,
};

/// The audience of a connection that every history starts with. It is sensitive.
pub const CONNECTION: &str = "connection:pay";
pub const AUDIENCES: [&str; 5] = [
    CONNECTION,
    "files",
    "mail",
    "https://pay.example",
    "https://pay.example/v1",
];

/// The claims of a provider's token. The first identifies its holder.
pub type Claims = &'static [(&'static str, &'static str)];

pub const WORKLOADS: [Claims; 3] = [
    &[("/kubernetes.io/pod/uid", "pod"), ("namespace", "prod")],
    &[
        ("check_run_id", "job 1"),
        ("name", "one"),
        ("org", "1"),
        ("repo", "1"),
    ],
    &[
        ("check_run_id", "job 2"),
        ("name", "two"),
        ("org", "1"),
        ("repo", "2"),
    ],
];
const PERSON: Claims = &[
    ("sub", "ann"),
    ("email", "ann.a"),
    ("kind", "person"),
    ("org", "acme"),
];

/// An identity that stays the same across changes to the registry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// Whoever is, or will be, able to act under an agent's id.
    Name(SpiffeId),
    Key(KeyThumbprint),
    Workload(Claims),
    Person,
}

/// One way for a key, workload, person or agent id to get tokens, with the grants that apply.
#[derive(Clone, Debug)]
pub struct Path {
    pub holder: Holder,
    /// The SPIFFE ID of the agent or person that the holder acts as.
    pub name: SpiffeId,
    pub agent: Option<Arc<AgentRecord>>,
    pub instance: Option<InstanceNumber>,
    /// The template from which the agent would be created.
    pub template: Option<SpiffeId>,
    /// The tenant of a person.
    pub tenant: Option<OwnerName>,
    /// The active grants, each with its grant set.
    pub grants: Vec<(Option<GrantSetName>, Grant)>,
}

pub fn reaches(grant: &Grant, audience: &str) -> bool {
    match audience {
        CONNECTION => {
            grant.audience.to_string() == CONNECTION && !grant.conditions().tool_calls.is_empty()
        }
        _ => grant.audience.matches(&audience.parse().unwrap()),
    }
}

/// The claims that a node passes on from a token.
fn passed(
    state: &State,
    identity_provider: &IdentityProviderRecord,
    token: Claims,
) -> Vec<ProviderClaim> {
    let mut names = state.further_claims(identity_provider);
    names.extend(
        (identity_provider.spec.rules.iter()).flat_map(|rule| rule.names().map(str::to_owned)),
    );
    let mut passed = claims(token);
    passed.retain(|claim| names.contains(&claim.name));
    passed.sort();
    passed
}

pub fn enrolment(
    state: &State,
    identity_provider: &IdentityProviderRecord,
    workload: Claims,
    token: SecretHash,
    key: KeyThumbprint,
) -> Request {
    let command = Command::EnrolByIdentityProvider(ProviderEnrolment {
        identity_provider_changed_at: identity_provider.changed_at,
        claims: passed(state, identity_provider, workload),
        valid_ms: HOUR_MS,
        key,
        description: workload[0].1.into(),
    });
    let actor = Actor::IdentityProvider(identity_provider.spec.name.clone());
    Request::of(actor, Evidence::ProviderToken(token), command)
}

fn grants_of_set(state: &State, name: &GrantSetName) -> Vec<(Option<GrantSetName>, Grant)> {
    let set = state.grant_set(name);
    let set = set.filter(|_| !state.is_suspended(&Subject::GrantSet(name.clone())));
    let grants = set.into_iter().flat_map(|set| &set.grants);
    grants.map(|it| (Some(name.clone()), it.clone())).collect()
}

fn path(state: &State, holder: Holder, agent: &Arc<AgentRecord>) -> Path {
    let own = agent.terms.grants.iter().map(|grant| (None, grant.clone()));
    let of_sets = (agent.terms.grant_sets.iter()).flat_map(|name| grants_of_set(state, name));
    Path {
        holder,
        name: agent.id.clone(),
        agent: Some(Arc::clone(agent)),
        instance: None,
        template: None,
        tenant: None,
        grants: own.chain(of_sets).collect(),
    }
}

/// The agents and instances that a node would mint for, by their keys.
pub fn standing(
    state: &State,
    directory: &Directory,
    now_s: u64,
) -> Vec<(KeyThumbprint, AgentEntry)> {
    let agents = state
        .agents_after(None)
        .flat_map(|agent| agent.keys.to_vec());
    let keys = agents.chain(state.instances().map(|instance| instance.key));
    let entry = |key| match directory.active_principal(&key, now_s) {
        Ok(Principal::Agent(entry)) if !directory.everything_suspended() => Some((key, entry)),
        _ => None,
    };
    keys.filter_map(entry).collect()
}

/// Every way in which somebody can act now. An agent that has expired counts until it is dropped,
/// because an update can renew it.
pub fn paths(cluster: &Cluster) -> Vec<Path> {
    let state = &cluster.state;
    let directory = Directory::new();
    directory.replace(state);
    if directory.everything_suspended() {
        return Vec::new();
    }
    let mut paths = Vec::new();
    for agent in state.agents_after(None) {
        let entry = state.agent_entry(&agent.id).unwrap();
        if directory.check_agent(&entry, 0).is_ok() {
            paths.push(path(state, Holder::Name(agent.id.clone()), &entry.record));
        }
    }
    for (key, entry) in standing(state, &directory, 0) {
        paths.push(Path {
            instance: entry.instance.as_ref().map(|it| it.record.number),
            ..path(state, Holder::Key(key), &entry.record)
        });
    }
    for identity_provider in state
        .identity_providers()
        .filter(|it| !it.spec.has_operators())
    {
        paths.extend(
            WORKLOADS
                .iter()
                .filter_map(|it| of_workload(cluster, identity_provider, it)),
        );
        paths.extend(of_person(state, identity_provider));
    }
    paths
}

fn of_workload(
    cluster: &Cluster,
    identity_provider: &IdentityProviderRecord,
    workload: Claims,
) -> Option<Path> {
    let state = &cluster.state;
    let rule = identity_provider.spec.rule_for(&claims(workload))?;
    let name = rule.agent_of(&claims(workload)).ok()?;
    let token = SecretHash::of_secret("a new token");
    let after = cluster.after(&enrolment(
        state,
        identity_provider,
        workload,
        token,
        key("a new key"),
    ))?;
    Some(Path {
        template: rule.like.clone().filter(|_| state.agent(&name).is_none()),
        ..path(
            state,
            Holder::Workload(workload),
            &after.state.agent_entry(&name)?.record,
        )
    })
}

fn of_person(state: &State, identity_provider: &IdentityProviderRecord) -> Option<Path> {
    let claims = passed(state, identity_provider, PERSON);
    let (rule, people) = identity_provider.spec.people_rule_for(&claims)?;
    let name = rule.agent_of(&claims).ok()?;
    let is_open = |audience: &&str| {
        !state.is_person_blocked(
            &name,
            identity_provider,
            &claims,
            &audience.parse().unwrap(),
        )
    };
    let open: BTreeSet<_> = AUDIENCES.into_iter().filter(is_open).collect();
    let mut grants = Vec::new();
    for (set, grant) in grants_of_set(state, &people.grant_set) {
        for audience in open.iter().filter(|audience| reaches(&grant, audience)) {
            let audience = audience.parse().unwrap();
            grants.push((
                set.clone(),
                Grant {
                    audience,
                    ..grant.clone()
                },
            ));
        }
    }
    Some(Path {
        holder: Holder::Person,
        name,
        agent: None,
        instance: None,
        template: None,
        tenant: state.tenant_in(&identity_provider.spec, &claims).ok()?,
        grants,
    })
}
