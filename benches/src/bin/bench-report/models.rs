//! What metering model traffic costs the gateway, beside nginx, which meters nothing.

use std::{convert::Infallible, net::Ipv4Addr, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes},
    routing::post,
};
use chancery_benches::{
    ratio::{Bound::AtMost, Ratio},
    resident::cpu_time,
};
use chancery_testing::free_port;
use chancery_tests::{
    agent::Agent,
    cluster::Cluster,
    gateway::{Caller, Deployment, Upstream},
    until::until,
};
use futures::{StreamExt, future::join_all, stream};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::gateway::{CONNECTIONS, HTTP1, ROUNDS, start_nginx};

const PROMPT_PATH: &str = "/whole/chat/completions";
const STREAM_PATH: &str = "/streamed/chat/completions";
const PROMPT_BYTES: usize = 400_000;
const EVENTS: usize = 300;
const EVENT_INTERVAL: Duration = Duration::from_millis(2);
const INPUT_TOKENS: usize = 1_000;
/// Each agent, with a budget that it does not reach.
const BUDGETS: [[&str; 3]; 2] = [
    ["counted", "1000000M", "tokens/month"],
    ["priced", "1000000", "usd/month"],
];
/// Like the conversation of a coding agent, the prompt has quotes and line breaks to escape.
const PARAGRAPH: &str = "The build fails because the settings are read before the directory exists. This is the function:\n\
    fn load(directory: &Path) -> Result<Settings> {\n    let text = fs::read_to_string(directory.join(\"settings.toml\"))?;\n    \
    Ok(toml::from_str(&text)?)\n}\n";

/// One way to the model server, and the process whose CPU time counts.
struct Route {
    name: &'static str,
    pid: u32,
    callers: Vec<Caller>,
    /// `None` for nginx.
    agent: Option<Agent>,
}

impl Route {
    /// Microseconds of CPU time for a call. Each connection makes `calls`.
    async fn measure(
        &self,
        deployment: &Deployment,
        path: &str,
        body: &Bytes,
        calls: usize,
    ) -> f64 {
        // The whole benchmark can outlast a token.
        let token = match &self.agent {
            Some(agent) => deployment.token(agent, "api").await,
            None => String::new(),
        };
        let callers = self.callers.iter().map(|it| it.with_token(&token));
        let pid = self.pid.to_string();
        let before = cpu_time(&pid);
        let each = callers.map(|caller| async move {
            for _ in 0..calls {
                let request = caller
                    .request("POST", path)
                    .header("content-type", "application/json");
                caller
                    .fetch(request.body(Body::from(body.clone())).unwrap())
                    .await
                    .assert_ok();
            }
        });
        join_all(each).await;
        (cpu_time(&pid) - before).as_secs_f64() * 1e6 / (calls * CONNECTIONS) as f64
    }
}

/// The gateway's CPU time for large prompts and for streams, under a token and a money budget.
pub async fn model_traffic() -> Vec<Ratio> {
    println!("model traffic");
    let deployment = Deployment::with_upstream(Cluster::of(1).await, model_server(), 1, &[]).await;
    let (gateway, front) = (
        &deployment.gateways[0],
        (Ipv4Addr::LOCALHOST, free_port()).into(),
    );
    // As for a model API: requests stay in memory, and each event is passed on at once.
    let nginx = start_nginx(
        &deployment,
        front,
        "client_body_buffer_size 1m; proxy_buffering off;",
    );
    let callers = (0..CONNECTIONS).map(|_| async {
        let tcp = until("nginx listened", || async {
            TcpStream::connect(front).await.ok()
        });
        Caller::over_tls(tcp.await, HTTP1, &deployment.upstream.root)
            .await
            .unwrap()
    });
    let mut routes = vec![Route {
        name: "nginx",
        pid: nginx.0.id(),
        callers: join_all(callers).await,
        agent: None,
    }];
    deployment.succeed(&["price", "set", "api", "model", "1.25", "10"]);
    for [name, limit, unit] in BUDGETS {
        let agent = deployment.agent(name, &["connection:api POST /"]).await;
        deployment.succeed(&["budget", "set", name, "api", limit, unit]);
        let mut callers = Vec::new();
        let (identity, token) = (agent.identity(), deployment.token(&agent, "api").await);
        for _ in 0..CONNECTIONS {
            callers.push(
                Caller::connect_http1(gateway, Some(&identity), &token, &format!("/api/{HTTP1}"))
                    .await,
            );
        }
        until("the budget applied", || async {
            (callers[0].post("/batches", "{}").await.reason() == Some("USAGE_NOT_COUNTABLE"))
                .then_some(())
        })
        .await;
        routes.push(Route {
            name,
            pid: gateway.pid().unwrap(),
            callers,
            agent: Some(agent),
        });
    }
    let prompts = compare(
        &deployment,
        &routes,
        PROMPT_PATH,
        request(PROMPT_BYTES, false),
        100,
    )
    .await;
    let streams = compare(&deployment, &routes, STREAM_PATH, request(1, true), 8).await;
    let calls = BUDGETS.len() * CONNECTIONS * (2 + ROUNDS * (100 + 8));
    let metered = gateway.counter("chancery_gateway_model_tokens_total").await;
    assert_eq!(metered as usize, calls * (INPUT_TOKENS + EVENTS));
    let per_nginx = |rounds: &[Vec<f64>], route: usize| -> Vec<f64> {
        rounds.iter().map(|round| round[route] / round[0]).collect()
    };
    vec![
        Ratio::of(
            "gateway_prompt_cpu_per_nginx",
            "gateway's CPU time for a 400 KB prompt under a token budget / nginx's",
            AtMost(1.6),
            per_nginx(&prompts, 1),
        ),
        Ratio::of(
            "gateway_priced_prompt_cpu_per_nginx",
            "the same under a money budget",
            AtMost(1.6),
            per_nginx(&prompts, 2),
        ),
        Ratio::of(
            "gateway_stream_cpu_per_nginx",
            "gateway's CPU time for a paced stream of 300 events under a token budget / nginx's",
            AtMost(1.6),
            per_nginx(&streams, 1),
        ),
        Ratio::of(
            "gateway_priced_stream_cpu_per_nginx",
            "the same under a money budget",
            AtMost(1.6),
            per_nginx(&streams, 2),
        ),
    ]
}

/// The cost on each route in each round, after one call on each connection to warm up.
async fn compare(
    deployment: &Deployment,
    routes: &[Route],
    path: &str,
    body: Bytes,
    calls: usize,
) -> Vec<Vec<f64>> {
    join_all(
        routes
            .iter()
            .map(|route| route.measure(deployment, path, &body, 1)),
    )
    .await;
    let mut rounds = vec![Vec::new(); ROUNDS];
    for round in &mut rounds {
        for route in routes {
            let cost = route.measure(deployment, path, &body, calls).await;
            println!("  {path}, {}: {cost:.0} µs of CPU", route.name);
            round.push(cost);
        }
    }
    rounds
}

/// A streamed request does not ask for usage, so the gateway also has to filter its events.
fn request(bytes: usize, is_streamed: bool) -> Bytes {
    let message = json!({ "role": "user", "content": PARAGRAPH.repeat(8) });
    let count = bytes.div_ceil(message.to_string().len());
    let body = json!({ "model": "model", "stream": is_streamed, "messages": vec![message; count] });
    body.to_string().into()
}

fn model_server() -> Upstream {
    let completion = |choices: Value, usage: Value| {
        json!({
            "id": "chatcmpl-0123456789abcdefghijklmnopqrs", "object": "chat.completion.chunk",
            "created": 1_800_000_000, "model": "model", "service_tier": "default",
            "choices": choices, "usage": usage,
        })
    };
    let word = json!([{ "index": 0, "delta": { "content": " word" }, "finish_reason": null }]);
    let last = completion(
        json!([]),
        json!({ "prompt_tokens": INPUT_TOKENS, "completion_tokens": EVENTS }),
    );
    let mut events =
        vec![Bytes::from(format!("data: {}\n\n", completion(word, Value::Null))); EVENTS];
    events.push(format!("data: {last}\n\ndata: [DONE]\n\n").into());
    let streamed = move |_: Bytes| async move {
        let paced = stream::iter(events).then(|event| async move {
            tokio::time::sleep(EVENT_INTERVAL).await;
            Ok::<_, Infallible>(event)
        });
        (
            [("content-type", "text/event-stream")],
            Body::from_stream(paced),
        )
    };
    let whole = move |_: Bytes| async move { axum::Json(last) };
    Upstream::serving(
        Router::new()
            .route(PROMPT_PATH, post(whole))
            .route(STREAM_PATH, post(streamed)),
    )
}
