//! The CPU time that `protect` adds to a request in Python and in TypeScript, beside a JWT library
//! that verifies every request. The workload agent and call reporting are included.

use std::{path::Path, process::Command, time::Duration};

use chancery_tests::{agent::AUDIENCE, cluster::Cluster};

use crate::{
    ratio::{Bound::AtMost, Ratio, median},
    reporting::{Point, get, ledger_with_callers, tokens},
    resident::cpu_time,
};

const ROUNDS: usize = 5;
const CALLS: usize = 8_000;
/// Requests per service before the next one's turn. Turns even out drift in the machine's speed.
const TURN: usize = 1_000;
/// The number of connections, whether each request has a new token, and what the ratio means.
const LOADS: [(usize, bool, &str); 4] = [
    (
        16,
        false,
        "CPU that `protect` adds for a known token / what the JWT library adds",
    ),
    (1, false, "the same on one connection instead of 16"),
    (
        16,
        true,
        "CPU that `protect` adds for a new token / what the JWT library adds",
    ),
    (1, true, "the same on one connection instead of 16"),
];
const PYTHON: [&str; 4] = [
    "python_known",
    "python_known_serial",
    "python_new",
    "python_new_serial",
];
const TYPESCRIPT: [&str; 4] = [
    "typescript_known",
    "typescript_known_serial",
    "typescript_new",
    "typescript_new_serial",
];

/// Benchmarks the Python and TypeScript packages, installing their dependencies in `tools`. The
/// working directory must be the repository's root.
pub async fn by_packages(tools: &Path) -> Vec<Ratio> {
    let mut ratios = by_package(tools, "python", PYTHON).await;
    ratios.extend(by_package(tools, "typescript", TYPESCRIPT).await);
    ratios
}

async fn by_package(tools: &Path, language: &str, names: [&'static str; 4]) -> Vec<Ratio> {
    let script = |option: &str| {
        let mut command = Command::new(format!("{language}/check.sh"));
        command.arg(tools.join(language)).arg(option);
        command
    };
    assert!(script("--install").status().unwrap().success());
    let (cluster, callers) = ledger_with_callers().await;
    let workload = Point::workload(&cluster.path(), "counted");
    let requests = async |count: usize| {
        let mut requests = Vec::new();
        while requests.len() < count {
            requests.extend(tokens(&callers).await.iter().map(|token| get(token)));
        }
        requests.truncate(count);
        requests
    };
    let (mut services, warm_up) = (Vec::new(), requests(CALLS / 2).await);
    for mode in ["bare", "jwt", "protect"] {
        let mut command = script("--bench-service");
        command.env("CHANCERY_SOCKET", &workload.socket);
        command.args([mode, AUDIENCE, &jwks(&cluster)]);
        let service = Point::spawn(&mut command, cluster.path().join(mode));
        service.accepts(&warm_up[0]).await;
        service.call(&warm_up, 2 * CALLS, 16);
        services.push(service);
    }
    let mut ratios = Vec::new();
    for (name, (connections, is_new, meaning)) in names.into_iter().zip(LOADS) {
        let mut rounds = Vec::new();
        for _ in 0..ROUNDS {
            let requests = requests(if is_new { CALLS } else { 1 }).await;
            rounds.push(round(&services, &workload, &requests, connections).await);
        }
        let costs = [0, 1, 2, 3].map(|at| median(rounds.iter().map(|round| round[at])));
        println!(
            "{name}: µs bare, with the JWT library, with protect, in the workload agent: {costs:.1?}"
        );
        let added = rounds
            .iter()
            .map(|[bare, jwt, ours, agent]| (ours + agent - bare) / (jwt - bare));
        let bound = AtMost(match name {
            "python_known_serial" => 0.35,
            "python_new_serial" => 2.0,
            _ if is_new => 1.0,
            _ => 0.25,
        });
        ratios.push(Ratio::of(name, meaning, bound, added));
    }
    ratios
}

/// The microseconds of CPU per request in each service, and in the workload agent.
async fn round(
    services: &[Point],
    workload: &Point,
    requests: &[String],
    connections: usize,
) -> [f64; 4] {
    // Unlike `cpu_ns`, this includes the threads that have exited, such as Python's reporter.
    let of = |at: usize| cpu_time(&services[at].pid()).as_nanos() as f64;
    let spent = || [of(0), of(1), of(2), workload.cpu_ns()];
    let before = spent();
    for turn in requests.chunks(TURN).cycle().take(CALLS / TURN) {
        for service in services {
            service.call(turn, TURN, connections);
        }
    }
    // The last reports are part of the cost.
    tokio::time::sleep(Duration::from_secs(2)).await;
    let after = spent();
    [0, 1, 2, 3].map(|at| (after[at] - before[at]) / 1e3 / CALLS as f64)
}

fn jwks(cluster: &Cluster) -> String {
    let root = cluster.path().join("bench-root.pem");
    std::fs::write(&root, cluster.root()).unwrap();
    let mut curl = Command::new("curl");
    curl.args(["--silent", "--fail", "--noproxy", "*", "--cacert"])
        .arg(root);
    curl.arg(format!(
        "https://{}/.well-known/jwks.json",
        cluster.nodes[0].api()
    ));
    String::from_utf8(curl.output().unwrap().stdout).unwrap()
}
