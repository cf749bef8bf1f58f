//! The limits on a token that an agent gets in exchange for a subject token. Pure.

use chancery_credential::{
    Audience, Claims, MAX_ACTORS, MAX_ANCESTORS, MAX_GRANT_SETS, MAX_OWNERS, RuleKind, Scope,
    SpiffeId, ToolCalls,
};
use chancery_revocation::Reason;
use chancery_wire::{cause, reasons::ReasonCode};
use thiserror::Error;

use super::authorize::{Bearer, MintRefusal, TokenRequest};

/// Why a token is not exchanged.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum NotDelegated {
    #[error("{}", cause::message("the subject token is not valid", .0.reason_code(), .0))]
    NotValid(Reason),
    #[error("this agent may not exchange the subject token: {}", may_act(.0))]
    MayNotAct(Option<SpiffeId>),
    #[error("the subject token is bound to a single request, and cannot be exchanged")]
    ForOneRequest,
    #[error(
        "a JWT-SVID proves the caller's own identity, and cannot be obtained by token exchange"
    )]
    Svid,
    #[error("the subject token is for a different audience, `{audience}`{hint}")]
    Audience { audience: String, hint: String },
    #[error("the subject token does not have the scope `{0}`")]
    Scope(String),
    #[error("no onward rule of the subject token's audience allows the scope `{0}`")]
    NoOnwardRule(Scope),
    #[error(
        "the subject token does not pass on these scopes for `{0}`: an earlier member of its chain has \
         no grant that covers them, or the token is older than the onward rule"
    )]
    NoOnwardEntry(Audience),
    #[error(
        "a bearer token for `{0}` needs the option `bearer` in the grant of every member of the chain"
    )]
    OnwardBearer(Audience),
    #[error("the subject token does not allow these tool calls")]
    ToolCalls,
    #[error("a bearer token was requested, but the subject token is bound to a key")]
    Bearer,
    #[error("the subject token has reached its maximum delegation depth")]
    TooDeep,
    #[error("agent `{0}` is already in the delegation chain")]
    InChain(SpiffeId),
    #[error("the delegation chain has more {0} than fit in a token")]
    TooMany(&'static str),
    #[error(
        "the agent cannot act for `{0}`: that person is suspended, the name belongs to an agent, \
         or the identity provider was just changed; a suspension also applies if it covers a name \
         or grant set that the provider's earlier rules gave this person"
    )]
    PersonBlocked(SpiffeId),
    #[error("{}", not_granted_to_person(.0))]
    Person(Box<MintRefusal>),
}

fn not_granted_to_person(refusal: &MintRefusal) -> String {
    let summary = "the person's grants do not allow this request";
    match refusal {
        MintRefusal::GrantSetSuspended(_) => cause::message(summary, refusal.code(), refusal),
        _ => format!("{summary}: {refusal}"),
    }
}

fn may_act(named: &Option<SpiffeId>) -> String {
    match named {
        Some(other) => format!("the token names `{other}` in `may_act`"),
        None => {
            "the token has no `may_act` claim, and is neither the caller's own bearer token nor \
             bound to a key that the caller proved possession of"
                .to_owned()
        }
    }
}

impl NotDelegated {
    /// The reason code of the cause, if [`Self::code`] has several.
    pub fn cause(&self) -> Option<ReasonCode> {
        match self {
            Self::NotValid(reason) => Some(reason.reason_code()),
            Self::Person(refusal) => Some(refusal.code()),
            _ => None,
        }
    }

    /// The stable, machine-readable reason code.
    pub const fn code(&self) -> ReasonCode {
        match self {
            Self::NotValid(_) => ReasonCode::SUBJECT_TOKEN_NOT_IN_FORCE,
            Self::MayNotAct(_) => ReasonCode::MAY_NOT_ACT,
            Self::ForOneRequest => ReasonCode::SUBJECT_TOKEN_FOR_ONE_REQUEST,
            Self::Svid => ReasonCode::SVID_NOT_DELEGATED,
            Self::Audience { .. } => ReasonCode::AUDIENCE_NOT_DELEGATED,
            Self::Scope(_) | Self::NoOnwardRule(_) => ReasonCode::SCOPE_NOT_DELEGATED,
            Self::NoOnwardEntry(_) | Self::OnwardBearer(_) => ReasonCode::ONWARD_NOT_DELEGATED,
            Self::ToolCalls => ReasonCode::TOOL_CALLS_NOT_DELEGATED,
            Self::Bearer => ReasonCode::BEARER_NOT_DELEGATED,
            Self::TooDeep => ReasonCode::DELEGATION_TOO_DEEP,
            Self::InChain(_) => ReasonCode::AGENT_IN_CHAIN,
            Self::TooMany(_) => ReasonCode::CHAIN_TOO_LONG,
            Self::PersonBlocked(_) => ReasonCode::PERSON_SUSPENDED,
            Self::Person(_) => ReasonCode::PERSON_NOT_GRANTED,
        }
    }

    /// Advice on how to fix the refusal.
    pub const fn remedy(&self) -> &'static str {
        match self {
            Self::NotValid(_) => "get a new subject token from the delegating agent",
            Self::MayNotAct(_) => {
                "have the subject token minted with this agent in `may_act`; to call another audience, \
                 ask a registrar for `chancery audience put --agent --onward`"
            }
            Self::Audience { .. } | Self::NoOnwardRule(_) => {
                "request only what the subject token allows, or ask a registrar for an onward rule at \
                 its audience (`chancery audience put --agent --onward`)"
            }
            Self::NoOnwardEntry(_) | Self::OnwardBearer(_) => {
                "ask a registrar to grant this access to the token's person and to each of its agents; \
                 `chancery agent can` shows what an agent passes on"
            }
            Self::ForOneRequest => {
                "get a subject token that is not bound to a request, and exchange that token"
            }
            Self::Svid => "mint the JWT-SVID directly, without a subject token",
            Self::Scope(_) | Self::ToolCalls => {
                "request only what the subject token allows, or get a subject token that allows \
                 more"
            }
            Self::Bearer => "request the token without `bearer`",
            Self::TooDeep => {
                "exchange the token of an earlier agent in the chain, or ask a registrar to raise \
                 `depth` in the grants of the delegating agents"
            }
            Self::InChain(_) => "use the token that this agent already has",
            Self::TooMany(_) => "use a shorter delegation chain",
            Self::PersonBlocked(_) => "ask a responder about the suspension",
            Self::Person(_) => {
                "request less access, or ask a registrar to change the person's grant set"
            }
        }
    }
}

/// Rejects a delegation chain that is too long. It cannot be truncated, because verifiers check
/// every ancestor.
pub fn check_length(claims: &Claims) -> Result<(), NotDelegated> {
    for (what, count, most) in [
        ("agents", claims.act.len(), MAX_ACTORS),
        ("tokens", claims.anc.len(), MAX_ANCESTORS),
        ("owners", claims.own.len(), MAX_OWNERS),
        (
            "grant sets, instances, templates and connections",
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

/// Turns the requester's claims into a delegated token for the subject of `parent`. The result
/// allows no more than either.
pub fn act_by(
    claims: &mut Claims,
    parent: &Claims,
    requested: &TokenRequest,
    kind: RuleKind,
) -> Result<(), NotDelegated> {
    narrow(claims, parent, requested, kind)?;
    follow(claims, parent, kind)?;
    let own = claims.restrictions();
    if own.may_act.is_some() && own.depth == Some(0) {
        return Err(NotDelegated::TooDeep);
    }
    Ok(())
}

/// Rejects a request that exceeds the subject token's audience, scopes, tool calls or binding, and
/// caps the new token's expiry at the subject token's.
fn narrow(
    claims: &mut Claims,
    parent: &Claims,
    requested: &TokenRequest,
    kind: RuleKind,
) -> Result<(), NotDelegated> {
    let inherited = parent.restrictions();
    if inherited.transaction.is_some() {
        return Err(NotDelegated::ForOneRequest);
    }
    if claims.aud != parent.aud {
        return Err(NotDelegated::Audience {
            audience: parent.aud.to_string(),
            hint: claims.aud.near_miss_hint([parent.aud.clone()]),
        });
    }
    if let Some(scope) = (claims.scope.iter()).find(|scope| !parent.scope.contains(scope)) {
        return Err(NotDelegated::Scope(scope.to_string()));
    }
    let asked = &requested.narrowed.tool_calls;
    if !asked.is_empty() && !kind.covers(&inherited.tool_calls, asked) {
        return Err(NotDelegated::ToolCalls);
    }
    if requested.bearer != Bearer::No && !parent.is_bearer() {
        return Err(NotDelegated::Bearer);
    }
    claims.exp = claims.exp.min(parent.exp);
    Ok(())
}

/// Makes the claims inherit the subject token's subject, ancestors and restrictions, and adds the
/// requester as the newest actor unless it already is.
fn follow(claims: &mut Claims, parent: &Claims, kind: RuleKind) -> Result<(), NotDelegated> {
    let inherited = parent.restrictions();
    let requester = std::mem::replace(&mut claims.sub, parent.sub.clone());
    let depth = if requester == *parent.acting_agent() {
        claims.act.clone_from(&parent.act);
        inherited.depth
    } else if requester == parent.sub || parent.act.contains(&requester) {
        return Err(NotDelegated::InChain(requester));
    } else {
        claims.act = [&[requester], &*parent.act].concat();
        match inherited.depth {
            Some(0) => return Err(NotDelegated::TooDeep),
            depth => depth.map(|depth| depth - 1),
        }
    };
    restrict(claims, depth, &inherited.tool_calls, kind)?;
    claims.anc = [&*parent.anc, &[parent.jti]].concat();
    add_missing(&mut claims.own, &parent.own);
    add_missing(&mut claims.set, &parent.set);
    Ok(())
}

/// Caps the delegation depth at `depth`, and restricts tool calls to `tool_calls`.
pub(crate) fn restrict(
    claims: &mut Claims,
    depth: Option<u8>,
    tool_calls: &[ToolCalls],
    kind: RuleKind,
) -> Result<(), NotDelegated> {
    let mut narrowed = claims.restrictions().clone();
    narrowed.depth = narrowed.depth.into_iter().chain(depth).min();
    narrowed.tool_calls = kind
        .intersect(&narrowed.tool_calls, tool_calls)
        .ok_or(NotDelegated::ToolCalls)?;
    claims.narrowed = narrowed.boxed();
    Ok(())
}

/// Appends the entries of `more` that `names` does not contain yet.
pub(crate) fn add_missing<T: Clone + PartialEq>(names: &mut Vec<T>, more: &[T]) {
    for name in more {
        if !names.contains(name) {
            names.push(name.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use chancery_credential::{Revision, SigningKeyNumber, Subject, TokenId};
    use chancery_wire::reasons::means_stop;

    use super::*;

    fn suspension() -> NotDelegated {
        let refusal = MintRefusal::GrantSetSuspended("staff".to_owned());
        NotDelegated::Person(Box::new(refusal))
    }

    fn revocations() -> [NotDelegated; 5] {
        let issuer = SigningKeyNumber(1);
        [
            Reason::TokenRevoked,
            Reason::IssuerRevoked(issuer),
            Reason::AncestorRevoked(TokenId::new(issuer, Default::default())),
            Reason::AncestorIssuerRevoked(issuer),
            Reason::Watermark {
                subject: Subject::Everything,
                watermark: Revision(1),
            },
        ]
        .map(NotDelegated::NotValid)
    }

    #[test]
    fn suspensions_and_revocations_have_a_cause_that_means_a_stop() {
        for refusal in revocations().into_iter().chain([suspension()]) {
            let cause = refusal.cause().unwrap().as_str();
            assert!(means_stop(refusal.code().as_str(), cause), "{refusal}");
        }
    }

    #[test]
    fn messages_show_the_cause_where_clients_of_the_last_release_read_it() {
        for refusal in revocations().into_iter().chain([suspension()]) {
            let message = refusal.to_string();
            let summary = message.split_once(':').unwrap().0;
            assert!(
                summary.ends_with(&format!("({})", refusal.cause().unwrap())),
                "{message}"
            );
        }
    }
}
