//! A suspension cannot be evaded by an update: a caller that may not resume an owner or a grant set
//! may not take an agent away from it while it is suspended, by giving the agent another owner or
//! other grant sets.

use chancery_authority::{AgentRecord, AgentSpec, Command, State};
use chancery_credential::{Revision, Subject};
use chancery_server_listener::caller::{Caller, refuse};
use chancery_server_replica::{Replica, feed::watch::wire_subject};
use chancery_wire::v1;
use tonic::{Code, Status};

/// The owners and grant sets that an update takes away from an agent.
pub(super) struct RemovedSubjects(Vec<Subject>);

/// The owners and grant sets that an update takes away from the agent. `read_at` is the
/// revision at which the registration had last changed when the caller read it, if the update
/// depends on that.
///
/// # Errors
/// `AGENT_HELD_DOWN` when one of them is suspended and the caller may not resume it; `STALE`
/// when this node cannot decide that.
pub(super) async fn check_removed_subjects(
    replica: &Replica,
    caller: &Caller,
    spec: &AgentSpec,
    read_at: Option<Revision>,
) -> Result<RemovedSubjects, Status> {
    // An update that depends on this version of the registration, and takes nothing away, needs
    // no newer state.
    let removes_nothing = |state: &State| {
        let former = state.agent(&spec.id);
        former.is_some_and(|it| Some(it.changed_at) == read_at && removed(it, spec).is_empty())
    };
    if replica.consensus.read_state(removes_nothing) {
        return Ok(RemovedSubjects(Vec::new()));
    }
    replica.next_proof().await?;
    let (removed, suspended) = replica.consensus.read_state(|state| {
        let removed = state.agent(&spec.id).map(|former| removed(former, spec));
        let removed = removed.unwrap_or_default();
        let suspended = removed.iter().find(|subject| state.is_suspended(subject));
        let suspended = suspended.cloned();
        (removed, suspended)
    });
    match suspended {
        Some(subject) if !may_resume(caller, &subject) => {
            Err(leaving_suspension(caller, spec, &subject))
        }
        _ => Ok(RemovedSubjects(removed)),
    }
}

/// Those of the removed owners and grant sets that are suspended, also by a suspension that
/// came during the update.
pub(super) fn suspended_among(
    replica: &Replica,
    RemovedSubjects(removed): &RemovedSubjects,
) -> Vec<v1::Subject> {
    replica.consensus.read_state(|state| {
        let suspended = removed.iter().filter(|subject| state.is_suspended(subject));
        suspended.map(wire_subject).collect()
    })
}

fn removed(former: &AgentRecord, spec: &AgentSpec) -> Vec<Subject> {
    let (terms, next) = (&former.terms, &spec.terms);
    let owners = terms.owners.iter().filter(|it| !next.owners.contains(it));
    let sets = (terms.grant_sets.iter()).filter(|it| !next.grant_sets.contains(it));
    let owners = owners.cloned().map(Subject::Owner);
    owners.chain(sets.cloned().map(Subject::GrantSet)).collect()
}

fn may_resume(caller: &Caller, subject: &Subject) -> bool {
    caller
        .identity
        .may(Command::Resume(subject.clone()).operation())
}

fn leaving_suspension(caller: &Caller, spec: &AgentSpec, subject: &Subject) -> Status {
    let (kind, name) = match subject {
        Subject::Owner(name) => ("owner", name.as_str()),
        Subject::GrantSet(name) => ("grant set", name.as_str()),
        Subject::Agent(id) => ("agent", id.as_str()),
        Subject::Everything => ("everything", ""),
    };
    // A copy of the request that was sent before the suspension may still be carried out.
    let earlier = if caller.retried {
        "; `chancery agent get` shows whether an earlier attempt of this request was carried out"
    } else {
        ""
    };
    refuse(
        Code::PermissionDenied,
        "AGENT_HELD_DOWN",
        format!(
            "{kind} {name} is suspended, and the update would take agent {} out of \
             that suspension{earlier}",
            spec.id
        ),
        format!(
            "have a responder make this change, or resume {kind} {name} first; an operator with \
             the roles registrar and responder may do both"
        ),
    )
}
