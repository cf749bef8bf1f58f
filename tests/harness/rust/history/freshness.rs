//! Checks that responses are as fresh as they claim, and that a session's revision never decreases.

use std::collections::BTreeMap;
use std::time::Duration;

use super::{
    Guarantees, History, Moment, Operation, OperationKind, Responder, Verdict, ViolationKind,
    horizon::Horizon,
};

/// The tolerance for reported ages, which are rounded to whole milliseconds.
const ROUNDED: Duration = Duration::from_millis(1);

pub(super) fn validate(history: &History, guarantees: &Guarantees, verdict: &mut Verdict) {
    ages(history, guarantees, verdict);
    sessions(history, verdict);
}

/// A response to a request that began at `t` reports revision `r` and age `a`. Then everything that
/// was acknowledged before `t - a·κ` is at or below `r`.
fn ages(history: &History, guarantees: &Guarantees, verdict: &mut Verdict) {
    let acknowledged = history
        .operations
        .iter()
        .filter_map(Operation::acknowledged);
    let known = acknowledged.map(|(revision, ended)| (ended, revision));
    let known = Horizon::of(known.collect());
    for operation in &history.operations {
        let Some((seen, age)) = operation.seen.and_then(|seen| Some((seen, seen.age?))) else {
            continue;
        };
        let reaches = operation
            .asked
            .before((age + ROUNDED).mul_f64(guarantees.kappa));
        if let Some(expected) = known.at(reaches).filter(|least| seen.revision < *least) {
            verdict.complain(
                ViolationKind::OlderThanSaid,
                format!(
                    "{:?} reported revision {} and {age:?} for a request at {:?}: revision \
                     {expected} was acknowledged before",
                    operation.place, seen.revision, operation.asked
                ),
            );
        }
        let bound = match operation.place {
            Responder::Verifier(_) => guarantees.v,
            Responder::Node(_) | Responder::Cluster => guarantees.f,
        };
        let served = matches!(
            operation.deed,
            OperationKind::Accepted { .. } | OperationKind::Read { .. }
        );
        if served && age > bound + ROUNDED {
            verdict.complain(
                ViolationKind::ServedStale,
                format!(
                    "{:?} answered, {age:?} old, more than {bound:?}",
                    operation.place
                ),
            );
        }
    }
}

fn sessions(history: &History, verdict: &mut Verdict) {
    let mut by_session: BTreeMap<u32, Vec<(Moment, Moment, u64)>> = BTreeMap::new();
    for operation in &history.operations {
        let revision = match (operation.seen, operation.acknowledged()) {
            (Some(seen), _) => seen.revision,
            (None, Some((revision, _))) => revision,
            (None, None) => continue,
        };
        if let Some(ended) = operation.ended {
            let session = by_session.entry(operation.session).or_default();
            session.push((operation.begun, ended, revision));
        }
    }
    for (session, mut seen) in by_session {
        let known = seen.iter().map(|(_, ended, revision)| (*ended, *revision));
        let known = Horizon::of(known.collect());
        seen.sort_unstable();
        for (begun, _, revision) in seen {
            if let Some(previous) = known.at(begun).filter(|previous| revision < *previous) {
                verdict.complain(
                    ViolationKind::SessionWentBack,
                    format!(
                        "session {session} saw revision {previous}, and then revision {revision} in \
                         an operation that began later, at {begun:?}"
                    ),
                );
            }
        }
    }
}
