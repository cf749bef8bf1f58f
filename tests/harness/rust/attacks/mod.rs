//! Attacks on a three-node cluster with stolen or forged secrets, identity provider tokens,
//! certificates and keys. `make drill NAME=attacks` prints each outcome and the totals.

mod callers;
mod certificates;
mod delegation;
mod grants;
mod people;
mod platforms;
mod possession;
mod scene;
mod secrets;
mod tokens;
mod transactions;

use std::fmt::Debug;

use chancery_client::Error;

use scene::Fixture;

/// The outcomes of all attacks.
#[derive(Debug, Default)]
pub struct Report {
    /// How many attacks were refused.
    pub passed: usize,
    /// The attacks that succeeded, or were refused for an unexpected reason.
    pub failed: Vec<String>,
}

/// Runs all attacks. Legitimate requests run as controls, so that a cluster that refuses everything
/// does not pass.
pub async fn run() -> Report {
    let scene = Fixture::set().await;
    let mut report = Report::default();
    secrets::run(&scene, &mut report).await;
    platforms::run(&scene, &mut report).await;
    certificates::run(&scene, &mut report).await;
    tokens::run(&scene, &mut report).await;
    grants::run(&scene, &mut report).await;
    possession::run(&scene, &mut report).await;
    transactions::run(&scene, &mut report).await;
    delegation::run(&scene, &mut report).await;
    people::run(&scene, &mut report).await;
    callers::run(&scene, &mut report).await;
    report
}

impl Report {
    /// Records whether the attack `what` was refused with `reason`.
    fn refused<T: Debug>(&mut self, what: &str, reason: &str, answer: &Result<T, Error>) {
        let given = match answer {
            Err(Error::Refused(refusal)) => Some(&*refusal.reason),
            Err(Error::Unavailable { refusal, .. }) => refusal.as_ref().map(|it| &*it.reason),
            _ => None,
        };
        self.holds(what, given == Some(reason), &|| {
            format!("expected {reason}, and it was answered {answer:?}")
        });
    }

    fn holds(&mut self, what: &str, holds: bool, why: &dyn Fn() -> String) {
        if holds {
            println!("refused  {what}");
            self.passed += 1;
        } else {
            let why = why();
            println!("FAILED   {what}: {why}");
            self.failed.push(format!("{what}: {why}"));
        }
    }
}
