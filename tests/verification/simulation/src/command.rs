//! The simulator's command line. One process simulates one seed; other commands start many
//! processes.

use std::{
    process::ExitCode,
    time::{Duration, Instant},
};

use chancery_mutation::Mutation;
use clap::{Args, Parser, Subcommand};

use crate::{
    plan::Plan,
    pools::Churn,
    process_pool::{ProcessPool, RunResult},
    scenarios,
    world::{Report, World},
};

/// Simulates a cluster under faults, from a seed
#[derive(Parser)]
#[command(name = "simulation", version)]
struct Cli {
    #[command(subcommand)]
    what: Action,
}

#[derive(Subcommand)]
enum Action {
    /// Simulate one seed, and print the result
    Run(Run),
    /// Simulate seed after seed on all cores, for some hours
    Soak(Soak),
    /// Make the cluster commit each known mistake, until the oracle notices
    Hunt(Hunt),
    /// Run scripted scenarios, and check that each detects the mutations (injected bugs) that it
    /// lists
    Scenarios(scenarios::Suite),
    /// Run one scenario once, in this process
    Scenario(scenarios::Single),
    /// List the mistakes that can be made
    Mutations,
    /// Simulate seeds twice each, and compare the runs
    Same {
        /// The seeds
        #[arg(default_values_t = [1, 2, 3])]
        seeds: Vec<u64>,
        /// How long faults happen, in simulated seconds
        #[arg(long, default_value_t = 20)]
        seconds: u64,
    },
}

#[derive(Args)]
struct Run {
    /// The seed, from which all random choices follow
    #[arg(long)]
    seed: u64,
    /// How long faults happen, in simulated seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// A mistake for the cluster to make
    #[arg(long)]
    mutation: Option<Mutation>,
    /// Let this many pool replicas join and leave; faults continue until all have left
    #[arg(long, conflicts_with = "seconds")]
    joins: Option<u64>,
    /// The largest number of nodes, with --joins
    #[arg(long, default_value_t = 100, requires = "joins", value_parser = clap::value_parser!(u8).range(6..=128))]
    nodes: u8,
    /// Print what happens
    #[arg(long)]
    trace: bool,
    /// Print the product's log (a filter like `RUST_LOG`)
    #[arg(long)]
    log: Option<String>,
}

#[derive(Args)]
struct Soak {
    /// How long, in real hours
    #[arg(long, default_value_t = 1.0)]
    hours: f64,
    /// The greatest number of seeds
    #[arg(long, default_value_t = u64::MAX)]
    seeds: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// How long faults happen in each run, in simulated seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How many processes to run at once; default: one for each core
    #[arg(long)]
    jobs: Option<usize>,
}

#[derive(Args)]
struct Hunt {
    /// The mutations (bugs) to inject; default: all that need no scripted scenario
    mutations: Vec<Mutation>,
    /// Give up after this many seeds
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// Give up after this many minutes
    #[arg(long, default_value_t = 60)]
    minutes: u64,
    /// The first seed
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// How long faults happen in each run, in simulated seconds
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// How many processes to run at once; default: one for each core
    #[arg(long)]
    jobs: Option<usize>,
}

pub fn run() -> ExitCode {
    match Cli::parse().what {
        Action::Run(run) => simulate(&run),
        Action::Soak(soak) => soak_for(&soak),
        Action::Hunt(hunt) => hunt_for(&hunt),
        Action::Scenarios(suite) => suite.run(),
        Action::Scenario(single) => single.run(),
        Action::Mutations => {
            for mutation in Mutation::ALL {
                println!("{:<18} {}", mutation.name(), mutation.what());
            }
            ExitCode::SUCCESS
        }
        Action::Same { seeds, seconds } => are_the_same(&seeds, seconds),
    }
}

fn simulate(run: &Run) -> ExitCode {
    if let Some(filter) = &run.log {
        tracing_subscriber::fmt()
            .with_env_filter(filter)
            .without_time()
            .with_writer(std::io::stderr)
            .init();
    }
    if let Some(mutation) = run.mutation {
        if !chancery_mutation::ARE_COMPILED {
            eprintln!("this build contains no mistakes: build it with `make suite NAME=sim`");
            return ExitCode::from(2);
        }
        chancery_mutation::make(mutation);
    }
    let began = Instant::now();
    let plan = match run.joins {
        Some(joins) => Plan::with_pool(
            run.seed,
            Churn {
                joins,
                nodes: run.nodes.into(),
            },
        ),
        None => Plan::of(run.seed, run.seconds),
    };
    let pace = plan.pace;
    let report = World::new(plan, run.trace).run();
    print(run.seed, pace, &report, began.elapsed());
    // Exit with 1 if the oracle found any violation.
    ExitCode::from(u8::from(!report.violations.is_empty()))
}

fn print(seed: u64, pace: u64, report: &Report, took: Duration) {
    for violation in &report.violations {
        println!("violation {violation}");
    }
    let Report {
        simulated_us,
        counts,
        violations,
        sum,
    } = report;
    println!(
        "seed {seed} pace {pace} simulated_us {simulated_us} faults {} writes {} unknown {} mints {} checks {} \
         accepted {} stale {} proofs {} enforced {} in_verifiers {} stops {} verifications {} verified {} redeemed {} \
         budget_calls {} exhaustions {} refreshes {} approved_calls {} replaced {} joins {} most_members {} leaderless_ms {} unserved_ms {} violations {} took_ms {} sum {sum:016x}",
        counts.faults,
        counts.writes,
        counts.unknown,
        counts.mints,
        counts.checks,
        counts.accepted,
        counts.stale,
        counts.proofs,
        counts.enforced,
        counts.enforced_in_verifiers,
        counts.stops,
        counts.verifications,
        counts.verified,
        counts.redeemed,
        counts.budget_calls,
        counts.exhaustions,
        counts.refreshes,
        counts.approved_calls,
        counts.replaced,
        counts.joins,
        counts.most_members,
        counts.leaderless_ms,
        counts.unserved_ms,
        violations.len(),
        took.as_millis(),
    );
}

#[derive(Default)]
struct Totals {
    seeds: u64,
    simulated_us: u64,
    /// The simulated time in clusters with the default durations.
    at_defaults_us: u64,
    faults: u64,
    checks: u64,
    verifications: u64,
    writes: u64,
    budget_calls: u64,
    exhaustions: u64,
    refreshes: u64,
    approved_calls: u64,
    replaced: u64,
    violations: u64,
}

impl Totals {
    fn add(&mut self, seed: u64, result: &RunResult) {
        self.seeds += 1;
        self.simulated_us += result.simulated_us;
        if result.pace == 1 {
            self.at_defaults_us += result.simulated_us;
        }
        self.faults += result.faults;
        self.checks += result.checks;
        self.verifications += result.verifications;
        self.writes += result.writes;
        self.budget_calls += result.budget_calls;
        self.exhaustions += result.exhaustions;
        self.refreshes += result.refreshes;
        self.approved_calls += result.approved_calls;
        self.replaced += result.replaced;
        if result.failed {
            self.violations += 1;
            println!("seed {seed} failed:\n{}", result.text);
        }
    }

    fn print(&self, took: Duration) {
        println!(
            "seeds {} simulated hours {:.3} (by the default times {:.3}) faults {} writes {} checks {} verifications {} \
             budget calls {} exhaustions {} refreshes {} approved calls {} replaced nodes {} violations {} took {:.0} s",
            self.seeds,
            self.simulated_us as f64 / 3.6e9,
            self.at_defaults_us as f64 / 3.6e9,
            self.faults,
            self.writes,
            self.checks,
            self.verifications,
            self.budget_calls,
            self.exhaustions,
            self.refreshes,
            self.approved_calls,
            self.replaced,
            self.violations,
            took.as_secs_f64(),
        );
    }
}

fn soak_for(soak: &Soak) -> ExitCode {
    let began = Instant::now();
    let limit = Duration::from_secs_f64(soak.hours * 3_600.0);
    let mut pool = ProcessPool::of(soak.jobs);
    let mut sums = Totals::default();
    let mut next = soak.from;
    let mut printed = Instant::now();
    loop {
        let continues = began.elapsed() < limit && next - soak.from < soak.seeds;
        if continues && !pool.is_full() {
            pool.begin(next, soak.seconds, None);
            next += 1;
            continue;
        }
        let Some((seed, result)) = pool.end_one() else {
            break;
        };
        sums.add(seed, &result);
        if printed.elapsed() > Duration::from_secs(60) {
            printed = Instant::now();
            sums.print(began.elapsed());
        }
    }
    sums.print(began.elapsed());
    ExitCode::from(u8::from(sums.violations > 0))
}

fn hunt_for(hunt: &Hunt) -> ExitCode {
    let mut all = hunt.mutations.clone();
    if all.is_empty() {
        all.extend(Mutation::ALL.iter().filter(|it| !it.needs_a_scenario()));
    }
    let mut missed = 0;
    println!("| mutation | what is done wrong | seeds | seconds | seed | found as |");
    println!("|---|---|---|---|---|---|");
    for mutation in all {
        let found = hunt_one(hunt, mutation);
        missed += u8::from(!found);
    }
    ExitCode::from(missed)
}

fn hunt_one(hunt: &Hunt, mutation: Mutation) -> bool {
    let began = Instant::now();
    let limit = Duration::from_secs(hunt.minutes * 60);
    let mut pool = ProcessPool::of(hunt.jobs);
    let (mut next, mut tried) = (hunt.from, 0_u64);
    let what = mutation.what();
    loop {
        let continues = began.elapsed() < limit && next - hunt.from < hunt.seeds;
        if continues && !pool.is_full() {
            pool.begin(next, hunt.seconds, Some(mutation));
            next += 1;
            continue;
        }
        let Some((seed, result)) = pool.end_one() else {
            break;
        };
        tried += 1;
        if result.failed {
            pool.stop_all();
            let seconds = began.elapsed().as_secs_f64();
            let first: String = result.first_violation().chars().take(140).collect();
            println!("| `{mutation}` | {what} | {tried} | {seconds:.0} | {seed} | {first} |");
            return true;
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("| `{mutation}` | {what} | {tried} | {seconds:.0} | – | **not found** |");
    false
}

fn are_the_same(seeds: &[u64], seconds: u64) -> ExitCode {
    let mut differ = false;
    for seed in seeds {
        let mut pool = ProcessPool::of(None);
        pool.begin(*seed, seconds, None);
        pool.begin(*seed, seconds, None);
        let result: Vec<RunResult> = std::iter::from_fn(|| pool.end_one())
            .map(|(_, result)| result)
            .collect();
        let same = result
            .iter()
            .all(|one| !one.failed && one.sum == result[0].sum);
        println!(
            "seed {seed}: {}",
            result
                .iter()
                .map(|one| one.sum.as_str())
                .collect::<Vec<_>>()
                .join(" ")
        );
        if !same {
            differ = true;
            for one in &result {
                println!("{}", one.text);
            }
        }
    }
    ExitCode::from(u8::from(differ))
}
