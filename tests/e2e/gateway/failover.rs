//! The agent's proxy retries at another gateway if a request certainly never reached the upstream.

use chancery_tests::{
    cluster::Cluster,
    gateway::{Deployment, Program, next_chunk, read_to_end},
    until::until,
};
use rustix::process::Signal;

const GRANT: &str = "connection:api ANY /";

#[tokio::test]
async fn calls_avoid_a_gateway_that_cannot_reach_the_api() {
    let mut deployment = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    deployment.agent("a", &[GRANT]).await;
    let mut flags = deployment.flags();
    flags.retain(|flag| !flag.starts_with("--upstream-ca"));
    deployment.gateways[0].kill();
    deployment.gateways[0].start(&flags).await;
    let program = Program::of_agent(&deployment, "a");
    // The second body is larger than what the proxy keeps for a retry.
    for (host, bytes) in [("api.test", 10), ("http1.test", 3_000_000)] {
        let (caller, body) = (program.connect(host).await, "x".repeat(bytes));
        for _ in 0..4 {
            let answer = caller.post("/upload?label=a", &body).await;
            assert_eq!(answer.assert_ok().body, bytes.to_string());
        }
    }
    assert_eq!(deployment.upstream.seen("a").requests, 8);
    let metrics = deployment.gateways[0].metrics().await;
    let once_for_each_host = r#"upstream_failures_total{connection="api",outcome="unreachable"} 2"#;
    assert!(metrics.contains(once_for_each_host), "{metrics}");
    assert!(metrics.contains("call_records_lost_total 0"), "{metrics}");
}

#[tokio::test]
async fn no_call_fails_while_a_gateway_drains_and_an_interrupt_ends_the_drain() {
    let mut deployment = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    let agent = deployment.agent("a", &[GRANT]).await;
    let program = Program::of_agent(&deployment, "a");
    let caller = program.connect("api.test").await;
    let direct = deployment.caller(0, &agent, "api").await;
    let mut events = direct.open("/sse").await;
    let gateway = &deployment.gateways[0];
    for number in 0..40 {
        if number == 4 {
            gateway.signal(Signal::TERM);
        }
        caller.post("/upload?label=a", "data").await.assert_ok();
    }
    assert_eq!(deployment.upstream.seen("a").requests, 40);
    until("it drained", || async { gateway.status().await.err() }).await;
    deployment.upstream.tick();
    assert!(next_chunk(&mut events).await.unwrap().is_some());
    gateway.signal(Signal::INT);
    assert!(read_to_end(events).await.is_err());
    assert_eq!(deployment.gateways[0].wait().await, Some(0));
}
