//! Budgets of calls.

use axum::body::Body;
use chancery_client::v1::{self, BudgetUnit::Calls, budget_key::Subject};
use chancery_tests::{
    agent::{Agent, OWNER},
    cluster::Cluster,
    gateway::{Caller, Deployment, SECRET},
    seeded_activity::now,
    until::until,
};
use http::Request;
use tokio::task::JoinSet;

use super::{Client, EXHAUSTED, attempt, monthly, put, usage, within_one_period};

const LIMIT: u64 = 10_000;
const CALLERS: usize = 200;
const LABEL: &str = "budgeted";

/// A request that the upstream server counts, and answers with one byte.
fn counted(caller: &Caller) -> Request<Body> {
    let request = caller.request("GET", &format!("/upload?label={LABEL}"));
    request.body(Body::empty()).unwrap()
}

fn arrived(deployment: &Deployment) -> u64 {
    deployment.upstream.seen(LABEL).requests
}

/// Three nodes, three gateways, and callers that spend one agent's budget.
struct Load {
    callers: JoinSet<u64>,
    client: Client,
    key: v1::BudgetKey,
    deployment: Deployment,
}

impl Load {
    async fn start() -> Self {
        let streams = format!("--max-streams-per-agent={}", 2 * CALLERS);
        let deployment = Deployment::on(Cluster::of(3).await, 3, &[&streams]).await;
        let preset = ["--preset=openai"];
        deployment.add_connection("openai", SECRET, &preset).await;
        let agent = deployment.agent("a", &["connection:openai GET /"]).await;
        let key = monthly("openai", Subject::Agent(agent.id.clone()), Calls);
        put(&deployment, &key, LIMIT).await;
        let token = deployment.token(&agent, "openai").await;
        let client = Client::connect(&deployment, &agent, &token, "/openai/api.openai.com").await;
        let callers = (0..CALLERS).map(|number| client.of_caller(number).exhaust(counted));
        Self {
            callers: callers.collect(),
            client,
            key,
            deployment,
        }
    }

    async fn reach(&self, calls: u64) {
        until(&format!("{calls} calls had arrived"), || async {
            (arrived(&self.deployment) >= calls).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn concurrent_callers_at_three_gateways_get_exactly_the_budgeted_calls() {
    within_one_period(async || {
        let load = Load::start().await;
        let succeeded: u64 = load.callers.join_all().await.iter().sum();
        assert_eq!((succeeded, arrived(&load.deployment)), (LIMIT, LIMIT));

        let operator = load.deployment.cluster.operator();
        let spent = until("all calls were reported", || async {
            Some(usage(&operator, &load.key).await).filter(|usage| usage.left == 0)
        })
        .await;
        assert_eq!((spent.spent, spent.leased), (LIMIT, 0));
        for caller in &load.client.gateways {
            let refusal = caller.fetch(counted(caller)).await;
            let error = &refusal.assert_refused(429, EXHAUSTED).json()["error"];
            assert_eq!(error["code"], "budget_exhausted", "{refusal:?}");
            let message = error["message"].as_str().unwrap();
            assert!(message.contains("-01T00:00:00Z"), "{message}");
            let retry_after = refusal.headers["retry-after"].to_str().unwrap();
            let resets = now() + retry_after.parse::<u64>().unwrap();
            assert!(
                resets.abs_diff(spent.resets_ms / 1_000) < 120,
                "{refusal:?}"
            );
        }
        until("there was a finding", || async {
            let listed = operator.list_findings(v1::ListFindingsRequest::default());
            let findings = listed.await.unwrap().findings;
            findings.into_iter().find(|it| it.signal == "budget")
        })
        .await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn a_budget_is_not_exceeded_when_gateways_and_the_leader_fail() {
    within_one_period(async || {
        let mut load = Load::start().await;
        load.reach(1_000).await;
        load.deployment.gateways[2].kill();
        load.reach(2_000).await;
        load.deployment.gateways[1].cut_off();
        let leader = load.deployment.cluster.leader(&[0, 1, 2]).await;
        load.reach(3_000).await;
        load.deployment.cluster.nodes[leader].kill();

        // Callers would keep retrying, because the lost gateways' budget slices stay leased for a
        // minute.
        let (operator, healthy) = (load.deployment.cluster.operator(), &load.client.gateways[0]);
        let last = until("only the slices of lost gateways were left", || async {
            let usage = Some(usage(&operator, &load.key).await)
                .filter(|usage| usage.left <= usage.leased)?;
            (attempt(healthy, counted(healthy)).await?.status == 429).then_some(usage)
        })
        .await;
        load.callers.abort_all();
        while let Some(ended) = load.callers.join_next().await {
            assert!(
                !ended.is_err_and(|error| error.is_panic()),
                "a caller failed"
            );
        }
        for gateway in &mut load.deployment.gateways {
            gateway.kill();
        }
        let arrived = load.deployment.upstream.settled(LABEL).await.requests;
        assert!(arrived <= LIMIT, "{arrived} calls arrived: {last:?}");
        println!(
            "{arrived} of {LIMIT} calls arrived, {} fewer: {last:?}",
            LIMIT - arrived
        );
    })
    .await;
}

/// A token with which `helper` acts for `lead`.
pub(in crate::gateway) async fn delegated(
    cluster: &Cluster,
    lead: &Agent,
    helper: &Agent,
) -> String {
    let request = v1::MintRequest {
        audience: "connection:api".to_owned(),
        ..v1::MintRequest::default()
    };
    let offer = v1::MintRequest {
        may_act: helper.id.clone(),
        ..request.clone()
    };
    let offer = lead.at(cluster, &[0]).mint(offer).await.unwrap();
    let helper = helper.at(cluster, &[0]);
    helper.exchange(&offer.token, request).await.unwrap().token
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forwarded_call_counts_against_its_delegator_and_its_owner() {
    within_one_period(async || {
        let mut deployment = Deployment::start(&[]).await;
        let lead = deployment.agent("lead", &["connection:api GET /"]).await;
        let helper = deployment.agent("helper", &["connection:api GET /"]).await;
        let of_lead = monthly("api", Subject::Agent(lead.id.clone()), Calls);
        let of_owner = monthly("api", Subject::Owner(OWNER.to_owned()), Calls);
        put(&deployment, &of_lead, 2).await;
        put(&deployment, &of_owner, 5).await;
        let mut clients = Vec::new();
        for (agent, token) in [
            (&lead, deployment.token(&lead, "api").await),
            (
                &helper,
                delegated(&deployment.cluster, &lead, &helper).await,
            ),
            (&helper, deployment.token(&helper, "api").await),
        ] {
            clients.push(Client::connect(&deployment, agent, &token, "/api/api.test").await);
        }
        let [as_lead, for_lead, mut as_helper] = [0, 1, 2].map(|index| clients[index].clone());

        // Neither this refusal nor those of the lead's budget cost anything.
        let refused = as_lead.gateways[0].post("/upload", "").await;
        refused.assert_refused(403, "CALL_NOT_GRANTED");
        assert_eq!(for_lead.exhaust(counted).await, 2);
        assert_eq!(as_lead.exhaust(counted).await, 0);
        assert_eq!(as_helper.clone().exhaust(counted).await, 3);
        assert_eq!(arrived(&deployment), 5);

        put(&deployment, &of_owner, LIMIT).await;
        let operator = deployment.cluster.operator();
        as_helper.call(counted).await.unwrap();
        while usage(&operator, &of_owner).await.leased == 0 {
            as_helper.call(counted).await.unwrap();
        }
        assert_eq!(deployment.gateways[0].stop().await, Some(0));
        let (returned, arrived) = (usage(&operator, &of_owner).await, arrived(&deployment));
        assert_eq!(
            (returned.spent, returned.leased, returned.left),
            (arrived, 0, LIMIT - arrived)
        );
    })
    .await;
}
