//! Checks that reads reflect acknowledged registry changes, and that no revision is assigned twice.

use std::collections::BTreeMap;

use super::{History, Moment, Operation, OperationKind, Subject, Verb, Verdict, ViolationKind};

pub(super) fn validate(history: &History, verdict: &mut Verdict) {
    revisions(history, verdict);
    registrations(history, verdict);
}

/// Checks that no two commands were acknowledged with the same revision.
fn revisions(history: &History, verdict: &mut Verdict) {
    let mut given: BTreeMap<u64, &Operation> = BTreeMap::new();
    for operation in &history.operations {
        let Some((revision, _)) = operation.acknowledged() else {
            continue;
        };
        if let Some(other) = given.insert(revision, operation) {
            verdict.complain(
                ViolationKind::RevisionTwice,
                format!(
                    "revision {revision} is {:?} and {:?}",
                    other.deed, operation.deed
                ),
            );
        }
    }
}

/// The commands that changed an agent's registration.
#[derive(Default)]
struct Changes {
    registered: Option<u64>,
    /// Acknowledged suspensions and resumptions, as `(revision, is_suspension, start time)`.
    known: Vec<(u64, bool, Moment)>,
    /// The earliest start of a removal, or of a suspension or resumption with an unknown outcome.
    unclear_from: Option<Moment>,
}

impl Changes {
    fn unclear(&mut self, from: Moment) {
        let earliest = self.unclear_from.get_or_insert(from);
        *earliest = from.min(*earliest);
    }
}

fn changes(history: &History) -> BTreeMap<&str, Changes> {
    let mut all: BTreeMap<&str, Changes> = BTreeMap::new();
    for operation in &history.operations {
        let (agent, outcome, suspends) = match &operation.deed {
            OperationKind::Registered { agent, outcome } => (agent, outcome, None),
            OperationKind::Ended {
                subject: Subject::Agent(agent),
                verb: Verb::Suspend,
                outcome,
            } => (agent, outcome, Some(true)),
            OperationKind::Ended {
                subject: Subject::Agent(agent),
                verb: Verb::Remove,
                outcome,
            } => {
                if outcome.may_have_happened() {
                    all.entry(agent).or_default().unclear(operation.begun);
                }
                continue;
            }
            OperationKind::Resumed {
                subject: Subject::Agent(agent),
                outcome,
            } => (agent, outcome, Some(false)),
            _ => continue,
        };
        let changes = all.entry(agent).or_default();
        match (outcome.revision(), suspends) {
            (Some(revision), None) => changes.registered = Some(revision),
            (Some(revision), Some(suspends)) => {
                changes.known.push((revision, suspends, operation.begun));
            }
            (None, Some(_)) if outcome.may_have_happened() => changes.unclear(operation.begun),
            (None, _) => {}
        }
    }
    for changes in all.values_mut() {
        changes.known.sort_unstable();
    }
    all
}

/// Checks reads against acknowledged registry changes. A read reports a lower bound of its
/// revision, so it may also show later changes that had already started.
fn registrations(history: &History, verdict: &mut Verdict) {
    let changes = changes(history);
    for operation in &history.operations {
        let (OperationKind::Read { agent, found }, Some(seen), Some(ended)) =
            (&operation.deed, operation.seen, operation.ended)
        else {
            continue;
        };
        let Some(changes) = changes.get(agent.as_str()) else {
            continue;
        };
        let unclear = changes.unclear_from.is_some_and(|from| from < ended);
        let is_registered = changes.registered.is_some_and(|at| at <= seen.revision);
        if unclear || !is_registered {
            continue;
        }
        let so_far = changes
            .known
            .partition_point(|(at, ..)| *at <= seen.revision);
        let may_be_later = changes.known[so_far..]
            .iter()
            .any(|(.., begun)| *begun < ended);
        let expected = so_far
            .checked_sub(1)
            .is_some_and(|last| changes.known[last].1);
        let lost = match found {
            None => true,
            Some(found) => !may_be_later && found.suspended != expected,
        };
        if lost {
            verdict.complain(
                ViolationKind::LostWrite,
                format!(
                    "{:?} found {found:?} of {agent} in revision {}: registered at {:?}, \
                     suspended: {expected}",
                    operation.place, seen.revision, changes.registered
                ),
            );
        }
    }
}
