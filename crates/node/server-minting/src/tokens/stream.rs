//! Authorizes a gateway's open stream again: each party in its token's delegation chain must still
//! have a grant for all of the token's rules. Pure.

use chancery_authority::{ConnectionRecord, Directory, State};
use chancery_credential::{
    Algorithm, Claims, Grant, GrantSetName, InstanceNumber, OwnerName, Restrictions, SpiffeId,
    Subject,
};
use thiserror::Error;

use super::{
    authorize::{MintRefusal, TokenRequest, check_authorization, covers_connection},
    chain::add_missing,
};

/// How long a stream may continue, and what it depends on now.
#[derive(Debug)]
pub struct StreamGrant {
    /// When the stream's authorization ends, in milliseconds since the Unix epoch.
    pub until_ms: u64,
    /// The current owners of the agents in the chain.
    pub owners: Vec<OwnerName>,
    /// The templates of the agents in the chain, and the grant sets that allow the stream.
    pub sets: Vec<GrantSetName>,
}

/// Why a stream may not continue.
#[derive(Debug, Error)]
pub enum StreamRefusal {
    #[error("the token has no rules for an existing connection")]
    NoConnection,
    #[error("instance {0} has ended or is suspended")]
    Instance(InstanceNumber),
    #[error("the identity provider has not recently confirmed the person of instance {0}")]
    Unconfirmed(InstanceNumber),
    #[error("`{0}`: {1}")]
    Denied(SpiffeId, Box<MintRefusal>),
    #[error("`{0}` is not registered, or has no grant for the stream")]
    NotGranted(SpiffeId),
}

/// Checks a stream against the registry. The caller checks the revocations.
pub fn authorize_stream(
    token: &Claims,
    state: &State,
    directory: &Directory,
    now_ms: u64,
) -> Result<StreamGrant, StreamRefusal> {
    let connection = directory.connection(&token.aud);
    let has_rules = !token.restrictions().tool_calls.is_empty();
    let connection = connection
        .filter(|record| record.current.is_some() && has_rules)
        .ok_or(StreamRefusal::NoConnection)?;
    let reserved = token
        .set
        .iter()
        .filter(|name| state.grant_set(name).is_none());
    let mut people_until_ms = u64::MAX;
    for number in reserved.filter_map(InstanceNumber::from_set_name) {
        let instance = state
            .current_instance(number)
            .filter(|_| !state.is_suspended(&number.subject()));
        let instance = instance.ok_or(StreamRefusal::Instance(number))?;
        if let Some(until) = state.person_valid_until(instance) {
            people_until_ms = people_until_ms.min(until.saturating_mul(1_000));
        }
        if people_until_ms <= now_ms {
            return Err(StreamRefusal::Unconfirmed(number));
        }
    }
    let search = GrantSearch {
        connection: &connection,
        requested: request_for(token),
        state,
        now_ms,
    };
    let mut granted = StreamGrant {
        until_ms: state
            .settings()
            .map_or(0, |settings| search.after(settings.ttl_default_s))
            .min(people_until_ms),
        owners: Vec::new(),
        sets: Vec::new(),
    };
    // `act` begins with the last delegate, so the index is the number of delegations below a party.
    for (depth, id) in token.act.iter().chain([&token.sub]).enumerate() {
        let agent = state.agent_entry(id);
        let found = match &agent {
            Some(agent) => {
                check_authorization(agent, directory, now_ms / 1_000)
                    .map_err(|why| StreamRefusal::Denied(id.clone(), Box::new(why)))?;
                granted.until_ms = granted.until_ms.min(end_ms(agent.expires_at));
                add_missing(&mut granted.owners, &agent.terms.owners);
                add_missing(&mut granted.sets, &Vec::from_iter(agent.revocation_names()));
                search.longest(&agent.terms.grants, agent.terms.grant_sets.iter(), depth)
            }
            // Acting for a person does not count as a delegation.
            None if *id == token.sub && depth > 0 => {
                search.longest(&[], sets_of_person(token, state), depth - 1)
            }
            None => None,
        };
        let (until_ms, set) = found.ok_or_else(|| StreamRefusal::NotGranted(id.clone()))?;
        granted.until_ms = granted.until_ms.min(until_ms);
        add_missing(&mut granted.sets, set.cloned().as_slice());
    }
    Ok(granted)
}

fn request_for(token: &Claims) -> TokenRequest {
    TokenRequest {
        audience: token.aud.clone(),
        scopes: token.scope.clone(),
        tenant: None,
        ttl_seconds: 0,
        until: 0,
        bearer: token.is_bearer().into(),
        algorithm: Algorithm::Es256,
        narrowed: Restrictions {
            tool_calls: token.restrictions().tool_calls.clone(),
            ..Restrictions::default()
        },
    }
}

/// The token's grant sets that an identity provider's rules still give to its subject.
fn sets_of_person<'a>(
    token: &'a Claims,
    state: &'a State,
) -> impl Iterator<Item = &'a GrantSetName> {
    let is_active = !state.is_suspended(&Subject::Agent(token.sub.clone()));
    let rules = state
        .identity_providers()
        .flat_map(|identity_provider| &identity_provider.spec.rules);
    rules.filter_map(move |rule| {
        let set = &rule.people.as_ref()?.grant_set;
        (is_active && token.set.contains(set) && rule.may_name(&token.sub)).then_some(set)
    })
}

/// Converts a limit from seconds to milliseconds. 0 (no limit) becomes `u64::MAX`.
const fn end_ms(seconds: u64) -> u64 {
    match seconds {
        0 => u64::MAX,
        seconds => seconds.saturating_mul(1_000),
    }
}

struct GrantSearch<'a> {
    connection: &'a ConnectionRecord,
    requested: TokenRequest,
    state: &'a State,
    now_ms: u64,
}

impl<'a> GrantSearch<'a> {
    const fn after(&self, seconds: u64) -> u64 {
        self.now_ms.saturating_add(end_ms(seconds))
    }

    /// Finds the grant that allows the stream for longest, preferring inline grants in a tie.
    /// Returns the end in Unix milliseconds, and the grant's set if it has one.
    fn longest(
        &self,
        inline: &'a [Grant],
        sets: impl Iterator<Item = &'a GrantSetName>,
        depth: usize,
    ) -> Option<(u64, Option<&'a GrantSetName>)> {
        let state = self.state;
        sets.filter(|name| !state.is_suspended(&Subject::GrantSet((*name).clone())))
            .filter_map(|name| state.grant_set(name))
            .flat_map(|set| set.grants.iter().map(|grant| (grant, Some(&set.name))))
            .chain(inline.iter().map(|grant| (grant, None)))
            .filter_map(|(grant, set)| Some((self.allowed_until(grant, depth)?, set)))
            .max_by_key(|(until_ms, _)| *until_ms)
    }

    fn allowed_until(&self, grant: &Grant, depth: usize) -> Option<u64> {
        let conditions = grant.conditions();
        let allows =
            covers_connection(self.connection, grant, &self.requested, self.now_ms / 1_000)
                && conditions.depth.is_none_or(|max| depth <= usize::from(max));
        allows.then(|| end_ms(conditions.until).min(self.after(grant.max_ttl_seconds.into())))
    }
}
