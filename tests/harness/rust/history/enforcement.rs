//! Checks that no token is accepted or minted after its revocation was reported as enforced.

use std::{collections::BTreeMap, time::Duration};

use super::{
    Guarantees, History, Moment, Operation, OperationKind, Outcome, Responder, Subject, Verb,
    Verdict, ViolationKind, horizon::Horizon,
};

/// The subjects that cover a token, and the revision at which it was minted.
struct Facts<'a> {
    rev: u64,
    subjects: [Subject; 4],
    agent: &'a str,
}

/// For each subject, the revisions that revoked its tokens, and the time from which each must be
/// observed.
#[derive(Default)]
struct Revocations(BTreeMap<Subject, Horizon>);

impl Revocations {
    /// Collects the revocations whose verb is `relevant` and for which `when` returns a time.
    fn of(
        history: &History,
        relevant: impl Fn(Verb) -> bool,
        when: impl Fn(Outcome, Moment) -> Option<Moment>,
    ) -> Self {
        let mut known: BTreeMap<Subject, Vec<(Moment, u64)>> = BTreeMap::new();
        for operation in &history.operations {
            let OperationKind::Ended {
                subject,
                verb,
                outcome,
            } = &operation.deed
            else {
                continue;
            };
            let Some((revision, ended)) = operation.acknowledged() else {
                continue;
            };
            if let Some(from) = when(*outcome, ended).filter(|_| relevant(*verb)) {
                let of_subject = known.entry(subject.clone()).or_default();
                of_subject.push((from, revision));
            }
        }
        let horizons = known
            .into_iter()
            .map(|(subject, known)| (subject, Horizon::of(known)));
        Self(horizons.collect())
    }

    /// Which subject's revocation covers the token, for an operation that begins at `moment`.
    fn revoked_by<'f>(&self, facts: &'f Facts<'_>, moment: Moment) -> Option<(&'f Subject, u64)> {
        facts.subjects.iter().find_map(|subject| {
            let revision = self.0.get(subject)?.at(moment)?;
            let covered = matches!(subject, Subject::Token(_)) || revision > facts.rev;
            covered.then_some((subject, revision))
        })
    }
}

fn enforced(outcome: Outcome, ended: Moment) -> Option<Moment> {
    outcome.is_enforced().then_some(ended)
}

fn in_verifiers(outcome: Outcome, ended: Moment) -> Option<Moment> {
    matches!(outcome, Outcome::EnforcedInVerifiers(_)).then_some(ended)
}

fn later_by(span: Duration) -> impl Fn(Outcome, Moment) -> Option<Moment> {
    move |_, ended| Some(ended.after(span))
}

pub(super) fn validate(history: &History, guarantees: &Guarantees, verdict: &mut Verdict) {
    let facts = facts(history);
    accepted(history, guarantees, &facts, verdict);
    minted(history, guarantees, verdict);
}

fn facts(history: &History) -> BTreeMap<&str, Facts<'_>> {
    let minted = history.operations.iter().filter_map(|operation| {
        let OperationKind::Minted {
            token,
            agent,
            owner,
            rev,
        } = &operation.deed
        else {
            return None;
        };
        let facts = Facts {
            rev: *rev,
            subjects: [
                Subject::Token(token.clone()),
                Subject::Agent(agent.clone()),
                Subject::Owner(owner.clone()),
                Subject::Everything,
            ],
            agent,
        };
        Some((token.as_str(), facts))
    });
    minted.collect()
}

fn accepted(
    history: &History,
    guarantees: &Guarantees,
    facts: &BTreeMap<&str, Facts<'_>>,
    verdict: &mut Verdict,
) {
    let any = |_: Verb| true;
    let nodes = [
        (
            ViolationKind::AcceptedAfterEnforced,
            Revocations::of(history, any, enforced),
        ),
        (
            ViolationKind::AcceptedBeyondF,
            Revocations::of(history, any, later_by(guarantees.w())),
        ),
    ];
    let v = guarantees.v.mul_f64(guarantees.kappa);
    let verifiers = [
        (
            ViolationKind::AcceptedAfterEnforced,
            Revocations::of(history, any, in_verifiers),
        ),
        (
            ViolationKind::AcceptedBeyondV,
            Revocations::of(history, any, later_by(v)),
        ),
    ];
    // The same index of revocations, keyed by revision instead of by time.
    let by_state = by_revision(history);
    for operation in &history.operations {
        let OperationKind::Accepted { token } = &operation.deed else {
            continue;
        };
        // Skip tokens whose mint was not recorded.
        let Some(facts) = facts.get(token.as_str()) else {
            continue;
        };
        let laws = match operation.place {
            Responder::Verifier(_) => &verifiers,
            Responder::Node(_) | Responder::Cluster => &nodes,
        };
        for (complaint, ends) in laws {
            if let Some((subject, revision)) = ends.revoked_by(facts, operation.begun) {
                verdict.complain(
                    *complaint,
                    description(operation, token, facts, subject, revision),
                );
            }
        }
        let state = operation.seen.map(|seen| Moment(seen.revision + 1));
        if let Some((subject, revision)) = state.and_then(|state| by_state.revoked_by(facts, state))
        {
            let description = description(operation, token, facts, subject, revision);
            verdict.complain(ViolationKind::AcceptedAgainstState, description);
        }
    }
}

fn by_revision(history: &History) -> Revocations {
    let mut known: BTreeMap<Subject, Vec<(Moment, u64)>> = BTreeMap::new();
    for operation in &history.operations {
        if let (OperationKind::Ended { subject, .. }, Some((revision, _))) =
            (&operation.deed, operation.acknowledged())
        {
            let of_subject = known.entry(subject.clone()).or_default();
            of_subject.push((Moment(revision), revision));
        }
    }
    let horizons = known
        .into_iter()
        .map(|(subject, known)| (subject, Horizon::of(known)));
    Revocations(horizons.collect())
}

fn description(
    operation: &Operation,
    token: &str,
    facts: &Facts<'_>,
    subject: &Subject,
    revision: u64,
) -> String {
    format!(
        "{token} of {} (rev {}) was accepted at {:?} by an operation that began at {:?} (state \
         {:?}), though {subject:?} was revoked at revision {revision}",
        facts.agent, facts.rev, operation.place, operation.begun, operation.seen
    )
}

/// When a subject was allowed to mint again: by revision, and from when on a resumption with an
/// unknown outcome may have taken effect.
#[derive(Default)]
struct Resumes {
    /// Sorted by revision: each resumption's revision, and the earliest start time of it or any
    /// later resumption.
    known: Vec<(u64, Moment)>,
    perhaps_from: Option<Moment>,
}

impl Resumes {
    fn may_mint(&self, suspended_at: u64, by: Moment) -> bool {
        if self.perhaps_from.is_some_and(|from| from < by) {
            return true;
        }
        let later = self
            .known
            .partition_point(|(revision, _)| *revision <= suspended_at);
        self.known.get(later).is_some_and(|(_, begun)| *begun < by)
    }
}

fn resumes(history: &History) -> BTreeMap<&Subject, Resumes> {
    let mut all: BTreeMap<&Subject, Resumes> = BTreeMap::new();
    for operation in &history.operations {
        let OperationKind::Resumed { subject, outcome } = &operation.deed else {
            continue;
        };
        let resumes = all.entry(subject).or_default();
        match outcome.revision() {
            Some(revision) => resumes.known.push((revision, operation.begun)),
            None if outcome.may_have_happened() => {
                let from = resumes.perhaps_from.get_or_insert(operation.begun);
                *from = operation.begun.min(*from);
            }
            None => {}
        }
    }
    for resumes in all.values_mut() {
        resumes.known.sort_unstable();
        let mut earliest = Moment(u64::MAX);
        for (_, begun) in resumes.known.iter_mut().rev() {
            earliest = earliest.min(*begun);
            *begun = earliest;
        }
    }
    all
}

fn minted(history: &History, guarantees: &Guarantees, verdict: &mut Verdict) {
    let resumes = resumes(history);
    let laws = [
        (
            ViolationKind::MintedAfterEnforced,
            Revocations::of(history, Verb::ends_minting, enforced),
        ),
        (
            ViolationKind::MintedBeyondF,
            Revocations::of(history, Verb::ends_minting, later_by(guarantees.w())),
        ),
    ];
    for operation in &history.operations {
        let OperationKind::Minted {
            token,
            agent,
            owner,
            ..
        } = &operation.deed
        else {
            continue;
        };
        let by = operation.ended.unwrap_or(Moment(u64::MAX));
        let subjects = [
            Subject::Agent(agent.clone()),
            Subject::Owner(owner.clone()),
            Subject::Everything,
        ];
        for (complaint, ends) in &laws {
            for subject in &subjects {
                let ended = ends
                    .0
                    .get(subject)
                    .and_then(|ends| ends.at(operation.begun));
                let Some(revision) = ended else { continue };
                let resumed = resumes.get(subject);
                if !resumed.is_some_and(|resumes| resumes.may_mint(revision, by)) {
                    let description = format!(
                        "{token} of {agent} was minted at {:?} by an operation that began at {:?}, \
                         though {subject:?} was suspended or removed at revision {revision}",
                        operation.place, operation.begun
                    );
                    verdict.complain(*complaint, description);
                }
            }
        }
    }
}
