//! What a token may be that an agent gets by the token of another. Pure.

use chancery_credential::{
    Claims, MAX_ACTORS, MAX_ANCESTORS, MAX_GRANT_SETS, MAX_OWNERS, SpiffeId, ToolCalls,
    common_tool_calls, covers_tool_calls,
};
use chancery_revocation::Reason;
use thiserror::Error;

use super::authorize::{Bearer, MintRefusal, TokenRequest};

/// Why a token is not exchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NotDelegated {
    #[error("the token that was sent is not in force: {0}")]
    NotInForce(Reason),
    #[error("the token that was sent is not for this agent: {}", may_act(.0))]
    MayNotAct(Option<SpiffeId>),
    #[error("the token that was sent is for one single request")]
    ForOneRequest,
    #[error("a JWT-SVID proves the caller itself, and was requested by another's token")]
    Svid,
    #[error("the token that was sent is for `{0}`")]
    Audience(String),
    #[error("the token that was sent does not have the scope `{0}`")]
    Scope(String),
    #[error("the token that was sent does not allow these calls of tools")]
    ToolCalls,
    #[error("the token that was sent is bound, and a bearer token was requested")]
    Bearer,
    #[error("no more agents may act by the token that was sent")]
    TooDeep,
    #[error("agent `{0}` is in the chain already")]
    InChain(SpiffeId),
    #[error("the chain has more {0} than a token can name")]
    TooMany(&'static str),
    #[error(
        "`{0}` is suspended, or is no person; a suspension of the name or the grant set that earlier rules gave them also counts"
    )]
    PersonBarred(SpiffeId),
    #[error("the person may not do that: {0}")]
    Person(Box<MintRefusal>),
}

fn may_act(named: &Option<SpiffeId>) -> String {
    match named {
        Some(other) => format!("it names `{other}` in `may_act`"),
        None => "it names none in `may_act`, and the caller did not prove what it is bound to"
            .to_owned(),
    }
}

impl NotDelegated {
    /// Stable, for programs.
    pub const fn code(&self) -> &'static str {
        match self {
            Self::NotInForce(_) => "SUBJECT_TOKEN_NOT_IN_FORCE",
            Self::MayNotAct(_) => "MAY_NOT_ACT",
            Self::ForOneRequest => "SUBJECT_TOKEN_FOR_ONE_REQUEST",
            Self::Svid => "SVID_NOT_DELEGATED",
            Self::Audience(_) => "AUDIENCE_NOT_DELEGATED",
            Self::Scope(_) => "SCOPE_NOT_DELEGATED",
            Self::ToolCalls => "TOOL_CALLS_NOT_DELEGATED",
            Self::Bearer => "BEARER_NOT_DELEGATED",
            Self::TooDeep => "DELEGATION_TOO_DEEP",
            Self::InChain(_) => "AGENT_IN_CHAIN",
            Self::TooMany(_) => "CHAIN_TOO_LONG",
            Self::PersonBarred(_) => "PERSON_SUSPENDED",
            Self::Person(_) => "PERSON_NOT_GRANTED",
        }
    }

    /// What to do about it.
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::NotInForce(_) => "have whoever delegates mint another token",
            Self::MayNotAct(_) => "have it minted with this agent as `may_act`",
            Self::ForOneRequest => "have an access token minted, and exchange that",
            Self::Svid => "mint it, without another token",
            Self::Audience(_) | Self::Scope(_) | Self::ToolCalls => {
                "ask for what the token allows, or have one minted that allows more"
            }
            Self::Bearer => "ask without `bearer`",
            Self::TooDeep => {
                "call with the token of the agent before, or have the grants of those changed who \
                 delegated (`depth`)"
            }
            Self::InChain(_) => "use the token that this agent has already",
            Self::TooMany(_) => "delegate to fewer agents, one after the other",
            Self::PersonBarred(_) => "ask a responder",
            Self::Person(_) => "ask for less, or have a registrar change the people's grant set",
        }
    }
}

/// All that a token comes from is judged, so nothing may be left out.
pub fn check_length(claims: &Claims) -> Result<(), NotDelegated> {
    for (what, count, most) in [
        ("agents", claims.act.len(), MAX_ACTORS),
        ("tokens", claims.anc.len(), MAX_ANCESTORS),
        ("owners", claims.own.len(), MAX_OWNERS),
        (
            "grant sets, instances and templates",
            claims.set.len(),
            MAX_GRANT_SETS,
        ),
    ] {
        if count > most {
            return Err(NotDelegated::TooMany(what));
        }
    }
    Ok(())
}

/// Makes a requester's own token one by which it acts for the subject of `parent`. It allows no more than both.
pub fn act_by(
    claims: &mut Claims,
    parent: &Claims,
    wanted: &TokenRequest,
) -> Result<(), NotDelegated> {
    narrow(claims, parent, wanted)?;
    follow(claims, parent)?;
    let own = claims.restrictions();
    if own.may_act.is_some() && own.depth == Some(0) {
        return Err(NotDelegated::TooDeep);
    }
    Ok(())
}

/// Leaves no more than the token that was sent allows.
fn narrow(claims: &mut Claims, parent: &Claims, wanted: &TokenRequest) -> Result<(), NotDelegated> {
    let former = parent.restrictions();
    if former.transaction.is_some() {
        return Err(NotDelegated::ForOneRequest);
    }
    if claims.aud != parent.aud {
        return Err(NotDelegated::Audience(parent.aud.to_string()));
    }
    if let Some(scope) = (claims.scope.iter()).find(|scope| !parent.scope.contains(scope)) {
        return Err(NotDelegated::Scope(scope.to_string()));
    }
    let asked = &wanted.narrowed.tool_calls;
    if !asked.is_empty() && !covers_tool_calls(&former.tool_calls, asked) {
        return Err(NotDelegated::ToolCalls);
    }
    if wanted.bearer != Bearer::No && !parent.is_bearer() {
        return Err(NotDelegated::Bearer);
    }
    claims.exp = claims.exp.min(parent.exp);
    Ok(())
}

/// Puts the requester before those who acted until now.
fn follow(claims: &mut Claims, parent: &Claims) -> Result<(), NotDelegated> {
    let former = parent.restrictions();
    let requester = std::mem::replace(&mut claims.sub, parent.sub.clone());
    let depth = if requester == *parent.acting_agent() {
        claims.act.clone_from(&parent.act);
        former.depth
    } else if requester == parent.sub || parent.act.contains(&requester) {
        return Err(NotDelegated::InChain(requester));
    } else {
        claims.act = [&[requester], &*parent.act].concat();
        match former.depth {
            Some(0) => return Err(NotDelegated::TooDeep),
            depth => depth.map(|depth| depth - 1),
        }
    };
    restrict(claims, depth, &former.tool_calls)?;
    claims.anc = [&*parent.anc, &[parent.jti]].concat();
    add_missing(&mut claims.own, &parent.own);
    add_missing(&mut claims.set, &parent.set);
    Ok(())
}

/// Leaves no greater depth than this, and no other calls of tools.
pub(crate) fn restrict(
    claims: &mut Claims,
    depth: Option<u8>,
    tool_calls: &[ToolCalls],
) -> Result<(), NotDelegated> {
    let mut narrowed = claims.restrictions().clone();
    narrowed.depth = narrowed.depth.into_iter().chain(depth).min();
    narrowed.tool_calls =
        common_tool_calls(&narrowed.tool_calls, tool_calls).ok_or(NotDelegated::ToolCalls)?;
    claims.narrowed = narrowed.boxed();
    Ok(())
}

/// Adds what is not there yet.
pub(crate) fn add_missing<T: Clone + PartialEq>(names: &mut Vec<T>, more: &[T]) {
    for name in more {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}
