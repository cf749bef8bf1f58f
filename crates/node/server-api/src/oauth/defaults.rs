//! The default audience and scopes, taken from the agent's grants. OAuth clients often omit one or
//! both.

use chancery_authority::{AgentEntry, Directory, GrantSetEntry};
use chancery_credential::{Audience, Grant, Scope, Scopes};

/// The agent's grant sets that are not suspended.
fn active_sets(agent: &AgentEntry, directory: &Directory) -> Vec<GrantSetEntry> {
    let sets = agent.terms.grant_sets.iter();
    let sets = sets.filter_map(|name| directory.grant_set(name));
    sets.filter(|set| !set.suspended).collect()
}

/// The grants by which an agent with these `sets` can mint now.
fn grants<'a>(
    agent: &'a AgentEntry,
    sets: &'a [GrantSetEntry],
    directory: &'a Directory,
    now_s: u64,
) -> impl Iterator<Item = &'a Grant> {
    let of_sets = sets.iter().flat_map(|set| set.record.grants.iter());
    let is_usable = move |grant: &&Grant| {
        let name = grant.audience.connection_name();
        let connection = name.and_then(|name| directory.connections().get(name).cloned());
        grant.conditions().are_active_at(now_s)
            && connection.is_none_or(|connection| connection.is_opened_by(grant))
    };
    agent.terms.grants.iter().chain(of_sets).filter(is_usable)
}

/// The requested audience as the agent's matching grant spells it, or unchanged if no grant
/// matches.
pub(super) fn as_granted(
    audience: &Audience,
    agent: &AgentEntry,
    directory: &Directory,
    now_s: u64,
) -> Audience {
    let sets = active_sets(agent, directory);
    audience.spelt_as_in(grants(agent, &sets, directory, now_s).map(|grant| &grant.audience))
}

/// The default audience: the single exact audience of all the agent's usable grants, ignoring
/// `dns:` grants. `None` if there is no such audience.
pub(super) fn only_audience(
    agent: &AgentEntry,
    directory: &Directory,
    now_s: u64,
) -> Option<Audience> {
    let sets = active_sets(agent, directory);
    let mut audiences = grants(agent, &sets, directory, now_s)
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
    let sets = active_sets(agent, directory);
    let mut grants = grants(agent, &sets, directory, now_s);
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
