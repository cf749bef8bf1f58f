//! Budgets hold across gateways, concurrent callers and faults. The tests count what arrives at the
//! upstream server, and print the figures that the docs state.

pub(super) mod calls;
mod metering;
mod models;
mod streams;
mod tokens;

use std::{
    panic::{AssertUnwindSafe, resume_unwind},
    time::Duration,
};

use axum::body::Body;
use chancery_client::v1::{self, budget_key::Subject};
use chancery_connection::GatewayStatus;
use chancery_tests::{
    agent::Agent,
    gateway::{Answer, Caller, Deployment, read_to_end},
    nemesis::recorder::revision,
    seeded_activity::{DAY_S, now},
    until::until,
};
use futures::FutureExt;
use http::Request;

const EXHAUSTED: &str = "BUDGET_EXHAUSTED";
const RESERVED: &str = "BUDGET_RESERVED";
const BACKOFF: Duration = Duration::from_millis(200);
/// How long one call is retried before the test fails.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

/// Runs a test, and runs it again if it failed across midnight UTC, when a month may have ended.
pub(super) async fn within_one_period(test: impl AsyncFn()) {
    let day = now() / DAY_S;
    match AssertUnwindSafe(test()).catch_unwind().await {
        Ok(()) => {}
        Err(panic) if now() / DAY_S == day => resume_unwind(panic),
        Err(_) => test().await,
    }
}

fn monthly(connection: &str, subject: Subject, unit: v1::BudgetUnit) -> v1::BudgetKey {
    v1::BudgetKey {
        connection: connection.to_owned(),
        subject: Some(subject),
        unit: unit.into(),
        period: v1::BudgetPeriod::Month.into(),
    }
}

/// Sets a budget, and waits until every gateway has it. One of tokens reserves what a call requests,
/// which makes every charge a known number.
async fn put(deployment: &Deployment, key: &v1::BudgetKey, limit: u64) {
    let request = v1::PutBudgetRequest {
        meta: None,
        key: Some(key.clone()),
        limit,
        reservation: (key.unit() == v1::BudgetUnit::Tokens)
            .then_some(v1::ReservationRule::Requested.into()),
    };
    let response = deployment.cluster.operator().send(request).await;
    let committed = response.unwrap().committed.unwrap();
    let changed = revision(&committed.consistency_token).unwrap();
    for gateway in &deployment.gateways {
        let (registration, address) = (gateway.registration(), gateway.address.to_string());
        until("the gateway had the budget", || async {
            let status = GatewayStatus::fetch(&registration, &address).await.ok()?;
            (status.state_revision >= changed).then_some(())
        })
        .await;
    }
}

async fn usage(operator: &chancery_client::Client, key: &v1::BudgetKey) -> v1::BudgetUsage {
    let listed = operator.list_budgets(v1::ListBudgetsRequest::default());
    let mut budgets = listed.await.unwrap().budgets.into_iter();
    let budget = budgets.find(|it| it.key.as_ref() == Some(key));
    budget.unwrap().usage.unwrap()
}

/// A client with a connection to every gateway, which uses one until that one fails.
#[derive(Clone)]
struct Client {
    gateways: Vec<Caller>,
    current: usize,
}

impl Client {
    /// Connects to every gateway, for requests whose targets begin with `prefix`.
    async fn connect(deployment: &Deployment, agent: &Agent, token: &str, prefix: &str) -> Self {
        let (identity, mut gateways) = (agent.identity(), Vec::new());
        for gateway in &deployment.gateways {
            gateways.push(Caller::connect(gateway, Some(&identity), token, prefix).await);
        }
        Self {
            gateways,
            current: 0,
        }
    }

    /// A clone of this client that starts at gateway `number` modulo the number of gateways.
    fn of_caller(&self, number: usize) -> Self {
        Self {
            gateways: self.gateways.clone(),
            current: number % self.gateways.len(),
        }
    }

    /// Retries a request until it succeeds, or is refused because a budget is exhausted.
    async fn call(&mut self, request: impl Fn(&Caller) -> Request<Body>) -> Result<(), Answer> {
        let attempts = async {
            loop {
                let caller = &self.gateways[self.current];
                match attempt(caller, request(caller)).await {
                    Some(answer) if answer.reason() == Some(EXHAUSTED) => return Err(answer),
                    Some(answer) if answer.reason() == Some(RESERVED) => {}
                    Some(answer) if !answer.status.is_server_error() => {
                        answer.assert_ok();
                        return Ok(());
                    }
                    _ => self.current = (self.current + 1) % self.gateways.len(),
                }
                tokio::time::sleep(BACKOFF).await;
            }
        };
        let outcome = tokio::time::timeout(RETRY_TIMEOUT, attempts).await;
        outcome.expect("a call neither succeeded nor found its budget exhausted")
    }

    /// Repeats a request until a budget is exhausted, and returns how often it succeeded.
    async fn exhaust(mut self, request: impl Fn(&Caller) -> Request<Body>) -> u64 {
        let mut succeeded = 0;
        while self.call(&request).await.is_ok() {
            succeeded += 1;
        }
        succeeded
    }
}

/// Sends a request once and reads the response. Returns `None` if the connection or stream fails.
async fn attempt(caller: &Caller, request: Request<Body>) -> Option<Answer> {
    let (head, body) = caller.send(request).await.ok()?.into_parts();
    Some(Answer {
        status: head.status,
        headers: head.headers,
        body: String::from_utf8_lossy(&read_to_end(body).await.ok()?).into(),
    })
}
