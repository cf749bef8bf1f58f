//! Refuses a change that would leave no operator able to suspend everything, unless an admin
//! confirms it.

use chancery_authority::{Command, OperatorRecord, Role, Roles, State};
use chancery_machine::SystemClock;
use chancery_server_listener::caller::refuse;
use chancery_server_replica::Replica;
use chancery_wire::reasons::ReasonCode;
use tonic::{Code, Status};

/// Whether any operator can suspend everything, and for how long. Ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Responders {
    Missing,
    /// Every operator who can suspend everything has an expiry date.
    Expiring,
    Permanent,
}

impl Responders {
    fn of(operators: impl Iterator<Item = (Roles, u64)>, now: u64) -> Self {
        let each = |(roles, expires_at): (Roles, u64)| match expires_at {
            _ if !roles.contains(Role::Responder) => Self::Missing,
            0 => Self::Permanent,
            end if end > now => Self::Expiring,
            _ => Self::Missing,
        };
        operators.map(each).max().unwrap_or(Self::Missing)
    }
}

/// Refuses an operator change that would take away the last responder, or the last responder
/// without an expiry date.
///
/// # Errors
/// `LAST_RESPONDER`; `STALE` when this node cannot decide that.
pub(super) async fn require_responder(replica: &Replica, command: &Command) -> Result<(), Status> {
    let takes_away = match command {
        Command::RemoveOperator(_) => true,
        Command::UpdateOperator(change) => {
            change.roles.is_some() || change.expires_at.is_some() || change.owners.is_some()
        }
        _ => false,
    };
    if !takes_away {
        return Ok(());
    }
    replica.next_read_lease().await?;
    let now = SystemClock::wall_ms() / 1_000;
    let worse = replica
        .consensus
        .read_state(|state| worse_responders(state, command, now));
    match worse {
        Some((name, left)) => Err(last_responder(&name, left)),
        None => Ok(()),
    }
}

/// The operator whose change leaves no responder or only expiring ones, and which of the two. Also
/// `None` if no permanent admin would remain, because that rejection is more useful.
fn worse_responders(state: &State, command: &Command, now: u64) -> Option<(String, Responders)> {
    // A responder who is limited to owners cannot suspend everything.
    let effective = |roles: Roles, is_limited: bool| -> Roles {
        let roles = roles.iter();
        roles
            .filter(|role| !(is_limited && *role == Role::Responder))
            .collect()
    };
    let is_limited = |it: &OperatorRecord| !state.owner_limit(it, Role::Responder).is_empty();
    let present = |it: &OperatorRecord| (effective(it.roles, is_limited(it)), it.expires_at);
    let after = |record: &OperatorRecord| match command {
        Command::RemoveOperator(name) if *name == record.name => None,
        Command::UpdateOperator(change) if change.name == record.name => Some((
            effective(
                change.roles.unwrap_or(record.roles),
                (change.owners.as_ref()).map_or(is_limited(record), |owners| !owners.is_empty()),
            ),
            change.expires_at.unwrap_or(record.expires_at),
        )),
        _ => Some(present(record)),
    };
    let operators = || state.operators().map(|record| &**record);
    let is_permanent_admin =
        |(roles, expires_at): (Roles, u64)| roles.contains(Role::Admin) && expires_at == 0;
    if !operators().filter_map(after).any(is_permanent_admin) {
        return None;
    }
    let before = Responders::of(operators().map(present), now);
    let left = Responders::of(operators().filter_map(after), now);
    let name = match command {
        Command::RemoveOperator(name) => name.to_string(),
        Command::UpdateOperator(change) => change.name.to_string(),
        _ => return None,
    };
    (left < before).then_some((name, left))
}

fn last_responder(name: &str, left: Responders) -> Status {
    let consequence = match left {
        Responders::Missing => "no operator would be able to suspend everything",
        Responders::Expiring | Responders::Permanent => {
            "only operators with an expiry date would be able to suspend everything"
        }
    };
    refuse(
        Code::FailedPrecondition,
        ReasonCode::LAST_RESPONDER,
        format!("without operator {name} as a responder for all owners, {consequence}"),
        "add another responder first, with `chancery operator add NAME --role responder`; or \
         confirm the change with --leave-no-responder (`leave_no_responder`)",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_that_has_expired_is_no_responder() {
        let of = |operators: &[(Role, u64)]| {
            let operators = operators
                .iter()
                .map(|(role, end)| (Roles::of(&[*role]), *end));
            Responders::of(operators, 100)
        };
        assert_eq!(of(&[(Role::Admin, 0)]), Responders::Missing);
        assert_eq!(of(&[(Role::Responder, 100)]), Responders::Missing);
        let some = [(Role::Responder, 101), (Role::Admin, 0)];
        assert_eq!(of(&some), Responders::Expiring);
        assert_eq!(of(&[some[0], (Role::Responder, 0)]), Responders::Permanent);
    }
}
