//! What reporting calls adds to the CPU time of an enforcement point.

use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::mpsc,
    time::Duration,
};

use chancery_client::{CallReporting, Client, Protect, Verifier, VerifierConfig, v1};
use chancery_tests::{
    agent::{AUDIENCE, Agent, add_owner, register_fleet, wanted},
    chancery::{binary, succeed},
    cluster::Cluster,
    until::until,
};

use crate::ratio::{Bound::AtMost, Ratio, median};

/// The callers take turns, so a token has a few calls in each report, as at the design load.
const TOKENS: usize = 4_000;
const CALLS: usize = 40_000;
const ROUNDS: usize = 9;
const MODES: [(&str, CallReporting); 3] = [
    ("off", CallReporting::Off),
    ("counted", CallReporting::Counted),
    ("each", CallReporting::Each),
];

/// An enforcement point that listens on a Unix socket.
struct Point {
    socket: PathBuf,
    /// The `/proc` directory of its process, or of its only thread.
    proc: PathBuf,
    process: Option<Child>,
}

/// Compares `Protect` and the workload agent with and without reporting, in alternating rounds.
pub async fn by_enforcement_points() -> Vec<Ratio> {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let operate = |words: &str| succeed(&home, &words.split(' ').collect::<Vec<_>>());
    operate("service key ledger --profile profile");
    operate(&format!(
        "service add ledger --public-key ledger/identity.pub --audience {AUDIENCE} --profile profile"
    ));
    let tokens = tokens(&cluster).await;
    let get = |token| format!("GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n");
    let verify = |token| {
        let body = format!(r#"{{"resource":"{AUDIENCE}","token":"{token}","method":"GET"}}"#);
        let head = "POST /verify HTTP/1.1\r\nhost: a\r\ncontent-type: application/json";
        format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    let protect = MODES.map(|(name, mode)| Point::protect(&home, name, mode));
    let in_process = rounds(&protect, &tokens.iter().map(get).collect::<Vec<_>>()).await;
    let workload = MODES.map(|(name, _)| Point::workload(&home, name));
    let sidecar = rounds(&workload, &tokens.iter().map(verify).collect::<Vec<_>>()).await;
    let ratio = |name, meaning, rounds: &[[f64; 3]], mode: usize| {
        let ratios = rounds.iter().map(|round| round[mode] / round[0]);
        Ratio::of(name, meaning, AtMost(1.1), ratios)
    };
    vec![
        ratio(
            "protect_counting_per_silent",
            "CPU of an empty axum handler behind `Protect`, counting calls / reporting nothing",
            &in_process,
            1,
        ),
        ratio(
            "protect_each_per_silent",
            "the same with a record for each call",
            &in_process,
            2,
        ),
        ratio(
            "verify_counting_per_silent",
            "CPU of the workload agent for `/verify`, counting calls / reporting nothing",
            &sidecar,
            1,
        ),
        ratio(
            "verify_each_per_silent",
            "the same with a record for each call",
            &sidecar,
            2,
        ),
    ]
}

async fn tokens(cluster: &Cluster) -> Vec<String> {
    let agents = (0..TOKENS / 100).map(|number| Agent::unregistered(&format!("a{number}"), "team"));
    let agents: Vec<_> = agents.collect();
    let mut specs: Vec<_> = agents.iter().map(Agent::spec).collect();
    for grant in specs.iter_mut().flat_map(|spec| &mut spec.grants) {
        grant.bearer = true;
    }
    add_owner(&cluster.operator(), "team").await;
    register_fleet(&cluster.operator(), specs).await.unwrap();
    let mut tokens = Vec::new();
    for client in agents.iter().map(|agent| agent.at(cluster, &[0])) {
        for _ in 0..100 {
            let request = v1::MintRequest {
                bearer: true,
                ..wanted()
            };
            tokens.push(client.mint(request).await.unwrap().token);
        }
    }
    tokens
}

/// The microseconds of CPU per call at each point, for each round.
async fn rounds(points: &[Point; 3], requests: &[String]) -> Vec<[f64; 3]> {
    for point in points {
        until("it accepted a token", || async {
            let mut connection = UnixStream::connect(&point.socket).ok()?;
            is_accepted(&mut connection, &requests[0]).then_some(())
        })
        .await;
        point.call(requests, TOKENS);
    }
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let before = points.each_ref().map(Point::cpu_ns);
        for point in points {
            point.call(requests, CALLS);
        }
        // The last report is part of the cost.
        tokio::time::sleep(Duration::from_millis(1_200)).await;
        let spent = |at: usize| (points[at].cpu_ns() - before[at]) / 1e3 / CALLS as f64;
        rounds.push([0, 1, 2].map(spent));
    }
    let costs = [0, 1, 2].map(|mode| median(rounds.iter().map(|round| round[mode])));
    println!("µs of CPU per call, with reporting off, counted and for each: {costs:.2?}");
    rounds
}

fn is_accepted(connection: &mut UnixStream, request: &str) -> bool {
    connection.write_all(request.as_bytes()).unwrap();
    // An answer is written at once.
    let mut answer = [0; 2_048];
    let length = connection.read(&mut answer).unwrap();
    answer[..length].starts_with(b"HTTP/1.1 200")
}

impl Point {
    fn workload(home: &Path, mode: &str) -> Self {
        let socket = home.join(format!("workload-{mode}"));
        let mut command = Command::new(binary());
        command.args(["workload", "ledger", "--report-calls", mode, "--socket"]);
        let process = command.arg(&socket).current_dir(home).spawn().unwrap();
        Self {
            socket,
            proc: format!("/proc/{}", process.id()).into(),
            process: Some(process),
        }
    }

    /// Runs until the benchmark exits.
    fn protect(home: &Path, name: &str, mode: CallReporting) -> Self {
        let (socket, profile) = (home.join(format!("protect-{name}")), home.join("ledger"));
        let (path, (started, thread)) = (socket.clone(), mpsc::channel());
        std::thread::spawn(move || {
            let own = fs::canonicalize("/proc/thread-self").unwrap();
            started.send(own).unwrap();
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().build().unwrap().block_on(async {
                let client = Client::from_profile(profile).unwrap();
                let verifier = Verifier::follow(&client, VerifierConfig::default());
                verifier.set_call_reporting(mode);
                let protect = Protect::new(verifier, AUDIENCE.parse().unwrap());
                let app = axum::Router::new().route("/", axum::routing::get(|| async {}));
                let listener = tokio::net::UnixListener::bind(path).unwrap();
                axum::serve(listener, app.layer(protect)).await.unwrap();
            });
        });
        Self {
            socket,
            proc: thread.recv().unwrap(),
            process: None,
        }
    }

    fn call(&self, requests: &[String], calls: usize) {
        let mut connection = UnixStream::connect(&self.socket).unwrap();
        for request in requests.iter().cycle().take(calls) {
            assert!(is_accepted(&mut connection, request));
        }
    }

    fn cpu_ns(&self) -> f64 {
        let threads: Vec<PathBuf> = match fs::read_dir(self.proc.join("task")) {
            Ok(threads) => threads.map(|thread| thread.unwrap().path()).collect(),
            Err(_) => vec![self.proc.clone()],
        };
        let of_thread = |thread: &PathBuf| {
            let text = fs::read_to_string(thread.join("schedstat")).ok()?;
            text.split(' ').next()?.parse::<f64>().ok()
        };
        threads.iter().filter_map(of_thread).sum()
    }
}

impl Drop for Point {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
