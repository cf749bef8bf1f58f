//! Phases of abuse, and their effect on regular callers: the latency before, during and after each
//! phase, in one run.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Write},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use chancery_testing::Process;

use crate::{
    Run,
    flood::{KINDS, Kind, Plan},
    load::{Load, revocations::revoke},
    nodes::Metrics,
    regular_callers::{Connection, Latency, RegularCallers},
    report,
    rig::Rig,
    samples::Sampler,
    tally::Tally,
};

/// How long baseline latency is measured before and after each abuse phase.
const QUIET_PERIOD: Duration = Duration::from_secs(30);
/// The wait before measuring a baseline, in which nodes close a flood's leftover connections.
const SETTLE: Duration = Duration::from_secs(15);
/// The rate of revocation state changes, which continue in all phases.
const CHANGES_A_SECOND: u32 = 20;
/// By which factor the latency may rise above that before the phase.
const FACTOR: f64 = 2.0;
/// Latency differences below this many milliseconds are treated as scheduler noise.
const NOISE: f64 = 5.0;
/// The maximum number of attempts at an abuse phase whose result is inconclusive.
const TRIES: usize = 3;
/// How much more memory a node may use under any abuse, in MiB.
const MAX_GROWTH_MIB: u64 = 512;
/// Counters of rejected requests and connections.
const REJECTION_COUNTERS: [&str; 4] = [
    "chancery_connections_refused_total",
    "chancery_handshakes_failed_total",
    "chancery_requests_refused_total",
    "chancery_mint_refusals_total",
];

/// Runs all phases, or the named ones. Returns whether all passed.
pub async fn run(rig: &Rig, run: &Run, sampler: &Sampler) -> bool {
    let plan = Plan::write(rig);
    let tally = Tally::default();
    let load = Load::new(rig, 0, &tally);
    let regular = RegularCallers::begin(rig);
    let mut well = true;
    let phases = async {
        report(
            "\nUnder abuse. Floods run in processes of their own, at nice 5 and at a pace that is \
             given; they, the regular callers and the nodes share the machine's cores.",
        );
        for kind in KINDS {
            if run.abuse == "all" || run.abuse.split(',').any(|name| name == kind.name) {
                well &= phase(&kind, &plan, &regular, sampler).await;
            }
        }
        load.end();
    };
    tokio::join!(phases, revoke(&load, CHANGES_A_SECOND));
    tally.print();
    well && tally.is_clean()
}

/// Runs one phase, and repeats it when the machine was busy with something else.
async fn phase(kind: &Kind, plan: &Plan, regular: &RegularCallers, sampler: &Sampler) -> bool {
    let mut tries = 1..=TRIES;
    loop {
        let outcome = try_phase(kind, plan, regular, sampler).await;
        let last = tries.next() == Some(TRIES);
        match outcome {
            PhaseResult::Unsteady if !last => report("  the machine was not steady: once more"),
            PhaseResult::Unsteady => {
                report("  the machine was never steady, so nothing is shown");
                return false;
            }
            PhaseResult::Passed => return true,
            PhaseResult::Failed => return false,
        }
    }
}

/// The result of a phase.
#[derive(PartialEq, Eq)]
enum PhaseResult {
    Passed,
    Failed,
    /// Inconclusive: latency did not return to its baseline after the phase.
    Unsteady,
}

async fn try_phase(
    kind: &Kind,
    plan: &Plan,
    regular: &RegularCallers,
    sampler: &Sampler,
) -> PhaseResult {
    tokio::time::sleep(SETTLE).await;
    let calm = Instant::now();
    tokio::time::sleep(QUIET_PERIOD).await;
    let before = sampler.metrics();
    let began = Instant::now();
    let flood = Flood::begin(kind, plan);
    tokio::time::sleep(Duration::from_secs(kind.seconds)).await;
    let at_end = sampler.metrics();
    let ended = Instant::now();
    let counts = tokio::task::spawn_blocking(|| flood.end()).await.unwrap();
    let after = sampler.metrics();
    tokio::time::sleep(SETTLE).await;
    let calm_again = Instant::now();
    tokio::time::sleep(QUIET_PERIOD).await;
    let end = Instant::now();

    report(&format!("\n{}: {}", kind.name, kind.what));
    report(&format!("  the flood counted: {counts}"));
    report(&format!(
        "  the nodes rejected: {}",
        rejected(&before, &after)
    ));
    report(&format!(
        "  open at its end, by node: {}",
        open_connections(&at_end)
    ));
    report(&format!(
        "  processors that the nodes used: {:.2} before, {:.2} during, {:.2} after",
        sampler.cpu_between(calm, began),
        sampler.cpu_between(began, ended),
        sampler.cpu_between(calm_again, end),
    ));
    let bounded = print_memory(sampler, calm, began, ended);
    let (mut steady, mut well) = (true, true);
    for (connection, name) in [
        (Connection::Kept, "kept connections"),
        (Connection::New, "new connections"),
    ] {
        let spans = Durations {
            before: regular.latency(connection, calm, began),
            during: regular.latency(connection, began, ended),
            after: regular.latency(connection, calm_again, end),
        };
        spans.print(name);
        steady &= spans.is_steady();
        well &= spans.is_within_limit();
        if spans.failed() > 0 {
            return PhaseResult::Failed;
        }
    }
    match (bounded, well, steady) {
        (false, ..) => PhaseResult::Failed,
        (true, true, _) => PhaseResult::Passed,
        (true, false, false) => PhaseResult::Unsteady,
        (true, false, true) => PhaseResult::Failed,
    }
}

/// Prints the greatest memory of each node. Returns whether it stayed within the limit.
fn print_memory(sampler: &Sampler, calm: Instant, began: Instant, ended: Instant) -> bool {
    let before = sampler.most_between(calm, began);
    let during = sampler.most_between(began, ended);
    let mib = |kib: &[u64]| -> Vec<u64> { kib.iter().map(|kib| kib / 1024).collect() };
    report(&format!(
        "  RSS at most, MiB, by node: {:?}; before: {:?}",
        mib(&during),
        mib(&before)
    ));
    let mut grew = during.iter().zip(&before);
    grew.all(|(during, before)| during.saturating_sub(*before) / 1024 <= MAX_GROWTH_MIB)
}

/// The latency of one kind of regular mints before, during and after a phase.
struct Durations {
    before: Latency,
    during: Latency,
    after: Latency,
}

impl Durations {
    fn print(&self, name: &str) {
        let (before, during, after) = (&self.before, &self.during, &self.after);
        report(&format!(
            "  {name}: median ms {:.1}, {:.1}, {:.1}: x{:.2} {}; p99 ms {:.1}, {:.1}, {:.1}: x{:.2} {}; \
             {} mints during it, {} failed of all",
            before.median,
            during.median,
            after.median,
            during.median / before.median,
            verdict(within(during.median, before.median)),
            before.p99,
            during.p99,
            after.p99,
            during.p99 / before.p99,
            verdict(within(during.p99, before.p99)),
            during.count,
            self.failed(),
        ));
    }

    fn is_within_limit(&self) -> bool {
        within(self.during.median, self.before.median)
    }

    /// Whether the median latencies before and after the abuse phase are within tolerance.
    fn is_steady(&self) -> bool {
        let (before, after) = (self.before.median, self.after.median);
        within(after, before) && within(before, after)
    }

    const fn failed(&self) -> usize {
        self.before.failed + self.during.failed + self.after.failed
    }
}

fn within(now: f64, calm: f64) -> bool {
    now <= (calm * FACTOR).max(calm + NOISE)
}

const fn verdict(well: bool) -> &'static str {
    if well { "OK" } else { "NOT" }
}

/// Formats the increase of each rejection counter, summed over all nodes.
fn rejected(before: &[Metrics], after: &[Metrics]) -> String {
    let mut grown = BTreeMap::<&str, f64>::new();
    for (before, after) in before.iter().zip(after) {
        for (name, value) in after {
            if REJECTION_COUNTERS
                .iter()
                .any(|counter| name.starts_with(counter))
            {
                let more = value - before.get(name).copied().unwrap_or(0.0);
                *grown.entry(name).or_default() += more;
            }
        }
    }
    grown.retain(|_, more| *more > 0.0);
    let counts: Vec<String> = grown
        .iter()
        .map(|(name, more)| format!("{} {more}", name.trim_start_matches("chancery_")))
        .collect();
    if counts.is_empty() {
        "nothing".to_owned()
    } else {
        counts.join(", ")
    }
}

fn open_connections(nodes: &[Metrics]) -> String {
    let of = |name: &str| -> Vec<f64> {
        let values = nodes.iter().map(|metrics| metrics.get(name).copied());
        values.map(|value| value.unwrap_or(0.0)).collect()
    };
    format!(
        "connections {:?}, subscribers {:?}",
        of("chancery_connections"),
        of("chancery_subscribers")
    )
}

/// A running flood, in a process of its own.
struct Flood(Process);

impl Flood {
    fn begin(kind: &Kind, plan: &Plan) -> Self {
        let child = Command::new("nice")
            .args(["-n", "5"])
            .arg(std::env::current_exe().unwrap())
            .args(["flood", kind.name, "--plan"])
            .arg(plan.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map(Process)
            .unwrap();
        Self(child)
    }

    /// Ends the flood, and returns its counts.
    fn end(mut self) -> String {
        drop(self.0.stdin.take().map(|mut stdin| stdin.flush()));
        let mut counts = String::new();
        let mut stdout = BufReader::new(self.0.stdout.take().unwrap());
        let _ = stdout.read_line(&mut counts);
        self.0.wait().unwrap();
        counts.trim().to_owned()
    }
}
