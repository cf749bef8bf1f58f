//! Calls that need approval, in commands and in rows.

use chancery_authority::{CallAnswer, CallHeaders, CallSpec, CallState, Command, HeldCallRecord};
use chancery_credential::Revision;
use chancery_wire::log::{self as pb, answer_call::Answer, call_headers::Header};

use super::{
    Undecodable,
    meta::{actor, read_actor},
    raft::required,
    scalar::{array, bytes, parse, parse_all, text, texts},
};

const STATES: [CallState; 6] = [
    CallState::Pending,
    CallState::Approved,
    CallState::Claimed,
    CallState::ApprovedForATime,
    CallState::Declined,
    CallState::Superseded,
];

pub(super) fn spec(spec: &CallSpec) -> pb::CallSpec {
    pb::CallSpec {
        subject: text(&spec.subject),
        actors: texts(&spec.actors),
        owners: texts(&spec.owners),
        sets: texts(&spec.sets),
        connection: text(&spec.connection),
        digest: bytes(&spec.digest),
        scope: bytes(&spec.scope),
        summary: spec.summary.clone(),
        effect: spec.effect.clone(),
        supersedes: spec.supersedes,
        headers: spec.headers.as_ref().map(|it| pb::CallHeaders {
            rest: it.rest,
            hashes: Vec::from_iter(
                it.hashes
                    .clone()
                    .into_iter()
                    .map(|(name, hash)| Header { name, hash }),
            ),
        }),
    }
}

pub(super) fn read_spec(spec: &pb::CallSpec) -> Result<CallSpec, Undecodable> {
    Ok(CallSpec {
        subject: parse("an agent's id", &spec.subject)?,
        actors: parse_all("an agent's id", &spec.actors)?,
        owners: parse_all("an owner's name", &spec.owners)?,
        sets: parse_all("a grant set's name", &spec.sets)?,
        connection: parse("a connection's name", &spec.connection)?,
        digest: array("a call's digest", &spec.digest)?,
        scope: array("a call's scope", &spec.scope)?,
        summary: spec.summary.clone(),
        effect: spec.effect.clone(),
        supersedes: spec.supersedes,
        headers: spec.headers.as_ref().map(|it| CallHeaders {
            rest: it.rest,
            hashes: it
                .hashes
                .iter()
                .map(|it| (it.name.clone(), it.hash))
                .collect(),
        }),
    })
}

pub(super) fn read_status(status: u32) -> Result<u16, Undecodable> {
    (status.try_into()).map_err(|_| Undecodable::Unknown("an HTTP status"))
}

pub(super) const fn answer(number: Revision, answer: CallAnswer) -> pb::AnswerCall {
    pb::AnswerCall {
        number: number.0,
        answer: Some(match answer {
            CallAnswer::Once => Answer::Once(pb::Nothing {}),
            CallAnswer::For(lasts_ms) => Answer::LastsMs(lasts_ms),
            CallAnswer::No => Answer::No(pb::Nothing {}),
        }),
    }
}

pub(super) const fn read_answer(command: &pb::AnswerCall) -> Result<Command, Undecodable> {
    Ok(Command::AnswerCall {
        number: Revision(command.number),
        answer: match command.answer {
            Some(Answer::Once(_)) => CallAnswer::Once,
            Some(Answer::LastsMs(lasts_ms)) => CallAnswer::For(lasts_ms),
            Some(Answer::No(_)) => CallAnswer::No,
            None => return Err(Undecodable::Unknown("an answer to a call")),
        },
    })
}

pub(super) fn row(call: &HeldCallRecord) -> pb::HeldCall {
    pb::HeldCall {
        number: call.number.0,
        spec: Some(spec(&call.spec)),
        state: call.state as u32,
        holder: call.holder,
        asked_ms: call.asked_ms,
        ends_ms: call.ends_ms,
        deadline_ms: call.deadline_ms,
        answered_by: call.answered_by.as_ref().map(actor),
        reason: call.reason.clone(),
        status: call.status.into(),
    }
}

pub(super) fn read_row(row: &pb::HeldCall) -> Result<HeldCallRecord, Undecodable> {
    let state = STATES.into_iter().find(|it| *it as u32 == row.state);
    Ok(HeldCallRecord {
        number: Revision(row.number),
        spec: read_spec(required(row.spec.as_ref(), "held_call.spec")?)?,
        state: state.ok_or(Undecodable::Unknown("a held call's state"))?,
        holder: row.holder,
        asked_ms: row.asked_ms,
        ends_ms: row.ends_ms,
        deadline_ms: row.deadline_ms,
        answered_by: row
            .answered_by
            .as_ref()
            .map(|it| read_actor(Some(it)))
            .transpose()?,
        reason: row.reason.clone(),
        status: read_status(row.status)?,
    })
}

#[cfg(test)]
pub(crate) mod samples {
    //! Strategies for arbitrary held calls.

    use proptest::{collection::vec, option, prelude::*, sample::select};

    use super::*;
    use crate::codec::{
        gateway::samples::connection_name,
        samples::{actor, agent_id, grant_set_name, owner_name, revision, text},
    };

    pub(crate) fn call_spec() -> impl Strategy<Value = CallSpec> {
        let token = (
            agent_id(),
            vec(agent_id(), 0..3),
            vec(owner_name(), 0..3),
            vec(grant_set_name(), 0..3),
        );
        (
            token,
            connection_name(),
            any::<([u8; 32], [u8; 32], bool)>(),
            text(),
            text(),
        )
            .prop_map(
                |(
                    (subject, actors, owners, sets),
                    connection,
                    (digest, scope, supersedes),
                    summary,
                    effect,
                )| CallSpec {
                    subject,
                    actors,
                    owners,
                    sets,
                    connection,
                    digest,
                    scope,
                    headers: supersedes.then(|| CallHeaders {
                        rest: digest[0].into(),
                        hashes: [(effect.clone(), scope[0].into())].into(),
                    }),
                    summary,
                    effect,
                    supersedes,
                },
            )
    }

    pub(crate) fn held_call() -> impl Strategy<Value = HeldCallRecord> {
        (
            revision(),
            call_spec(),
            select(&STATES[..]),
            any::<[u64; 4]>(),
            option::of(actor()),
            text(),
        )
            .prop_map(
                |(
                    number,
                    spec,
                    state,
                    [holder, asked_ms, ends_ms, deadline_ms],
                    answered_by,
                    reason,
                )| {
                    HeldCallRecord {
                        number,
                        spec,
                        state,
                        holder,
                        asked_ms,
                        ends_ms,
                        deadline_ms,
                        answered_by,
                        reason,
                        status: holder as u16,
                    }
                },
            )
    }
}
