//! Once a budget or a throttle is reported as enforced, gateways obey it, even under faults.

use std::{cell::Cell, time::Duration};

use chancery_client::v1;
use chancery_tests::{
    agent::Agent,
    cluster::{Cluster, long_retries},
    gateway::{Caller, Deployment},
    until::until,
};
use rustix::process::Signal;

const GRANT: &str = "connection:api GET /";

async fn forwarded_of_ten(caller: &Caller) -> usize {
    let mut forwarded = 0;
    for _ in 0..10 {
        forwarded += usize::from(caller.get("/small").await.status.is_success());
    }
    forwarded
}

/// Calls until the gateway refuses for `reason`. It may be unavailable for a moment in between.
async fn forwarded_until_refused(caller: &Caller, reason: &str) -> usize {
    let forwarded = Cell::new(0);
    let is_refused = || async {
        let answer = caller.get("/small").await;
        forwarded.set(forwarded.get() + usize::from(answer.status.is_success()));
        // Ten calls are more than any limit here allows.
        (answer.reason() == Some(reason) || forwarded.get() == 10).then_some(())
    };
    until("the gateway reached the limit", is_refused).await;
    forwarded.get()
}

/// Sets a call budget and waits until the cluster reports it as enforced at the gateways. Avoids
/// the CLI, which would also poll the gateways directly.
async fn enforce_budget(deployment: &Deployment, node: usize, agent: &Agent, limit: u64) {
    let operator = deployment
        .cluster
        .operator_at(node)
        .with_retry(long_retries());
    let key = Some(v1::BudgetKey {
        connection: "api".to_owned(),
        subject: Some(v1::budget_key::Subject::Agent(agent.id.clone())),
        unit: v1::BudgetUnit::Calls.into(),
        period: v1::BudgetPeriod::Month.into(),
    });
    let put = operator.put_budget(v1::PutBudgetRequest {
        meta: None,
        key,
        limit,
        ..Default::default()
    });
    let request = v1::AwaitGatewaysRequest {
        consistency_token: put.await.unwrap().committed.unwrap().consistency_token,
        wait_at_most: Duration::from_secs(1).try_into().ok(),
    };
    let enforced = || async {
        operator
            .await_gateways(request.clone())
            .await
            .ok()
            .filter(|it| it.enforced)
    };
    until("the budget was enforced", enforced).await;
}

#[tokio::test]
async fn an_enforced_budget_holds_whichever_node_is_paused() {
    let deployment = Deployment::on(Cluster::of(3).await, 1, &[]).await;
    let mut callers = Vec::new();
    for name in ["a", "b", "c"] {
        let agent = deployment.agent(name, &[GRANT]).await;
        callers.push((deployment.caller(0, &agent, "api").await, agent));
    }
    for (silent, (caller, agent)) in callers.iter().enumerate() {
        let node = &deployment.cluster.nodes[silent];
        node.signal(Signal::STOP);
        enforce_budget(&deployment, (silent + 1) % 3, agent, 2).await;
        deployment.gateways[0].ready().await;
        // The monthly budget may reset during the test, so allow twice the limit.
        let forwarded = forwarded_until_refused(caller, "BUDGET_EXHAUSTED").await;
        assert!((2..=4).contains(&forwarded), "node {silent}: {forwarded}");
        node.signal(Signal::CONT);
        deployment.cluster.serving(silent).await;
    }
}

#[tokio::test]
async fn a_throttle_reported_as_enforced_holds_even_at_a_partitioned_gateway() {
    let deployment = Deployment::start(&[]).await;
    let agent = deployment.agent("a", &[GRANT]).await;
    // Wait out the verifier leases that a newly started node must assume to exist.
    deployment.succeed(&["revoke", "a", "--reason=test"]);
    let caller = deployment.caller(0, &agent, "api").await;
    assert_eq!(forwarded_of_ten(&caller).await, 10);
    deployment.gateways[0].cut_off();
    let shown = deployment.json(&["slow", "a", "--to=1", "--until=gateways", "--at-most=60"]);
    assert_eq!(shown["committed"]["gateways"], true);
    assert!(forwarded_of_ten(&caller).await <= 1);
    deployment.gateways[0].heal();
    deployment.gateways[0].ready().await;
    assert_eq!(forwarded_until_refused(&caller, "AGENT_THROTTLED").await, 1);
}
