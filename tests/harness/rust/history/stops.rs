//! Checks that no suspension is refused, and that no token is minted while one is overdue.

use std::collections::BTreeMap;

use super::{
    Guarantees, History, Moment, OperationKind, Outcome, Subject, Verb, Verdict, ViolationKind,
};

pub(super) fn validate(history: &History, guarantees: &Guarantees, verdict: &mut Verdict) {
    let (issued, resumed) = (issued(history), resumed(history));
    let mut disturbances = history.disturbances.clone();
    disturbances.sort_unstable();
    for operation in &history.operations {
        let OperationKind::Ended {
            subject,
            verb: Verb::Suspend,
            outcome,
        } = &operation.deed
        else {
            continue;
        };
        let begun = operation.begun;
        if *outcome == Outcome::Refused && operation.ended.is_some() {
            let description = format!("{subject:?}, requested at {begun:?}");
            verdict.complain(ViolationKind::StopRefused, description);
            continue;
        }
        // A suspension whose outcome the operator does not know counts until the subject is
        // resumed.
        let until = match operation.ended.filter(|_| outcome.is_enforced()) {
            Some(ended) => ended,
            None => first_after(resumed.get(subject), begun).unwrap_or(Moment(u64::MAX)),
        };
        let due = due(begun, &disturbances, guarantees);
        if let Some(issued) = first_after(issued.get(subject), due).filter(|time| *time < until) {
            let description = format!(
                "{subject:?} was to be suspended from {begun:?} on, and by {due:?} at the latest; \
                 a mint that began at {issued:?} succeeded"
            );
            verdict.complain(ViolationKind::IssuedBeforeLateStop, description);
        }
    }
}

/// The deadline for enforcing a suspension. Each disturbance before the deadline restarts the
/// timer.
fn due(begun: Moment, disturbances: &[Moment], guarantees: &Guarantees) -> Moment {
    let bound = guarantees.stop + guarantees.slack;
    let first = disturbances.partition_point(|moment| *moment <= begun);
    disturbances[first..]
        .iter()
        .fold(begun.after(bound), |due, moment| {
            if *moment < due {
                due.max(moment.after(bound))
            } else {
                due
            }
        })
}

/// When successful mints began, by the subjects that cover them.
fn issued(history: &History) -> BTreeMap<Subject, Vec<Moment>> {
    let mut issued: BTreeMap<Subject, Vec<Moment>> = BTreeMap::new();
    for operation in &history.operations {
        if let OperationKind::Minted { agent, owner, .. } = &operation.deed {
            for subject in [
                Subject::Agent(agent.clone()),
                Subject::Owner(owner.clone()),
                Subject::Everything,
            ] {
                issued.entry(subject).or_default().push(operation.begun);
            }
        }
    }
    sorted(issued)
}

/// When resumptions began.
fn resumed(history: &History) -> BTreeMap<Subject, Vec<Moment>> {
    let mut resumed: BTreeMap<Subject, Vec<Moment>> = BTreeMap::new();
    for operation in &history.operations {
        if let OperationKind::Resumed { subject, .. } = &operation.deed {
            let of_subject = resumed.entry(subject.clone()).or_default();
            of_subject.push(operation.begun);
        }
    }
    sorted(resumed)
}

fn sorted(mut moments: BTreeMap<Subject, Vec<Moment>>) -> BTreeMap<Subject, Vec<Moment>> {
    moments
        .values_mut()
        .for_each(|of_one| of_one.sort_unstable());
    moments
}

fn first_after(sorted: Option<&Vec<Moment>>, moment: Moment) -> Option<Moment> {
    let sorted = sorted?;
    let next = sorted.partition_point(|time| *time <= moment);
    sorted.get(next).copied()
}
