//! The default audience and scopes, taken from the agent's grants. OAuth clients often omit one or
//! both.

use chancery_authority::{AgentEntry, Directory};
use chancery_credential::{Audience, Grant, Scope, Scopes};

/// The grants by which an agent can mint now.
fn grants(agent: &AgentEntry, directory: &Directory, now_s: u64) -> Vec<Grant> {
    let sets = agent.terms.grant_sets.iter();
    let sets = sets.filter_map(|name| directory.grant_set(name));
    let of_sets = sets
        .filter(|set| !set.suspended)
        .flat_map(|set| set.record.grants.clone());
    let all = agent.terms.grants.iter().cloned().chain(of_sets);
    let connections = directory.connections();
    let is_usable = |grant: &Grant| {
        let connection = (grant.audience.connection_name()).and_then(|name| connections.get(name));
        grant.conditions().are_active_at(now_s)
            && connection.is_none_or(|connection| connection.is_opened_by(grant))
    };
    all.filter(is_usable).collect()
}

/// The requested audience as the agent's matching grant spells it, or unchanged if no grant
/// matches.
pub(super) fn as_granted(
    audience: &Audience,
    agent: &AgentEntry,
    directory: &Directory,
    now_s: u64,
) -> Audience {
    let grants = grants(agent, directory, now_s);
    audience.spelt_as_in(grants.iter().map(|grant| &grant.audience))
}

/// The default audience: the single exact audience of all the agent's usable grants, ignoring
/// `dns:` grants. `None` if there is no such audience.
pub(super) fn only_audience(
    agent: &AgentEntry,
    directory: &Directory,
    now_s: u64,
) -> Option<Audience> {
    let mut audiences = grants(agent, directory, now_s)
        .into_iter()
        .map(|grant| grant.audience.to_string())
        .filter(|audience| !audience.starts_with("dns:"));
    let first = audiences.next()?;
    let is_only = !first.ends_with('*') && audiences.all(|other| other == first);
    is_only.then(|| first.parse().ok()).flatten()
}

/// The literal scopes of the agent's first grant for the audience: empty if it has only patterns,
/// and `None` without a grant.
pub(super) fn scopes_for(
    audience: &Audience,
    agent: &AgentEntry,
    directory: &Directory,
    now_s: u64,
) -> Option<Scopes> {
    let mut grants = grants(agent, directory, now_s).into_iter();
    let connection = directory.connection(audience);
    let grant = grants.find(|grant| match &connection {
        Some(connection) => connection.is_opened_by(grant),
        None => grant.audience.matches(audience),
    })?;
    let scopes = grant.scopes.iter().map(ToString::to_string);
    let single = scopes.filter(|scope| !scope.ends_with('*'));
    let single: Vec<Scope> = single.filter_map(|scope| scope.parse().ok()).collect();
    Scopes::new(single).ok()
}
