//! Refuses commands that the state machine would accept, but that would not do what they seem to.
//!
//! These checks read this node's state before the command is proposed, so stored commands replay
//! unchanged. They refuse only what a command adds: an object that already has such a value can still
//! be edited or removed.

use std::collections::{BTreeMap, BTreeSet};

use chancery_authority::{AgentSpec, Command, IdentityProviderSpec, State, TokenRules};
use chancery_credential::{Audience, AudiencePattern, Grant, OwnerName};
use chancery_server_replica::{Replica, parse};
use tonic::Status;

/// The number of agents whose grants are searched for a spelling.
const MAX_AGENTS: usize = 100_000;

type Audiences = BTreeSet<AudiencePattern>;

/// Fails with `INVALID_FIELD` if the command is misleading.
pub(crate) fn refuse(replica: &Replica, command: &Command) -> Result<(), Status> {
    replica.consensus.read_state(|state| check(state, command))
}

fn check(state: &State, command: &Command) -> Result<(), Status> {
    match command {
        Command::RegisterAgent(spec) | Command::UpdateAgent { spec, .. } => {
            check_agents(state, std::slice::from_ref(spec))
        }
        Command::RegisterAgents(specs) => check_agents(state, specs),
        Command::PutGrantSet { name, grants, .. } => {
            let held = state.grant_set(name).map_or(&[][..], |it| &it.grants);
            check_grants(state, grants.iter(), held.iter())
        }
        Command::AddService(spec) => check_served(state, "audiences", &spec.audiences, &[]),
        Command::UpdateService(change) => {
            let held = state
                .service(&change.name)
                .map_or(&[][..], |it| &it.audiences);
            let named = change.audiences.as_deref().unwrap_or_default();
            check_served(state, "audiences", named, held)
        }
        Command::PutAudience {
            audience,
            token_rules,
            ..
        } => check_settings(state, audience, token_rules),
        Command::RemoveAudience(audience) if state.audience(audience).is_none() => {
            let known = state.audiences().map(|it| it.audience.clone().into());
            let named = Audiences::from([audience.clone().into()]);
            match other_spelling(&named, &known.collect()) {
                Some((_, known)) => Err(parse::invalid(
                    "audience",
                    format_args!("the settings are stored under the spelling `{known}`"),
                )),
                None => Ok(()),
            }
        }
        Command::AddOwner {
            name, is_tenant, ..
        } => check_owner(state, name, *is_tenant),
        Command::PutIdentityProvider(spec) => check_provider(state, spec),
        _ => Ok(()),
    }
}

fn check_agents(state: &State, specs: &[AgentSpec]) -> Result<(), Status> {
    let held = specs.iter().filter_map(|it| state.agent(&it.id));
    let held = held.flat_map(|it| &it.terms.grants);
    check_grants(state, specs.iter().flat_map(|it| &it.terms.grants), held)
}

/// Refuses a new grant whose tokens a service or an audience's settings would miss by their spelling.
fn check_grants<'a>(
    state: &State,
    grants: impl Iterator<Item = &'a Grant>,
    held: impl Iterator<Item = &'a Grant>,
) -> Result<(), Status> {
    let named: Audiences = grants.map(|it| it.audience.clone()).collect();
    let held: Audiences = held.map(|it| it.audience.clone()).collect();
    if named.is_subset(&held) {
        return Ok(());
    }
    let registered = registered(state);
    let (new, others) = (&(&named - &held) - &registered, &registered - &named);
    // Registrations are frequent, so the agents are searched only if there is a doubt.
    if other_spelling(&new, &others).is_none() {
        return Ok(());
    }
    refuse_spelling("grants", &(&new - &granted(state)), &others)
}

/// Refuses an audience that no grant has, if a grant, a service or a setting spells it differently.
fn check_served(
    state: &State,
    field: &str,
    named: &[Audience],
    held: &[Audience],
) -> Result<(), Status> {
    let patterns = |all: &[Audience]| all.iter().cloned().map(Into::into).collect::<Audiences>();
    let named = patterns(named);
    let new = &named - &patterns(held);
    if new.is_empty() {
        return Ok(());
    }
    let (granted, registered) = (granted(state), registered(state));
    let ungranted = &new - &granted;
    refuse_spelling(field, &ungranted, &(&granted - &named))?;
    refuse_spelling(field, &(&ungranted - &registered), &(&registered - &named))
}

fn check_settings(state: &State, audience: &Audience, rules: &TokenRules) -> Result<(), Status> {
    let targets =
        |rules: &TokenRules| Vec::from_iter(rules.onward().iter().map(|it| it.audience.clone()));
    let previous = state.audience(audience).map(|it| it.token_rules.clone());
    let previous = previous.unwrap_or_default();
    check_served(state, "audience", std::slice::from_ref(audience), &[])?;
    check_served(state, "onward", &targets(rules), &targets(&previous))?;
    let cap = state.settings().map_or(u64::MAX, |it| it.ttl_cap_s);
    match rules.ttl_s {
        Some(ttl) if u64::from(ttl) > cap && rules.ttl_s != previous.ttl_s => Err(parse::invalid(
            "ttl_seconds",
            format_args!(
                "no token lasts {ttl} s, because the cluster's maximum is {cap} s. Give a shorter \
                 lifetime, or raise the maximum with `chancery settings set --ttl-cap`"
            ),
        )),
        _ => Ok(()),
    }
}

/// The audiences that have settings or a service.
fn registered(state: &State) -> Audiences {
    let served = state.services().flat_map(|it| &it.audiences);
    let all = served.chain(state.audiences().map(|it| &it.audience));
    all.cloned().map(Into::into).collect()
}

fn granted(state: &State) -> Audiences {
    let agents = state.agents_after(None).take(MAX_AGENTS);
    let grants = agents.flat_map(|it| &it.terms.grants);
    let grants = grants.chain(state.grant_sets().flat_map(|it| &it.grants));
    let mut audiences = Audiences::new();
    audiences.extend(grants.map(|it| it.audience.clone()));
    audiences
}

/// Finds one of `named` that `known` has in another spelling. Returns both spellings.
fn other_spelling<'a>(
    named: &'a Audiences,
    known: &'a Audiences,
) -> Option<(&'a AudiencePattern, &'a AudiencePattern)> {
    let by_key = named.iter().filter_map(|it| Some((it.spelling_key()?, it)));
    let by_key = BTreeMap::from_iter(by_key);
    by_key.first_key_value()?;
    known.iter().find_map(|known| {
        let named = *by_key.get(&known.spelling_key()?)?;
        (named != known).then_some((named, known))
    })
}

fn refuse_spelling(field: &str, named: &Audiences, known: &Audiences) -> Result<(), Status> {
    other_spelling(named, known).map_or(Ok(()), |(named, known)| {
        Err(parse::invalid(
            field,
            format_args!(
                "the cluster spells this audience `{known}`, and audiences are compared exactly, so \
                 `{named}` would have no effect on its tokens. Write `{known}`. To use a second \
                 spelling, first list both in the service's audiences or in an agent's grants"
            ),
        ))
    })
}

fn check_owner(state: &State, name: &OwnerName, is_tenant: bool) -> Result<(), Status> {
    if state.owner(name).is_some() {
        return Ok(());
    }
    if is_tenant && name.is_dot_segment() {
        let why = "in a path, this name stands for another directory, so a tenant cannot have it";
        return Err(parse::invalid("name", why));
    }
    // Services often compare a tenant's name without regard to case.
    let twin = state.owners_after(None).find(|it| {
        (is_tenant || it.is_tenant) && it.name.as_str().eq_ignore_ascii_case(name.as_str())
    });
    twin.map_or(Ok(()), |twin| {
        let why = format!(
            "`{}` exists, and a tenant's name must differ from other owners' in more than case",
            twin.name
        );
        Err(parse::invalid("name", why))
    })
}

fn check_provider(state: &State, spec: &IdentityProviderSpec) -> Result<(), Status> {
    let stored = state.identity_provider(&spec.name).into_iter();
    let held = Vec::from_iter(
        stored
            .flat_map(|it| &it.spec.rules)
            .flat_map(|it| &it.claims),
    );
    let claims = spec.rules.iter().flat_map(|rule| &rule.claims);
    let mut added = claims.filter(|it| !held.contains(it));
    let pattern =
        added.find(|it| it.value.contains('*') || it.name.ends_with(['!', '<', '>', '~']));
    pattern.map_or(Ok(()), |claim| {
        let why = format!(
            "rules have no wildcards or comparisons, so `{}={}` would match only a token with that \
             very text. Write a rule for each value, or require another claim that the tokens share",
            claim.name.escape_debug(),
            claim.value.escape_debug()
        );
        Err(parse::invalid("platform.rules", why))
    })
}
