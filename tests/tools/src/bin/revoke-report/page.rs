//! Writes the page with the measured numbers.

use std::{fmt::Write, time::Duration};

use chancery_tests::nemesis::round::PROMISES;

use crate::{
    commits::Commits,
    failover::Failovers,
    scenes::{Kind, Measurements},
    spans::ms,
};

/// The greatest allowed ratio between the medians of enforcement and of a commit, in a healthy
/// cluster.
const RATIO: f64 = 2.5;
/// How long writes may fail after the loss of a leader, by the median.
const OUTAGE: Duration = Duration::from_millis(1_200);

/// All measurements.
pub struct Report {
    pub commits: Commits,
    pub series: Vec<(Kind, Measurements)>,
    pub failovers: Failovers,
}

impl Report {
    /// F·κ: the promised limit for a node after the commit, milliseconds.
    pub fn bound_ms(&self) -> f64 {
        PROMISES.w().as_secs_f64() * 1_000.0
    }

    /// Whether all promises were kept.
    pub fn is_kept(&self) -> bool {
        let accepted = self
            .series
            .iter()
            .map(|(_, measured)| measured.after_enforced);
        accepted.sum::<usize>() == 0
            && self.commits.ratio() <= RATIO
            && self.failovers.lost == 0
            && self.failovers.outage.at(50) <= OUTAGE
    }

    pub fn to_markdown(&self) -> String {
        let mut page = String::from(
            "# From a revocation to the last acceptance\n\n\
             Written by `make revoke-report`. Three nodes, the watchers and the operator share one \
             machine. Two watchers check the token at each node without a pause, two verifiers of \
             the SDK check it in their own process, and each revocation waits until it is enforced \
             on all nodes.\n\n",
        );
        let _ = writeln!(
            page,
            "{} cores; built {}. All times are milliseconds after the revocation was sent; an \
             acceptance counts from when the check was requested.\n\n![](revocation.svg)\n",
            std::thread::available_parallelism().map_or(0, usize::from),
            if cfg!(debug_assertions) {
                "without optimisation, as the tests are"
            } else {
                "with optimisation"
            },
        );
        page.push_str(
            "| | revocations | last acceptance at a node: p50 | p99 | max | in a verifier: p50 | p99 | \
             max | answered: p50 | p99 | max | enforced | accepted by a node after that |\n\
             |---|---|---|---|---|---|---|---|---|---|---|---|---|\n",
        );
        for (kind, measured) in &self.series {
            let (last, answer) = (&measured.last_acceptance, &measured.answer);
            let verifiers = &measured.in_verifiers;
            let _ = writeln!(
                page,
                "| {kind} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} | {} |",
                last.all().len(),
                ms(last.at(50)),
                ms(last.at(99)),
                ms(last.most()),
                ms(verifiers.at(50)),
                ms(verifiers.at(99)),
                ms(verifiers.most()),
                ms(answer.at(50)),
                ms(answer.at(99)),
                ms(answer.most()),
                measured.enforced,
                measured.after_enforced,
            );
        }
        let _ = writeln!(
            page,
            "\nThe promise: no check that begins after the answer `ENFORCED` accepts the token. \
             Whatever fails, no node accepts it later than F·κ = {:.0} ms after the commit, and no \
             verifier later than V·κ = {:.0} ms. Without a leader, a revocation waits for the next \
             one. A revocation that is sent to the node that is cut off is committed by a retry at \
             another node; its time counts from the first try.\n",
            self.bound_ms(),
            PROMISES.v.mul_f64(PROMISES.kappa).as_secs_f64() * 1_000.0
        );
        let commits = &self.commits;
        let _ = writeln!(
            page,
            "## What enforcement costs\n\n{} revocations that wait for every node, and as many that \
             wait for the commit, by turns: p50 {} ms and {} ms, {:.2} times as long (at most \
             {RATIO}); p99 {} ms and {} ms.\n",
            commits.enforced.all().len(),
            ms(commits.enforced.at(50)),
            ms(commits.plain.at(50)),
            commits.ratio(),
            ms(commits.enforced.at(99)),
            ms(commits.plain.at(99)),
        );
        let failovers = &self.failovers;
        let _ = writeln!(
            page,
            "## What the loss of a leader costs\n\nThe leader was killed {} times under {} mints \
             through the SDK: {} were lost, {} tries were repeated. From the kill to the next \
             successful write: median {} ms (at most {}), max {} ms.",
            failovers.outage.all().len(),
            failovers.mints,
            failovers.lost,
            failovers.tried_again,
            ms(failovers.outage.at(50)),
            ms(OUTAGE),
            ms(failovers.outage.most()),
        );
        page
    }
}
