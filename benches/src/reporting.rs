//! What reporting calls adds to the CPU time of an enforcement point.

use std::{
    fs,
    io::{Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Command,
    sync::mpsc,
    time::Duration,
};

use chancery_client::{CallReporting, Client, Protect, Verifier, VerifierConfig, v1};
use chancery_testing::Process;
use chancery_tests::{
    agent::{AUDIENCE, Agent, add_owner, mint_request, register_fleet},
    chancery::{binary, succeed},
    cluster::Cluster,
    until::until,
};

use crate::ratio::{Bound::AtMost, Ratio, median};

/// The number of tokens used in turn, so that each has a few calls per report, as at design load.
const TOKENS: usize = 4_000;
const CALLS: usize = 40_000;
const ROUNDS: usize = 9;
const MODES: [(&str, CallReporting); 3] = [
    ("off", CallReporting::Off),
    ("counted", CallReporting::Counted),
    ("each", CallReporting::Each),
];

/// An enforcement point that listens on a Unix socket.
pub(crate) struct Point {
    pub(crate) socket: PathBuf,
    /// The `/proc` directory of its process, or of its only thread.
    proc: PathBuf,
    process: Option<Process>,
}

/// Compares `Protect` and the workload agent with and without reporting, in alternating rounds.
pub async fn by_enforcement_points() -> Vec<Ratio> {
    let (cluster, callers) = ledger_with_callers().await;
    let home = cluster.path();
    let tokens = tokens(&callers).await;
    let verify = |token| {
        let body = format!(r#"{{"resource":"{AUDIENCE}","token":"{token}","method":"GET"}}"#);
        let head = "POST /verify HTTP/1.1\r\nhost: a\r\ncontent-type: application/json";
        format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    let protect = MODES.map(|(name, mode)| Point::protect(&home, name, mode));
    let in_process = rounds(
        &protect,
        &tokens.iter().map(|token| get(token)).collect::<Vec<_>>(),
    )
    .await;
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

pub(crate) fn get(token: &str) -> String {
    format!("GET / HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {token}\r\n\r\n")
}

/// A node with the service `ledger`, and the clients of agents that may call the service.
pub(crate) async fn ledger_with_callers() -> (Cluster, Vec<Client>) {
    let cluster = Cluster::of(1).await;
    let operate = |words: &str| succeed(&cluster.path(), &words.split(' ').collect::<Vec<_>>());
    operate("service key ledger --profile profile");
    operate(&format!(
        "service add ledger --public-key ledger/identity.pub --audience {AUDIENCE} --profile profile"
    ));
    let agents = (0..TOKENS / 100).map(|number| Agent::unregistered(&format!("a{number}"), "team"));
    let agents: Vec<_> = agents.collect();
    let mut specs: Vec<_> = agents.iter().map(Agent::spec).collect();
    for grant in specs.iter_mut().flat_map(|spec| &mut spec.grants) {
        grant.bearer = true;
    }
    add_owner(&cluster.operator(), "team").await;
    register_fleet(&cluster.operator(), specs).await.unwrap();
    let callers = agents
        .iter()
        .map(|agent| agent.at(&cluster, &[0]))
        .collect();
    (cluster, callers)
}

pub(crate) async fn tokens(callers: &[Client]) -> Vec<String> {
    let mut tokens = Vec::new();
    for client in callers {
        for _ in 0..100 {
            let request = v1::MintRequest {
                bearer: true,
                ..mint_request()
            };
            tokens.push(client.mint(request).await.unwrap().token);
        }
    }
    tokens
}

/// The microseconds of CPU per call at each point, for each round.
async fn rounds(points: &[Point; 3], requests: &[String]) -> Vec<[f64; 3]> {
    for point in points {
        point.accepts(&requests[0]).await;
        point.call(requests, TOKENS, 1);
    }
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        let before = points.each_ref().map(Point::cpu_ns);
        for point in points {
            point.call(requests, CALLS, 1);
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

fn is_accepted(connection: &mut UnixStream) -> bool {
    // The server writes a response in one piece, so one read is enough.
    let mut answer = [0; 2_048];
    let length = connection.read(&mut answer).unwrap();
    answer[..length].starts_with(b"HTTP/1.1 200")
}

impl Point {
    pub(crate) fn workload(home: &Path, mode: &str) -> Self {
        let socket = home.join(format!("workload-{mode}"));
        let mut command = Command::new(binary());
        command.args(["workload", "ledger", "--report-calls", mode, "--socket"]);
        Self::spawn(command.current_dir(home), socket)
    }

    /// Starts `command` with the path `socket` appended as its last argument.
    pub(crate) fn spawn(command: &mut Command, socket: PathBuf) -> Self {
        let process = Process::start(command.arg(&socket));
        Self {
            socket,
            proc: format!("/proc/{}", process.id()).into(),
            process: Some(process),
        }
    }

    /// Starts a thread that serves an empty handler behind `Protect` until the benchmark exits.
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

    /// Resends `request` until this enforcement point answers it with HTTP 200.
    pub(crate) async fn accepts(&self, request: &str) {
        until("it accepted a token", || async {
            let mut connection = UnixStream::connect(&self.socket).ok()?;
            connection.write_all(request.as_bytes()).unwrap();
            is_accepted(&mut connection).then_some(())
        })
        .await;
    }

    /// Makes the calls, with one in flight on each connection.
    pub(crate) fn call(&self, requests: &[String], calls: usize, connections: usize) {
        let connect = |_| UnixStream::connect(&self.socket).unwrap();
        let mut open: Vec<_> = (0..connections).map(connect).collect();
        for (number, request) in requests.iter().cycle().take(calls).enumerate() {
            let connection = &mut open[number % connections];
            assert!(number < connections || is_accepted(connection));
            connection.write_all(request.as_bytes()).unwrap();
        }
        assert!(open.iter_mut().all(is_accepted));
    }

    pub(crate) fn pid(&self) -> String {
        self.process.as_ref().unwrap().id().to_string()
    }

    pub(crate) fn cpu_ns(&self) -> f64 {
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
