//! What an entry of the audit log needs from the state: the names behind the numbers in a command,
//! because the numbers mean little years later, and the suspensions that the command lifts.

use std::collections::BTreeSet;

use chancery_authority::{Command, Stamped, State};

/// Precedes a subject whose suspension a command other than `RESUME` lifts for an agent.
pub(super) const RESUMES: &str = "RESUME ";

/// Returns extra search terms for a command's audit log entry: the names of what it refers to by
/// number, the suspensions that it lifts, and the pending changes that it supersedes. Call this before the command is applied.
pub(crate) fn named(state: &State, stamped: &Stamped) -> Vec<String> {
    let approved = match stamped.command {
        Command::Approve(number) => state.pending(number),
        _ => None,
    };
    let escapes = match approved {
        Some(pending) => state.escapes(&pending.meta.actor, &pending.command),
        None => state.escapes(&stamped.meta.actor, &stamped.command),
    };
    let resumed: BTreeSet<_> = escapes.into_iter().map(|it| it.suspension).collect();
    let mut named = names_for_numbers(state, &stamped.command);
    named.extend(resumed.iter().map(|subject| format!("{RESUMES}{subject}")));
    for number in state.discarded_by(stamped) {
        let pending = format!("pending:{number}");
        named.extend([format!("SUPERSEDES {pending}"), pending]);
    }
    named
}

fn names_for_numbers(state: &State, command: &Command) -> Vec<String> {
    if let Command::CloseFinding { number, .. } = command {
        let agent = state.finding(*number).and_then(|known| known.agent.clone());
        return agent.iter().map(|agent| format!("agent:{agent}")).collect();
    }
    if let Command::AnswerCall { number, .. }
    | Command::ClaimCall { number, .. }
    | Command::ReportCall { number, .. } = command
    {
        let Some(call) = state.held_call(*number) else {
            return Vec::new();
        };
        let held = Command::HoldCall(Box::new(call.spec.clone()));
        let mut named = held.about();
        named.push(format!("{} {}", held.name(), held.details()));
        return named;
    }
    if let Command::Approve(number) | Command::Decline(number) = command {
        let Some(pending) = state.pending(*number) else {
            return Vec::new();
        };
        let mut named = pending.command.about();
        // Name the approved command here, so that a search finds it where it took effect and not
        // only where it was submitted.
        named.push(format!(
            "{} {}",
            pending.command.name(),
            pending.command.details()
        ));
        return named;
    }
    let number = match command {
        Command::RevokeNode(number)
        | Command::RetireNode(number)
        | Command::RemoveNode { node: number, .. }
        | Command::PromoteNode { node: number, .. }
        | Command::ReadmitNode { node: number, .. } => *number,
        _ => return Vec::new(),
    };
    let Some(node) = state.node(number) else {
        return Vec::new();
    };
    vec![
        format!("node:{}", node.name),
        format!("key:{}", node.peer_key.thumbprint()),
    ]
}
