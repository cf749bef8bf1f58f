//! Budgets of model tokens.

use std::{collections::BTreeMap, convert::Infallible};

use axum::{
    Router,
    body::Body,
    response::{IntoResponse, Response},
    routing::post,
};
use chancery_client::v1::{BudgetUnit::Tokens, budget_key::Subject};
use chancery_tests::{
    agent::Agent,
    cluster::Cluster,
    gateway::{Caller, Deployment, SECRET, Upstream, text_body},
    until::until,
};
use futures::{StreamExt, future::join_all, stream};
use http::{Uri, header::CONTENT_TYPE};
use serde_json::Value;
use tokio::sync::watch;

use super::{
    Client,
    models::{Api, RESERVATION},
    monthly, put, usage, within_one_period,
};

const STREAMS: u64 = 50;
const LIMIT: u64 = 200 * RESERVATION;
/// Each connection's preset, its host and its APIs.
const PROVIDERS: [(&str, &str, &[Api]); 2] = [
    (
        "openai",
        "api.openai.com",
        &[Api::ChatCompletions, Api::Responses],
    ),
    ("anthropic", "api.anthropic.com", &[Api::Messages]),
];
/// Each agent's name, and the model token usage reported per response (`None`: not reported).
const AGENTS: [(&str, Option<u64>); 3] = [
    ("within", Some(300)),
    ("beyond", Some(3 * RESERVATION)),
    ("unreported", None),
];

/// The number of requests with each label.
type Arrivals = watch::Sender<BTreeMap<String, u64>>;

/// Mocks a model response whose usage is the query's `tokens`. Its body stalls until [`STREAMS`]
/// requests with the same `label` have arrived.
fn respond(api: Api, arrivals: &Arrivals, uri: &Uri, request: &str) -> Response {
    let query = form_urlencoded::parse(uri.query().unwrap().as_bytes());
    let query: BTreeMap<_, _> = query.into_owned().collect();
    let (label, total) = (query["label"].clone(), query["tokens"].parse().ok());
    arrivals.send_modify(|all| *all.entry(label.clone()).or_default() += 1);
    let request: Value = serde_json::from_str(request).unwrap();
    let (content_type, mut first) = match request["stream"] == true {
        true => ("text/event-stream", api.events(total)),
        false => ("application/json", vec![api.response(total).to_string()]),
    };
    let (rest, mut arrivals) = (first.split_off(first.len() / 2), arrivals.subscribe());
    let rest = stream::once(async move {
        drop(arrivals.wait_for(|all| all[&label] >= STREAMS).await);
        stream::iter(rest)
    });
    let chunks = stream::iter(first).chain(rest.flatten());
    let body = Body::from_stream(chunks.map(Ok::<_, Infallible>));
    ([(CONTENT_TYPE, content_type)], body).into_response()
}

fn model_server() -> Upstream {
    let (arrivals, mut router) = (Arrivals::default(), Router::new());
    for api in Api::ALL {
        let arrivals = arrivals.clone();
        let handler =
            move |uri: Uri, body: String| async move { respond(api, &arrivals, &uri, &body) };
        router = router.route(api.path(), post(handler));
    }
    Upstream::serving(router)
}

/// Exhausts an agent's budget with calls of each API, streamed and not, and checks what they cost.
async fn spend(
    deployment: &Deployment,
    (connection, host, apis): (&str, &str, &[Api]),
    (agent, name, reported): (&Agent, &str, Option<u64>),
) {
    let key = monthly(connection, Subject::Agent(agent.id.clone()), Tokens);
    put(deployment, &key, LIMIT).await;
    let (token, prefix) = (
        deployment.token(agent, connection).await,
        format!("/{connection}/{host}"),
    );
    let client = Client::connect(deployment, agent, &token, &prefix).await;
    let label = format!("{connection}-{name}");
    let tokens = reported.map(|it| it.to_string()).unwrap_or_default();
    let callers = (0..STREAMS as usize).map(|number| {
        let (api, is_streamed) = (apis[number / 4 % apis.len()], number / 2 % 2 == 0);
        let target = format!("{}?label={label}&tokens={tokens}", api.path());
        let body = api.request(is_streamed);
        client.of_caller(number).exhaust(move |caller: &Caller| {
            let request = caller.request("POST", &target);
            let request = request.header(CONTENT_TYPE, "application/json");
            request.body(text_body(&body)).unwrap()
        })
    });
    join_all(callers).await;

    let (calls, cost) = (
        deployment.upstream.seen(&label).requests,
        reported.unwrap_or(RESERVATION),
    );
    let (total, bound) = (calls * cost, STREAMS * cost.saturating_sub(RESERVATION));
    let overshoot = total.saturating_sub(LIMIT);
    println!(
        "{label}: {calls} calls of {cost} tokens with {RESERVATION} reserved, {total} of {LIMIT} \
         spent, overshoot {overshoot} of at most {bound}"
    );
    assert!(overshoot <= bound, "{label}: {total} tokens");
    assert!(total + RESERVATION > LIMIT, "{label}: only {total} tokens");
    let operator = deployment.cluster.operator();
    until(&format!("{label} had spent {total}"), || async {
        (usage(&operator, &key).await.spent == total).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "under load or faults: make test-load"]
async fn concurrent_streams_exceed_a_budget_only_by_what_they_use_beyond_their_reservations() {
    within_one_period(async || {
        let (cluster, flags) = (Cluster::of(1).await, ["--max-streams-per-agent=256"]);
        let deployment = Deployment::with_upstream(cluster, model_server(), 2, &flags).await;
        for (name, ..) in PROVIDERS {
            let preset = ["--preset", name];
            deployment.add_connection(name, SECRET, &preset).await;
        }
        let grants = ["connection:openai POST /", "connection:anthropic POST /"];
        let mut agents = Vec::new();
        for (name, reported) in AGENTS {
            agents.push((deployment.agent(name, &grants).await, name, reported));
        }
        let mut cases = Vec::new();
        for (agent, name, reported) in &agents {
            for provider in PROVIDERS {
                cases.push(spend(&deployment, provider, (agent, name, *reported)));
            }
        }
        join_all(cases).await;
    })
    .await;
}
