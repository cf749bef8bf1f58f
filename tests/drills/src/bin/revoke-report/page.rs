//! Writes the page with the measured numbers.

use std::{fmt::Write, time::Duration};

use chancery_tests::nemesis::round::GUARANTEES;

use crate::{
    commits::Commits,
    failover::Failovers,
    regions::{AGENTS, Latencies, Placement},
    scenes::{KILL_WITHIN_MS, Kind, Measurements},
    spans::ms,
};

/// The greatest allowed ratio between the medians of enforcement and of a commit, in a healthy
/// cluster.
const RATIO: f64 = 2.5;
/// How long writes may fail after the loss of a leader, by the median.
const OUTAGE: Duration = Duration::from_millis(1_200);

/// All measurements.
pub struct Report {
    /// The output of the measured binary's `--version`.
    pub version: String,
    pub commits: Commits,
    pub series: Vec<(Kind, Measurements)>,
    pub failovers: Failovers,
    pub regions: Vec<(Placement, Latencies)>,
}

impl Report {
    /// How long a node may accept a token after its revocation is committed (F·κ), in milliseconds.
    pub fn bound_ms(&self) -> f64 {
        GUARANTEES.w().as_secs_f64() * 1_000.0
    }

    /// Whether all targets were met: no late acceptance, no lost mint, and both latency limits.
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
            "# Revocation latency\n\nThis page shows how long a token is still accepted after an \
             operator revokes it, with and without faults. `make bench NAME=revocation` runs the \
             measurements and generates the page.\n\nThree nodes and all clients share one \
             machine. At each node, two clients check the token continuously. Two SDK verifiers \
             also check the token in their own process. The operator gets the response to a \
             revocation once all nodes enforce it.\n\n",
        );
        let _ = writeln!(
            page,
            "The machine has {} cores. The nodes are a release build of `{}`, and the clients \
             and verifiers are an optimized development build. The times in the table are \
             milliseconds after the revocation was sent. \"Last accepted\" is the moment when a \
             client began the last check that accepted the token.\n\n![The distribution of the \
             time until the last acceptance, for each scenario](revocation.svg)\n",
            std::thread::available_parallelism().map_or(0, usize::from),
            self.version,
        );
        page.push_str(
            "| Scenario | Revocations | Last accepted by a node: p50 | p99 | max | Last accepted \
             by a verifier: p50 | p99 | max | Response to the operator: p50 | p99 | max | \
             Reported as enforced | Accepted by a node after `ENFORCED` \
             |\n|---|---|---|---|---|---|---|---|---|---|---|---|---|\n",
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
            "\nIf a check begins after the response `ENFORCED`, no node accepts the token. Under \
             any fault, nodes stop accepting the token within {:.0} ms of the commit, and \
             verifiers within {:.0} ms. These limits are F·κ and V·κ: the duration of a node's \
             [read lease](../concepts/overview.md#read-leases) (F) and the maximum age of a \
             verifier's view (V), multiplied by an allowance for clock drift (κ).\n\nThe leader \
             is killed within about {KILL_WITHIN_MS} ms after the revocation is sent. While the \
             cluster has no leader, a revocation waits until a new leader is elected. If a \
             revocation is sent to a partitioned node, the client retries at another node, and \
             the time is measured from the first attempt.\n",
            self.bound_ms(),
            GUARANTEES.v.mul_f64(GUARANTEES.kappa).as_secs_f64() * 1_000.0
        );
        let commits = &self.commits;
        let _ = writeln!(
            page,
            "## The cost of waiting for enforcement\n\nThis test sends {} revocations that wait \
             for enforcement on every node. They alternate with the same number of revocations \
             that wait only for the commit. The median latency with enforcement is {:.2} times \
             the median without (the target is at most {RATIO}).\n",
            commits.enforced.all().len(),
            commits.ratio(),
        );
        let failovers = &self.failovers;
        let _ = writeln!(
            page,
            "## Leader failover\n\nThis test killed the leader {} times while the SDK requested \
             {} tokens. Of those requests, {} failed, and the SDK made {} retries. Changes \
             to the registry need a leader. The median time from the kill to the next successful \
             change was {} ms (the target is at most {} ms), and the maximum was {} ms.",
            failovers.outage.all().len(),
            failovers.mints,
            failovers.lost,
            failovers.tried_again,
            ms(failovers.outage.at(50)),
            ms(OUTAGE),
            ms(failovers.outage.most()),
        );
        page + &self.regions_to_markdown()
    }

    fn regions_to_markdown(&self) -> String {
        let mut section = format!(
            "\n## Nodes in other regions\n\nEach row is a cluster with three voters, in which \
             proxies delay the traffic to and from the distant nodes. A client beside the leader \
             registers and suspends {AGENTS} agents, one at a time. The times are \
             medians.\n\n| Distant nodes | Round-trip time, ms | Registration, ms | Suspension \
             until enforced, ms |\n|---|---|---|---|\n"
        );
        for (placement, latencies) in &self.regions {
            let _ = writeln!(
                section,
                "| {} | {} | {} | {} |",
                placement.name,
                placement.round_trip.as_millis(),
                ms(latencies.registrations.at(50)),
                ms(latencies.suspensions.at(50)),
            );
        }
        section
    }
}
