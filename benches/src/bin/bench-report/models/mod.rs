//! What model traffic costs the gateway and the proxy of `agent run`, beside one hop of nginx, which
//! meters nothing, and beside LiteLLM.
//!
//! `CHANCERY_COMPARED` may list other `chancery` binaries, separated by colons. Their two hops take part
//! in the same rounds.

mod litellm;
mod mock;
mod processes;
mod route;

use std::{env, fs, net::Ipv4Addr, path::Path};

use axum::body::Bytes;
use chancery_benches::ratio::{
    Bound::{self, AtLeast, AtMost},
    Ratio, median,
};
use chancery_testing::free_port;
use chancery_tests::{
    agent::Agent,
    chancery::Build,
    cluster::Cluster,
    gateway::{Deployment, SECRET},
    until::until,
};

use self::{
    mock::{MODEL, PROMPT_BYTES, TOKENS},
    route::{KEY_VARIABLE, MODELS, Route},
};
use crate::gateway::{HTTP1, HTTP2, ROUNDS, start_nginx};

/// Budgets that are not reached.
const TOKEN_BUDGET: [&str; 2] = ["1000000M", "tokens/month"];
const MONEY_BUDGET: [&str; 2] = ["1000000", "usd/month"];
/// The agent with a path rule and a token budget, which every compared binary has.
const COUNTED: &str = "counted";

const NGINX: &str = "nginx";
const GATEWAY: &str = "Gateway, token budget";
const PRICED_GATEWAY: &str = "Gateway, money budget";
const BOTH: &str = "Both hops, token budget";
const BOTH_HTTP2: &str = "Both hops, token budget, HTTP/2 to the provider";
const BOTH_RULES: &str = "Both hops, money budget, operation rules";
const ISOLATED: &str = "Both hops, money budget, operation rules, `--isolate`";
const LITELLM: &str = "LiteLLM, money budget, without its database";

/// Each route's name, and in each round the microseconds of each of its hops.
struct Costs(Vec<(String, Vec<Vec<f64>>)>);

/// The CPU time for large prompts and for streams. Writes a table of all routes to `models.md`.
pub async fn model_traffic(out: &Path) -> Vec<Ratio> {
    println!("model traffic");
    let ours = deploy(Build::this()).await;
    let others = compared().await;
    let (litellm, root) = (litellm::start(&ours).await, &ours.upstream.root);
    let front = (Ipv4Addr::LOCALHOST, free_port()).into();
    // As for a model API: requests stay in memory, and each event is passed on at once.
    let nginx = start_nginx(
        &ours,
        front,
        "client_body_buffer_size 1m; proxy_buffering off;",
    );
    let mut routes = vec![Route::through(NGINX, nginx.0.id(), front, root, "").await];
    routes.extend(own_routes(&ours).await);
    for (name, deployment) in &others {
        routes.push(Route::both_hops(name, deployment, COUNTED, HTTP1).await);
    }
    let (prompt, stream) = (mock::request(PROMPT_BYTES, false), mock::request(1, true));
    if let Some((process, address)) = &litellm {
        let mut route = Route::through(LITELLM, process.0.id(), *address, root, litellm::KEY).await;
        until("LiteLLM enforced a budget", || async {
            let answer = route.call_with(litellm::SMALL_KEY, &prompt).await;
            (answer.status.is_client_error() && answer.body.contains("udget")).then_some(())
        })
        .await;
        route.prompts = 1;
        routes.push(route);
    }

    let prompts = Costs::measure("prompt", &mut routes, &prompt, |it| it.prompts).await;
    let sources = Costs::measure("source", &mut routes, &mock::source_code(1), |it| {
        it.prompts
    })
    .await;
    let streams = Costs::measure("stream", &mut routes, &stream, |_| 1).await;
    let gateway = &ours.gateways[0];
    let metered = routes
        .iter()
        .filter(|it| it.has_hop(gateway.pid().unwrap()));
    let calls: usize = metered.map(|it| it.calls).sum();
    let tokens = gateway.counter("chancery_gateway_model_tokens_total").await;
    assert_eq!(tokens as usize, calls * TOKENS);
    routes.into_iter().for_each(Route::finish);

    let page = format!(
        "{}\n{}\n{}",
        prompts.table("A 400 KB prompt"),
        sources.table("A streamed 400 KB prompt of source code"),
        streams.table("A stream of 300 events")
    );
    println!("\n{page}");
    fs::create_dir_all(out).unwrap();
    fs::write(out.join("models.md"), page).unwrap();
    ratios(&prompts, &streams)
}

/// Measures the gateway's CPU time for a model request with 400 messages. Compares this build with
/// the other `chancery` binaries that the environment variable `CHANCERY_COMPARED` lists.
pub async fn conversation() -> Vec<Ratio> {
    let (ours, others) = (deploy(Build::this()).await, compared().await);
    let mut routes = vec![Route::both_hops(BOTH, &ours, COUNTED, HTTP1).await];
    for (name, deployment) in &others {
        routes.push(Route::both_hops(name, deployment, COUNTED, HTTP1).await);
    }
    let body = mock::source_code(400);
    let Costs(costs) =
        Costs::measure("conversation", &mut routes, &body, |it| 2 * it.prompts).await;
    routes.into_iter().for_each(Route::finish);
    let gateways = Vec::from_iter(costs.iter().map(|(name, rounds)| {
        let gateway = Vec::from_iter(rounds.iter().map(|hops| hops[1]));
        println!("{name}: {:.0} µs at the gateway", median(gateway.clone()));
        gateway
    }));
    Vec::from_iter(gateways.get(1).map(|first| {
        Ratio::of(
            "gateway_conversation_cpu_per_compared",
            "gateway's CPU time for 400 KB of source code in 400 messages / the first compared binary's",
            AtMost(1.0),
            gateways[0].iter().zip(first).map(|(ours, other)| ours / other),
        )
    }))
}

/// Starts a node and a gateway with each binary that the environment variable `CHANCERY_COMPARED`
/// lists. Returns each deployment with its label in the results.
async fn compared() -> Vec<(String, Deployment)> {
    let mut others = Vec::new();
    for path in env::var("CHANCERY_COMPARED")
        .unwrap_or_default()
        .split_terminator(':')
    {
        let deployment = deploy(Build::at(std::path::absolute(path).unwrap())).await;
        others.push((format!("{BOTH}: {path}"), deployment));
    }
    others
}

/// A node, a gateway, a connection to a model API, and the agent [`COUNTED`].
async fn deploy(build: Build) -> Deployment {
    let cluster = Cluster::of_build(build, 1).await;
    let deployment = Deployment::with_upstream(cluster, mock::server(), 1, &[]).await;
    let options = format!(
        "--preset=openai-compatible --host={HTTP1} --host={HTTP2} --key-variable={KEY_VARIABLE}"
    );
    let options = Vec::from_iter(options.split(' '));
    deployment.add_connection(MODELS, SECRET, &options).await;
    agent(&deployment, COUNTED, MODELS, "POST /", TOKEN_BUDGET).await;
    deployment
}

/// Registers an agent with one rule, and waits until its budget applies.
async fn agent(
    deployment: &Deployment,
    name: &str,
    connection: &str,
    rule: &str,
    budget: [&str; 2],
) -> Agent {
    // No budget can count a batch, so its refusal shows that there is one.
    let grant = format!("connection:{connection} {rule} POST /v1/batches");
    let agent = deployment.agent(name, &[&grant]).await;
    deployment.succeed(&["budget", "set", name, connection, budget[0], budget[1]]);
    let caller = deployment.caller(0, &agent, connection).await;
    until("the budget applied", || async {
        let answer = caller.post("/v1/batches", "{}").await;
        (answer.reason() == Some("USAGE_NOT_COUNTABLE")).then_some(())
    })
    .await;
    agent
}

async fn own_routes(ours: &Deployment) -> Vec<Route<'_>> {
    for connection in ["api", MODELS] {
        ours.succeed(&["price", "set", connection, MODEL, "1.25", "10"]);
    }
    let counted = agent(ours, "direct", "api", "POST /", TOKEN_BUDGET).await;
    let priced = agent(ours, "direct-priced", "api", "POST /", MONEY_BUDGET).await;
    let rule = format!("tool=generate(model={MODEL})");
    agent(ours, "priced", MODELS, &rule, MONEY_BUDGET).await;
    let mut routes = vec![
        Route::gateway(GATEWAY, ours, counted),
        Route::gateway(PRICED_GATEWAY, ours, priced),
        Route::both_hops(BOTH, ours, COUNTED, HTTP1).await,
        Route::both_hops(BOTH_HTTP2, ours, COUNTED, HTTP2).await,
        Route::both_hops(BOTH_RULES, ours, "priced", HTTP1).await,
    ];
    routes.extend(Route::isolated(ISOLATED, ours, "priced"));
    routes
}

impl Costs {
    /// Begins with one call on each connection to warm up. Each round reverses the order of the routes.
    async fn measure(
        load: &str,
        routes: &mut [Route<'_>],
        body: &Bytes,
        calls: fn(&Route<'_>) -> usize,
    ) -> Self {
        let mut costs = Vec::new();
        for route in &mut *routes {
            route.measure(body, 1).await;
            costs.push((route.name.clone(), Vec::new()));
        }
        let mut turns = Vec::from_iter(routes.iter_mut().zip(&mut costs));
        for _ in 0..ROUNDS {
            for (route, (name, rounds)) in &mut turns {
                let calls = calls(route);
                let hops = route.measure(body, calls).await;
                println!("  {load}, {name}: {hops:.0?} µs of CPU");
                rounds.push(hops);
            }
            turns.reverse();
        }
        Self(costs)
    }

    /// The sum of a route's hops in each round. Empty if it was skipped.
    fn totals(&self, route: &str) -> impl Iterator<Item = f64> {
        let rounds = self
            .0
            .iter()
            .filter(move |it| it.0 == route)
            .flat_map(|it| &it.1);
        rounds.map(|hops| hops.iter().sum::<f64>())
    }

    fn divided(&self, route: &str, by: &str) -> Vec<f64> {
        let rounds = self.totals(route).zip(self.totals(by));
        rounds.map(|(cost, by)| cost / by).collect()
    }

    fn table(&self, load: &str) -> String {
        let mut table = format!("| {load} | CPU time of each hop, µs | ÷ nginx |\n|---|---|---|\n");
        for (name, rounds) in &self.0 {
            let hop = |at: usize| format!("{:.0}", median(rounds.iter().map(|hops| hops[at])));
            let hops = Vec::from_iter((0..rounds[0].len()).map(hop)).join(" + ");
            let ratio = median(self.divided(name, NGINX));
            table += &format!("| {name} | {hops} | {ratio:.2} |\n");
        }
        table
    }
}

fn ratios(prompts: &Costs, streams: &Costs) -> Vec<Ratio> {
    let ratio = |name, meaning, bound: Bound, rounds: Vec<f64>| {
        (!rounds.is_empty()).then(|| Ratio::of(name, meaning, bound, rounds))
    };
    let ratios = [
        ratio(
            "gateway_prompt_cpu_per_nginx",
            "gateway's CPU time for a 400 KB prompt under a token budget / nginx's",
            AtMost(1.6),
            prompts.divided(GATEWAY, NGINX),
        ),
        ratio(
            "gateway_priced_prompt_cpu_per_nginx",
            "the same under a money budget",
            AtMost(1.6),
            prompts.divided(PRICED_GATEWAY, NGINX),
        ),
        ratio(
            "gateway_stream_cpu_per_nginx",
            "gateway's CPU time for a paced stream of 300 events under a token budget / nginx's",
            AtMost(1.6),
            streams.divided(GATEWAY, NGINX),
        ),
        ratio(
            "gateway_priced_stream_cpu_per_nginx",
            "the same under a money budget",
            AtMost(1.6),
            streams.divided(PRICED_GATEWAY, NGINX),
        ),
        ratio(
            "both_hops_prompt_cpu_per_nginx",
            "CPU time of `agent run` and the gateway for the prompt under a token budget / nginx's",
            AtMost(2.0),
            prompts.divided(BOTH, NGINX),
        ),
        ratio(
            "isolated_prompt_cpu_per_nginx",
            "the same under a money budget, operation rules and `--isolate`",
            AtMost(2.0),
            prompts.divided(ISOLATED, NGINX),
        ),
        ratio(
            "both_hops_stream_cpu_per_nginx",
            "CPU time of `agent run` and the gateway for the stream under a token budget / nginx's",
            AtMost(2.0),
            streams.divided(BOTH, NGINX),
        ),
        ratio(
            "litellm_prompt_cpu_per_both_hops",
            "CPU time of LiteLLM without its database for the prompt / that of both hops, under money budgets",
            AtLeast(1.0),
            prompts.divided(LITELLM, BOTH_RULES),
        ),
        ratio(
            "litellm_stream_cpu_per_both_hops",
            "the same for the stream",
            AtLeast(1.0),
            streams.divided(LITELLM, BOTH_RULES),
        ),
    ];
    ratios.into_iter().flatten().collect()
}
