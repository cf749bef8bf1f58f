//! What budgets cost when 10,000 agents have one each.
//!
//! Two gateways get the same calls in alternation: one for a connection with budgets, the other
//! for a connection without. Each has its own process, so leasing counts on the budgeted side.

use std::{
    cell::Cell,
    env,
    io::{self, BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use chancery_benches::{
    ratio::{Bound::AtMost, Ratio},
    resident::{cpu_time, raise_file_limit},
};
use chancery_client::v1::{self, budget_key::Subject};
use chancery_connection::{GatewayStatus, audience};
use chancery_tests::{
    agent::{Agent, OWNER, register_fleet},
    cluster::Cluster,
    gateway::{Caller, Deployment, Gateway, HOST, Process, SECRET, Upstream},
    nemesis::recorder::revision,
    until::until,
};
use futures::{StreamExt, future::join_all, stream};

use crate::gateway::{CONNECTIONS, ROUNDS};

/// The argument with which this program re-executes itself as an upstream server.
pub const UPSTREAM_PART: &str = "upstream-server";
const AGENTS: usize = 10_000;
/// The connection names for the two compared gateways. Only the first connection has budgets.
const SIDES: [&str; 2] = ["budgeted", "unlimited"];
/// A budget limit that no agent reaches.
const LIMIT: u64 = 1_000_000;
const ROUND: Duration = Duration::from_secs(10);
const CALLERS: usize = 128;
/// The concurrency of the agents' first calls. It is high because each waits for a budget lease.
const FIRST_CALLERS: usize = 1_024;
const SETUP_CONCURRENCY: usize = 32;
const BATCH: usize = 256;
const LEASES: &str = "chancery_gateway_budget_leases_total";
const SPENT: &str = "chancery_gateway_budget_spent_total";

/// Two callers per agent: for the gateway with budgets, and for the gateway without.
type Fleet = Vec<[Caller; 2]>;

/// Measures the Raft log entries and the gateway CPU time that budgets cost.
pub async fn with_budgets() -> Vec<Ratio> {
    println!("{AGENTS} agents with budgets");
    raise_file_limit();
    let mut deployment = Deployment::on(Cluster::of(1).await, 2, &[]).await;
    let mut upstreams = Vec::new();
    for gateway in &mut deployment.gateways {
        upstreams.push(restart_with_own_upstream(gateway).await);
    }
    for name in SIDES {
        let options = ["--host", HOST, "--header=Authorization: Bearer {}"];
        deployment.add_connection(name, SECRET, &options).await;
    }
    let agents = register(&deployment).await;
    put_budgets(&deployment, &agents).await;
    let fleet = connect(&deployment, &agents).await;
    let first_calls = stream::iter(&fleet).for_each_concurrent(FIRST_CALLERS, call_both);
    first_calls.await;
    let next = Cell::new(0);
    round(&deployment, &fleet, &next).await;

    let (budgeted, start) = (&deployment.gateways[0], Instant::now());
    let (leases, first) = (budgeted.counter(LEASES).await, next.get());
    let mut costs = Vec::new();
    for _ in 0..ROUNDS {
        costs.push(round(&deployment, &fleet, &next).await);
    }
    let leases = budgeted.counter(LEASES).await - leases;
    let (took, calls) = (start.elapsed(), next.get() - first);
    println!("  {calls} calls on each side and {leases} log entries in {took:.1?}");
    assert!(calls >= AGENTS, "some agents made no call");
    assert!(budgeted.counter(SPENT).await >= calls as f64);
    vec![
        Ratio::of(
            "budget_log_entries_per_second",
            "log entries that a gateway writes each second while 10,000 budgeted agents call it",
            AtMost(1.0),
            // N entries are N - 1 intervals apart.
            [(leases - 1.0).max(0.0) / took.as_secs_f64()],
        ),
        Ratio::of(
            "gateway_cpu_with_budgets",
            "gateway's CPU time for a small request of one of 10,000 agents, with budgets / without",
            AtMost(1.05),
            costs,
        ),
    ]
}

/// Restarts the gateway with a dedicated upstream server process, which is returned. A gateway
/// keeps one upstream socket per agent, so a shared server would need twice as many open files.
async fn restart_with_own_upstream(gateway: &mut Gateway) -> Process {
    let mut command = Command::new(env::current_exe().unwrap());
    command.arg(gateway.directory()).arg(UPSTREAM_PART);
    let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
    let mut server = Process(child.unwrap());
    let mut lines = BufReader::new(server.0.stdout.take().unwrap()).lines();
    let mut flags: Vec<String> = serde_json::from_str(&lines.next().unwrap().unwrap()).unwrap();
    flags.push(format!("--max-connections={}", AGENTS + AGENTS / 2));
    gateway.kill();
    gateway.start(&flags).await;
    server
}

/// Prints the flags with which a gateway reaches a new upstream server on loopback, and serves
/// until standard input ends.
pub fn serve_upstream(directory: &Path) {
    let upstream = Upstream::start();
    println!("{}", serde_json::json!(upstream.flags(directory)));
    io::copy(&mut io::stdin(), &mut io::sink()).unwrap();
}

/// Registers the agents. They may mint bearer tokens, so that they can share connections to the
/// gateways.
async fn register(deployment: &Deployment) -> Vec<Agent> {
    let grants = SIDES.map(|name| format!("{} GET /", audience(name)));
    let model = deployment.agent("model", &[&grants[0], &grants[1]]).await;
    let operator = deployment.cluster.operator();
    let request = v1::GetRequest {
        id: model.id,
        ..v1::GetRequest::default()
    };
    let model = operator.get_agent(request).await.unwrap().agent.unwrap();
    let mut grants = model.spec.unwrap().grants;
    grants.iter_mut().for_each(|grant| grant.bearer = true);
    let agent = |number| Agent::unregistered(&format!("fleet/worker-{number}"), OWNER);
    let agents: Vec<_> = (0..AGENTS).map(agent).collect();
    for batch in agents.chunks(BATCH) {
        let specs = batch.iter().map(|agent| v1::AgentSpec {
            grants: grants.clone(),
            ..agent.spec()
        });
        register_fleet(&operator, specs.collect()).await.unwrap();
    }
    agents
}

/// Sets a budget for each agent, and waits until the gateways have them all.
async fn put_budgets(deployment: &Deployment, agents: &[Agent]) {
    let operator = deployment.cluster.operator();
    let put = async |agent: &Agent| {
        let request = v1::PutBudgetRequest {
            meta: None,
            key: Some(v1::BudgetKey {
                connection: SIDES[0].to_owned(),
                subject: Some(Subject::Agent(agent.id.clone())),
                unit: v1::BudgetUnit::Calls.into(),
                period: v1::BudgetPeriod::Month.into(),
            }),
            limit: LIMIT,
            ..Default::default()
        };
        let committed = operator.put_budget(request).await.unwrap().committed;
        revision(&committed.unwrap().consistency_token).unwrap()
    };
    let puts = stream::iter(agents).map(put);
    let revisions: Vec<u64> = puts.buffer_unordered(SETUP_CONCURRENCY).collect().await;
    let latest = revisions.into_iter().max().unwrap();
    for gateway in &deployment.gateways {
        let (registration, address) = (gateway.registration(), gateway.address.to_string());
        until("the gateway had the budgets", || async {
            let status = GatewayStatus::fetch(&registration, &address).await.ok()?;
            (status.state_revision >= latest).then_some(())
        })
        .await;
    }
}

async fn connect(deployment: &Deployment, agents: &[Agent]) -> Fleet {
    let mint = async |agent: &Agent| {
        let (client, mut tokens) = (agent.at(&deployment.cluster, &[0]), Vec::new());
        for name in SIDES {
            let request = v1::MintRequest {
                audience: audience(name),
                bearer: true,
                ..v1::MintRequest::default()
            };
            tokens.push(client.mint(request).await.unwrap().token);
        }
        tokens
    };
    let mints = stream::iter(agents).map(mint);
    let tokens: Vec<Vec<String>> = mints.buffered(SETUP_CONCURRENCY).collect().await;
    let open = async |side: usize| {
        let (gateway, prefix) = (
            &deployment.gateways[side],
            format!("/{}/{HOST}", SIDES[side]),
        );
        let caller = Caller::connect(gateway, None, &tokens[0][side], &prefix).await;
        // A gateway limits a connection until it has admitted one of its requests.
        call(&caller).await;
        caller
    };
    let mut shared = Vec::new();
    for _ in 0..CONNECTIONS {
        shared.push([open(0).await, open(1).await]);
    }
    let agents = tokens.iter().zip(shared.iter().cycle());
    agents
        .map(|(tokens, shared)| [0, 1].map(|side| shared[side].with_token(&tokens[side])))
        .collect()
}

/// Makes one call, and retries while the budget is reserved or unavailable. Retries count toward
/// the measured cost.
async fn call(caller: &Caller) {
    let mut answer = caller.get("/small").await;
    for _ in 0..10 {
        if !matches!(
            answer.reason(),
            Some("BUDGET_RESERVED" | "BUDGET_UNAVAILABLE")
        ) {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        answer = caller.get("/small").await;
    }
    answer.assert_ok();
}

async fn call_both(sides: &[Caller; 2]) {
    for caller in sides {
        call(caller).await;
    }
}

/// Runs one round in which the agents call both gateways, starting at agent `next`. Returns the CPU
/// time of the gateway with budgets divided by that of the gateway without.
async fn round(deployment: &Deployment, fleet: &Fleet, next: &Cell<usize>) -> f64 {
    let cpu = |side: usize| cpu_time(&deployment.gateways[side].pid().unwrap().to_string());
    let (before, first, start) = ([0, 1].map(cpu), next.get(), Instant::now());
    let callers = (0..CALLERS).map(|_| async {
        while start.elapsed() < ROUND {
            let turn = next.replace(next.get() + 1);
            // The side that is called first costs more, with or without budgets, so they take turns.
            for side in [turn % 2, 1 - turn % 2] {
                call(&fleet[turn % AGENTS][side]).await;
            }
        }
    });
    join_all(callers).await;
    let calls = next.get() - first;
    let [with, without] =
        [0, 1].map(|side| (cpu(side) - before[side]).as_secs_f64() * 1e6 / calls as f64);
    println!("  {calls} calls: {with:.1} µs of CPU with budgets, {without:.1} µs without");
    with / without
}
