//! The commands that run scenarios. Each run has its own process, because the simulated disks, the
//! entropy source and the selected mutation (injected bug) are global.

use std::{
    io,
    panic::{AssertUnwindSafe, catch_unwind},
    process::ExitCode,
};

use chancery_mutation::Mutation;
use clap::Args;
use parking_lot::Mutex;

use super::{SCENARIOS, Scenario};
use crate::{
    plan::Plan,
    process_pool::{ProcessPool, RunResult},
    world::Script,
};

/// The prefix of an output line that reports an unmet expectation of a scenario.
const UNMET: &str = "unmet: ";

/// The warnings and errors that the nodes have logged.
static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());

struct LogWriter;

impl io::Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        LOG.lock().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The warnings and errors that the nodes have logged so far.
pub(super) fn log() -> String {
    String::from_utf8_lossy(&LOG.lock()).into_owned()
}

#[derive(Args)]
pub struct Single {
    /// The scenario's name, or a substring that matches only one scenario
    name: String,
    /// The random seed for latencies and election timeouts
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// A mutation (bug) to inject once the cluster has been created
    #[arg(long)]
    mutation: Option<Mutation>,
    /// Print what happens, and then the nodes' warnings and errors
    #[arg(long)]
    trace: bool,
}

#[derive(Args)]
pub struct Suite {
    /// Run only the scenarios whose names contain one of these texts
    names: Vec<String>,
    /// The random seed for latencies and election timeouts
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Run each scenario only once, with this mutation (bug) injected
    #[arg(long)]
    mutation: Option<Mutation>,
}

/// The scenarios whose names contain one of `texts`, or all if there are no texts.
fn select(texts: &[String]) -> Vec<&'static Scenario> {
    let is_selected = |scenario: &&Scenario| {
        texts.is_empty() || texts.iter().any(|text| scenario.name.contains(text))
    };
    SCENARIOS.iter().filter(is_selected).collect()
}

fn usage_error(message: &str) -> ExitCode {
    eprintln!("{message}");
    ExitCode::from(2)
}

impl Single {
    pub fn run(&self) -> ExitCode {
        let [scenario] = select(std::slice::from_ref(&self.name))[..] else {
            return usage_error("the name must match exactly one scenario");
        };
        if self.mutation.is_some() && !chancery_mutation::ARE_COMPILED {
            return usage_error(
                "this build contains no mistakes: build it with `make suite NAME=sim`",
            );
        }
        tracing_subscriber::fmt()
            .with_env_filter("warn,openraft=off")
            .with_ansi(false)
            .without_time()
            .with_writer(|| LogWriter)
            .init();
        let mut script = Script::new(Plan::scripted(self.seed, scenario.voters), self.trace);
        if let Err(why) = script.create_cluster() {
            println!("no cluster: {why}");
            return ExitCode::FAILURE;
        }
        if let Some(mutation) = self.mutation {
            chancery_mutation::make(mutation);
        }
        // If the scenario panics, continue, so that `violations` below can report the panic.
        let played = catch_unwind(AssertUnwindSafe(|| (scenario.play)(&mut script)));
        let simulated = script.now();
        let violations = script.violations();
        if self.trace {
            print!("{}", log());
        }
        if let Ok(Err(why)) = &played {
            println!("{UNMET}{why}");
        }
        for violation in &violations {
            println!("violation {violation}");
        }
        let has_passed = matches!(played, Ok(Ok(()))) && violations.is_empty();
        if has_passed {
            println!("passed after {} simulated seconds", simulated.as_secs());
        }
        ExitCode::from(u8::from(!has_passed))
    }
}

impl Suite {
    pub fn run(&self) -> ExitCode {
        let selected = select(&self.names);
        if selected.is_empty() {
            return usage_error("no scenario has such a name");
        }
        let mut failed = 0;
        for scenario in &selected {
            let problems = self.check(scenario);
            if problems.is_empty() {
                println!("ok     {}{}", scenario.name, self.detected(scenario));
                continue;
            }
            failed += 1;
            println!("FAILED {}", scenario.name);
            for line in problems.iter().flat_map(|problem| problem.lines()) {
                println!("       {line}");
            }
        }
        println!("{} passed, {failed} failed", selected.len() - failed);
        ExitCode::from(u8::from(failed > 0))
    }

    /// The mutations (injected bugs) that `scenario` must detect. Empty if `--mutation` is given.
    const fn mistakes(&self, scenario: &Scenario) -> &'static [Mutation] {
        match self.mutation {
            Some(_) => &[],
            None => scenario.detects,
        }
    }

    fn detected(&self, scenario: &Scenario) -> String {
        let names: Vec<_> = self.mistakes(scenario).iter().map(|it| it.name()).collect();
        if names.is_empty() {
            return String::new();
        }
        format!(" (detects {})", names.join(", "))
    }

    /// Runs a scenario without a mutation, and then once with each mutation that it must detect.
    /// Returns a message for each run with an unexpected result.
    fn check(&self, scenario: &Scenario) -> Vec<String> {
        let (mistakes, seed) = (self.mistakes(scenario), self.seed.to_string());
        let arguments = ["scenario", scenario.name, "--seed", &seed];
        let mut pool = ProcessPool::of(None);
        let mutations = mistakes.iter().copied().map(Some).chain([self.mutation]);
        for (key, mutation) in (0..).zip(mutations) {
            pool.spawn(key, &arguments, mutation);
        }
        let problem = |(key, result): (u64, RunResult)| match mistakes.get(key as usize) {
            None => result.failed.then(|| format!("it failed: {}", result.text)),
            Some(_) if result.text.starts_with(UNMET) => None,
            Some(mistake) => Some(format!("it missed `{mistake}`\n{}", result.text)),
        };
        let results = std::iter::from_fn(|| pool.end_one());
        results.filter_map(problem).collect()
    }
}
