//! Property tests for the invariants ("laws") of suspension, approval and limits in
//! `docs/concepts/laws.md`. They are checked after every step of a random sequence of commands,
//! called a history. The modules `commands` and `runs` generate the steps, and `access` computes
//! who can obtain which access. `model`, `approvals`, `limits`, `accounts`, `people` and `calls`
//! state the laws only in terms of that access.
//!
//! Set `CHANCERY_HISTORIES=20000` to check more histories.

mod access;
mod accounts;
mod approvals;
mod calls;
pub mod cluster;
mod commands;
mod limits;
mod model;
mod people;
mod runs;
mod sources;

use std::{cell::RefCell, collections::BTreeSet};

use proptest::{
    collection::vec,
    prelude::*,
    test_runner::{RngAlgorithm, TestRng, TestRunner},
};

use crate::support::histories::config;
use cluster::Cluster;
use commands::{Generator, Step};
use model::Model;

type Draw = fn(&mut Generator<'_>) -> Vec<Step>;

/// Runs one history, and adds the names of the commands that were carried out to `accepted`.
fn run(
    start: &Cluster,
    seeds: &[u64],
    draw: Draw,
    accepted: &mut BTreeSet<&'static str>,
) -> Result<(), String> {
    let mut cluster = start.clone();
    let mut model = Model::default();
    let mut backup = (cluster.clone(), model.clone());
    let mut trace = Vec::new();
    for seed in seeds {
        for step in draw(&mut Generator::new(*seed, &cluster)) {
            match step {
                Step::Pass(ms) => {
                    trace.push(format!("{ms} ms pass"));
                    cluster.now_ms += ms;
                }
                Step::BackUp => {
                    trace.push("back up".to_owned());
                    backup = (cluster.clone(), model.clone());
                }
                Step::Restore(operator) => {
                    trace.push(format!("{operator} restores"));
                    (cluster, model) = backup.clone();
                    cluster.restore(operator);
                    model.restored(&cluster, operator);
                }
                Step::Send(request) => {
                    let before = cluster.clone();
                    let outcome = cluster.send_checked(&request);
                    if outcome.is_ok() {
                        accepted.insert(request.command.name());
                    }
                    trace.push(format!(
                        "{}: {request} -> {outcome:?}",
                        cluster.state.revision()
                    ));
                    let checked = model.check(&before, &request, &outcome, &cluster);
                    checked.map_err(|law| format!("{}\n{law}", trace.join("\n")))?;
                }
            }
        }
    }
    Ok(())
}

/// Checks the laws on `histories` random command sequences, and panics on a violation. Returns the
/// names of the commands that were accepted.
fn explore(start: &Cluster, histories: u32, draw: Draw) -> BTreeSet<&'static str> {
    let longer = std::env::var("CHANCERY_HISTORIES").map(|it| it.parse().unwrap());
    let rng = TestRng::deterministic_rng(RngAlgorithm::ChaCha);
    let mut runner = TestRunner::new_with_rng(config(longer.unwrap_or(histories)), rng);
    let accepted = RefCell::new(BTreeSet::new());
    let outcome = runner.run(&vec(any::<u64>().no_shrink(), 0..100), |seeds| {
        run(start, &seeds, draw, &mut accepted.borrow_mut()).map_err(TestCaseError::fail)
    });
    if let Err(failure) = outcome {
        panic!("{failure}");
    }
    accepted.into_inner()
}

fn search(start: &Cluster, histories: u32) {
    let accepted = explore(start, histories, |it| it.steps());
    let drawn = start.samples.iter().map(|sample| &sample.command);
    let drawn = drawn.filter(|command| commands::has_generator(command));
    let mut missing: Vec<_> = drawn.map(|command| command.name()).collect();
    missing.retain(|name| !accepted.contains(name));
    if !start.state.settings().unwrap().two_person_approval {
        missing.retain(|name| !["APPROVE", "DECLINE"].contains(name));
    }
    assert!(missing.is_empty(), "never carried out: {missing:?}");
}

#[test]
fn no_sequence_of_commands_gets_around_a_suspension() {
    search(&Cluster::new(false), 150);
}

#[test]
fn no_sequence_of_commands_gets_around_two_person_approval() {
    search(&Cluster::new(true), 90);
}

#[test]
fn no_team_gets_around_a_budget_a_throttle_or_a_pending_change() {
    for two_person_approval in [false, true] {
        let start = Cluster::new(two_person_approval);
        let accepted = explore(&start, 40, |it| it.team_steps());
        assert!(accepted.contains("SLOW_AGENT") && accepted.contains("PUT_BUDGET"));
    }
}

#[test]
fn no_sequence_of_commands_detaches_a_run_from_its_person_or_reuses_an_approval() {
    for two_person_approval in [false, true] {
        let start = Cluster::with_people(two_person_approval);
        let accepted = explore(&start, 40, |it| it.run_steps());
        let names = "LOG_IN CONFIRM_PEOPLE APPROVE_CALL DECLINE_CALL CLAIM_CALL RELEASE_CALL \
                     REPORT_CALL NOTE_PEOPLE EXPOSE_KEY";
        let missing: Vec<_> = (names.split(' ').filter(|it| !accepted.contains(it))).collect();
        assert!(missing.is_empty(), "never carried out: {missing:?}");
    }
}
