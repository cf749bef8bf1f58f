//! `make bench`: compares a node's costs with those of signatures, of calls that do nothing, of
//! echoed bytes and of reads from memory, as ratios that are measured together.

#![allow(clippy::cast_precision_loss)]

use std::{
    fs,
    hint::black_box,
    path::Path,
    thread,
    time::{Duration, Instant},
};

use chancery_benches::{
    crowded::Crowded,
    etcd::Etcd,
    followed::Followed,
    load::{a_second, cost_us, delay_us, failed, outlived, run},
    memory_miss::Walk,
    over_https::OverHttps,
    plot,
    ratio::{
        Bound::{AtLeast, AtMost},
        Ratio, table,
    },
    raw,
    resident::{cpu_time, resident_bytes, settle},
    revoked::Revoked,
    routed::routed_per_local,
};
use chancery_server::{LoneCertifier, LoneMinter};
use chancery_tests::cluster::Cluster;
use serde_json::{Value, json};

const ROUNDS: usize = 5;
/// The number of rounds of the fleet, whose connections take a while.
const FLEETS: usize = 3;
const SHORT: [&str; 4] = ["--for", "3s", "--warm-up", "1s"];
/// The page that explains the ratios which do not meet their bounds.
const PROFILES: &str = "docs/decisions/0027-what-is-above-its-bound.md";
/// The number of revoked tokens.
const REVOKED: u32 = 10_000_000;
/// The number of agents that a node has beside those that mint.
const FEW: u32 = 1_000;
const MANY: u32 = 10_000_000;
/// The number of instances of one agent.
const INSTANCES: u32 = 100_000;
/// The number of writes in one message, where they are batched.
const BATCH: u64 = 64;
/// How long a cluster is idle in each round.
const RESTING: Duration = Duration::from_secs(8);
/// How long the three nodes write.
const WRITING: Duration = Duration::from_secs(5);

#[tokio::main]
async fn main() {
    let out = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "target/bench".to_owned());
    let (part, fleet) = match std::env::args().nth(2).as_deref() {
        Some("calls") => by_one_node().await,
        Some("https") => (over_https().await, Value::Null),
        Some("signatures") => {
            let routed = vec![routed(&Cluster::of(3).await).await];
            let ratios = [signed(), exchanged(), with_many_instances(), routed].concat();
            (ratios, Value::Null)
        }
        Some("verifier") => (in_process().await, Value::Null),
        Some("agents") => (with_many_agents().await, Value::Null),
        Some("cluster") => (by_three_nodes().await, Value::Null),
        Some("idle") => (vec![idle(&Cluster::of(3).await).await], Value::Null),
        _ => (Vec::new(), Value::Null),
    };
    if !part.is_empty() {
        return write(Path::new(&out), &part, &fleet);
    }
    let (mut ratios, fleet) = by_one_node().await;
    // Writes the report after each part, so that earlier results remain when a later part fails.
    let write = |ratios: &[Ratio]| write(Path::new(&out), ratios, &fleet);
    ratios.extend(over_https().await);
    ratios.extend(signed());
    ratios.extend(exchanged());
    ratios.extend(with_many_instances());
    ratios.extend(in_process().await);
    write(&ratios);
    ratios.extend(by_three_nodes().await);
    write(&ratios);
    ratios.extend(with_many_agents().await);
    write(&ratios);
}

/// The node's processor time for each answer, microseconds.
struct Round {
    signature: f64,
    nothing: f64,
    unary: f64,
    streamed: f64,
    echoed: f64,
    checked: f64,
    known: f64,
    new: f64,
    verification: f64,
}

impl Round {
    fn of(home: &Path, round: usize) -> Self {
        println!("round {round} of {ROUNDS}");
        let cost = |load: &[&str]| cost_us(&run(home, &[load, &SHORT].concat()));
        Self {
            signature: raw::signature_us(),
            nothing: cost(&["nothing"]),
            unary: cost(&["mint"]),
            streamed: cost(&["mint", "--stream", "--in-flight", "64"]),
            echoed: cost(&["echo", "--in-flight", "64"]),
            checked: cost(&["check", "--batch", "1", "--facts", "--in-flight", "64"]),
            known: cost(&["check"]),
            new: cost(&["check", "--new"]),
            verification: raw::busy_verification_us(),
        }
    }

    const fn unary_control(&self) -> f64 {
        self.nothing + self.signature
    }
}

/// 10,000 agents with a connection each, compared with the controls of a round.
struct Fleet<'r> {
    beside: &'r Round,
    minting: Value,
    asking_nothing: Value,
}

impl<'r> Fleet<'r> {
    fn of(home: &Path, beside: &'r Round) -> Self {
        println!("the fleet");
        let load = |load: &[&str]| run(home, &[load, &SHORT].concat());
        Self {
            beside,
            minting: load(&["fleet"]),
            asking_nothing: load(&["fleet", "--nothing"]),
        }
    }

    fn control(&self) -> f64 {
        cost_us(&self.asking_nothing) + self.beside.signature
    }
}

async fn by_one_node() -> (Vec<Ratio>, Value) {
    let cluster = Cluster::of(1).await;
    let home = cluster.path();
    let rounds: Vec<Round> = (1..=ROUNDS).map(|round| Round::of(&home, round)).collect();
    let fleets = rounds.iter().take(FLEETS);
    let fleets: Vec<Fleet<'_>> = fleets.map(|round| Fleet::of(&home, round)).collect();
    let of = |figure: fn(&Round) -> f64| rounds.iter().map(figure);
    let ratios = vec![
        Ratio::of(
            "mint_stream_cpu_per_raw_sign",
            "node's processor time for a streamed token / one raw signature",
            AtMost(1.4),
            of(|round| round.streamed / round.signature),
        ),
        Ratio::of(
            "mint_unary_cpu_per_control",
            "the same for a call of its own / (a call that does nothing + one raw signature)",
            AtMost(1.25),
            of(|round| round.unary / round.unary_control()),
        ),
        Ratio::of(
            "fleet_cpu_per_unary_control",
            "the same for a mint of the fleet / the same control",
            AtMost(1.25),
            (fleets.iter()).map(|fleet| cost_us(&fleet.minting) / fleet.beside.unary_control()),
        ),
        Ratio::of(
            "fleet_cpu_per_fleet_control",
            "the same / (a call of the same fleet that does nothing + one raw signature)",
            AtMost(1.1),
            (fleets.iter()).map(|fleet| cost_us(&fleet.minting) / fleet.control()),
        ),
        Ratio::of(
            "check_stream_per_echo",
            "streamed checks for a second of the node's processor time / echoes of as many bytes",
            AtLeast(0.7),
            of(|round| round.echoed / round.checked),
        ),
        Ratio::of(
            "check_unary_cpu_per_control",
            "node's processor time for a check of a new token / (a call that does nothing + one raw verification)",
            AtMost(1.2),
            of(|round| round.new / (round.nothing + round.verification)),
        ),
        Ratio::of(
            "check_known_per_call",
            "node's processor time for a check of a token that it has verified before / a call that does nothing",
            AtMost(1.15),
            of(|round| round.known / round.nothing),
        ),
    ];
    let last = fleets.into_iter().next_back();
    (ratios, last.map_or(Value::Null, |fleet| fleet.minting))
}

/// What a node signs, each by itself on one core.
fn signed() -> Vec<Ratio> {
    println!("signatures");
    let home = tempfile::tempdir().unwrap();
    let (minter, certifier) = (
        LoneMinter::default(),
        LoneCertifier::in_directory(home.path()),
    );
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let request = rcgen::CertificateParams::default().serialize_request(&key);
    let request = request.unwrap().der().to_vec();
    let rounds = || 0..ROUNDS;
    vec![
        Ratio::of(
            "mint_eddsa_per_raw_sign",
            "a mint without its call, signed by EdDSA / one raw signature",
            AtMost(1.5),
            rounds().map(|_| {
                let minted = raw::quickest_us(|| drop(black_box(minter.token())));
                minted / raw::ed25519_signature_us()
            }),
        ),
        Ratio::of(
            "mint_es256_per_raw_sign",
            "the same by ES256 / one raw signature",
            AtMost(1.5),
            rounds().map(|_| {
                let minted = raw::quickest_us(|| drop(black_box(minter.es256_token())));
                minted / raw::p256_signature_us()
            }),
        ),
        Ratio::of(
            "certificate_per_raw_sign_and_verify",
            "a certificate without its call / (one raw signature + the check of the request's own)",
            AtMost(1.5),
            rounds().map(|_| {
                let issued = raw::quickest_us(|| drop(black_box(certifier.certificate(&request))));
                issued / (raw::p256_signature_us() + raw::p256_verification_us())
            }),
        ),
    ]
}

/// Tokens that come from others, and tokens that count once, each by itself on one core.
fn exchanged() -> Vec<Ratio> {
    println!("exchanges and uses");
    let minter = LoneMinter::default();
    let parent = minter.token();
    let each_once = |make: &dyn Fn() -> String, judge: &dyn Fn(&str)| {
        let tokens: Vec<String> = (0..raw::OPERATIONS).map(|_| make()).collect();
        let mut tokens = tokens.iter();
        raw::quickest_us(|| judge(black_box(tokens.next().unwrap())))
    };
    let rounds = || 0..ROUNDS;
    vec![
        Ratio::of(
            "exchange_per_raw_sign_and_verify",
            "an exchange without its call / (checking one signature + one raw signature)",
            AtMost(1.5),
            rounds().map(|_| {
                let exchanged = raw::quickest_us(|| drop(black_box(minter.exchange(&parent))));
                exchanged / (raw::verification_us() + raw::ed25519_signature_us())
            }),
        ),
        Ratio::of(
            "redeem_per_check",
            "judging a token that counts once, and using it up / judging another token",
            AtMost(1.2),
            rounds().map(|_| {
                let redeemed = each_once(&|| minter.token_for_one_use(), &|it| minter.redeem(it));
                redeemed / each_once(&|| minter.token(), &|it| minter.check(it))
            }),
        ),
    ]
}

/// Tokens for OAuth clients.
async fn over_https() -> Vec<Ratio> {
    println!("tokens over HTTPS");
    let node = OverHttps::begin().await;
    let (mut certificate, mut assertion) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let grpc = node.grpc_us().await;
        let by_certificate = node.certificate_us().await;
        let by_assertion = node.assertion_us().await;
        let verification = raw::busy_p256_verification_us();
        println!(
            "  {grpc:.0} µs by gRPC, {by_certificate:.0} by certificate, {by_assertion:.0} by \
             assertion; a verification: {verification:.0}"
        );
        certificate.push(by_certificate / grpc);
        assertion.push((by_assertion - verification) / grpc);
    }
    vec![
        Ratio::of(
            "https_mint_per_grpc",
            "node's processor time for a token over HTTPS by certificate / by a call of gRPC",
            AtMost(1.3),
            certificate,
        ),
        Ratio::of(
            "https_assertion_per_grpc",
            "the same by assertion, less the check of its signature / by a call of gRPC",
            AtMost(1.3),
            assertion,
        ),
    ]
}

async fn routed(cluster: &Cluster) -> Ratio {
    Ratio::of(
        "redeem_routed_per_local",
        "how long a use takes at another node than the one that minted the token / at that one",
        AtMost(3.0),
        [routed_per_local(cluster).await],
    )
}

/// The SDK's verifier, which follows a node.
async fn verified_again(walk: &Walk) -> Ratio {
    println!("tokens that come again");
    let cluster = Cluster::of(1).await;
    let followed = Followed::of(&cluster).await;
    let rounds = (0..ROUNDS).map(|_| {
        let (verification, miss) = (followed.verification_ns(), walk.miss_ns());
        println!("  {verification:.0} ns; a read of memory: {miss:.0}");
        verification / miss
    });
    Ratio::of(
        "verify_cached_per_dram_miss",
        "verifying a token again, in a service's own process / one read of memory",
        AtMost(3.0),
        rounds,
    )
}

/// What a service does in its own process.
async fn in_process() -> Vec<Ratio> {
    let walk = Walk::new();
    let again = verified_again(&walk).await;
    println!("{REVOKED} revocations");
    let revoked = Revoked::of(REVOKED);
    let rounds = || 0..ROUNDS;
    vec![
        again,
        Ratio::of(
            "verify_cold_per_raw_verify",
            "judging a token that was never seen / checking its signature",
            AtMost(1.15),
            rounds().map(|_| raw::judgement_us() / raw::verification_us()),
        ),
        Ratio::of(
            "check_10m_batch_per_dram_miss",
            "judging one of 16 tokens together, 10 million others revoked / one read of memory",
            AtMost(1.0),
            rounds().map(|_| revoked.batch_ns() / walk.miss_ns()),
        ),
        Ratio::of(
            "check_10m_single_per_dram_miss",
            "the same for a token that is asked about by itself",
            AtMost(1.3),
            rounds().map(|_| revoked.single_ns() / walk.miss_ns()),
        ),
        Ratio::of(
            "bytes_per_revocation",
            "of the view and of what watchers go on by, in memory",
            AtMost(24.0),
            [revoked.bytes_each()],
        ),
    ]
}

async fn by_three_nodes() -> Vec<Ratio> {
    println!("three nodes");
    let mut cluster = Cluster::of(3).await;
    let home = cluster.path();
    let endpoints: Vec<String> = (cluster.nodes.iter())
        .flat_map(|node| ["--endpoint".to_owned(), node.api()])
        .collect();
    let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
    let mut ratios = vec![idle(&cluster).await, routed(&cluster).await];
    if let Some(etcd) = Etcd::start() {
        let writers = ["register", "--connections", "4", "--in-flight", "16"];
        let writers = [&writers[..], &["--for", "5s"], &endpoints].concat();
        let (mut alone, mut together) = (Vec::new(), Vec::new());
        for _ in 0..ROUNDS {
            let puts = etcd.puts_a_second(WRITING, None).await;
            let in_transactions = etcd.puts_a_second(WRITING, Some(BATCH)).await;
            println!("  etcd: {puts:.0} puts a second, {in_transactions:.0} in transactions");
            alone.push(a_second(&run(&home, &writers)) / puts);
            let batch = ["--batch", &BATCH.to_string()];
            let registered = a_second(&run(&home, &[&writers[..], &batch].concat()));
            together.push(registered / in_transactions);
        }
        ratios.push(Ratio::of(
            "writes_per_etcd",
            "durable registrations a second / puts of etcd, three nodes and 64 clients each",
            AtLeast(1.0),
            alone,
        ));
        ratios.push(Ratio::of(
            "batched_writes_per_etcd",
            "the same in messages of 64 / in transactions of 64",
            AtLeast(2.0),
            together,
        ));
    } else {
        println!("  etcd is not installed (Debian: etcd-server): no `writes_per_etcd`");
    }
    let leader = cluster.leader(&[0, 1, 2]).await;
    let load = [&["mint", "--for", "8s", "--warm-up", "1s"], &endpoints[..]].concat();
    let report = thread::scope(|scope| {
        let minting = scope.spawn(|| outlived(&home, &load));
        thread::sleep(Duration::from_secs(4));
        cluster.nodes[leader].kill();
        minting.join().unwrap()
    });
    ratios.push(Ratio::of(
        "mints_lost_on_leader_kill",
        "mints that the SDK gave up when the leader was killed under load",
        AtMost(0.0),
        [failed(&report)],
    ));
    ratios
}

/// Three nodes that nobody calls.
async fn idle(cluster: &Cluster) -> Ratio {
    cluster.settled().await;
    let processes: Vec<String> = (cluster.nodes.iter())
        .map(|node| node.pid().unwrap().to_string())
        .collect();
    let spent = || -> Duration { processes.iter().map(|process| cpu_time(process)).sum() };
    let shares = (0..ROUNDS).map(|_| {
        let (before, began) = (spent(), Instant::now());
        thread::sleep(RESTING);
        let share = (spent() - before).as_secs_f64() / began.elapsed().as_secs_f64();
        100.0 * share / processes.len() as f64
    });
    Ratio::of(
        "idle_percent_of_a_core",
        "processor time of an idle node, one of three / time",
        AtMost(0.5),
        shares,
    )
}

async fn with_many_agents() -> Vec<Ratio> {
    println!("{FEW} agents, and {MANY}");
    let (few, many) = (Crowded::with(FEW).await, Crowded::with(MANY).await);
    let delays = (0..ROUNDS).map(|_| {
        let delay = |crowded: &Crowded| {
            let load = ["fleet", "--agents", "1000"];
            delay_us(&run(&crowded.cluster.path(), &[&load[..], &SHORT].concat()))
        };
        delay(&many) / delay(&few)
    });
    let delays: Vec<f64> = delays.collect();
    // Measured last, when both nodes have done the same work and returned the memory of their
    // start.
    let memory_bytes = many.resident_bytes() - few.resident_bytes();
    vec![
        Ratio::of(
            "mint_p50_10m_per_1k",
            "median delay of a mint beside 10 million other agents / beside 1,000",
            AtMost(1.2),
            delays,
        ),
        Ratio::of(
            "rss_bytes_per_agent",
            "of the node's memory, for each of 10 million agents",
            AtMost(400.0),
            [memory_bytes / f64::from(MANY - FEW)],
        ),
    ]
}

/// The registry of a node, in this process.
fn with_many_instances() -> Vec<Ratio> {
    println!("{INSTANCES} instances of one agent");
    let mut minter = LoneMinter::default();
    settle();
    let before = resident_bytes("self");
    minter.enrol(INSTANCES);
    settle();
    let memory_bytes = resident_bytes("self") - before;
    drop(black_box(minter));
    vec![Ratio::of(
        "bytes_per_instance",
        "of the registry's memory, for each of 100,000 instances of one agent",
        AtMost(1_000.0),
        [memory_bytes / f64::from(INSTANCES)],
    )]
}

fn write(out: &Path, ratios: &[Ratio], fleet: &Value) {
    let table = table(ratios);
    println!("\n{table}");
    let figures: serde_json::Map<String, Value> = ratios
        .iter()
        .map(|ratio| (ratio.name.to_owned(), json!(ratio)))
        .collect();
    let report = json!({ "ratios": figures, "fleet": fleet, "profiles": PROFILES });
    fs::create_dir_all(out).unwrap();
    fs::write(out.join("report.json"), format!("{report:#}\n")).unwrap();
    plot::bounds(ratios, &out.join("report.svg"));
    let unmet = ratios.iter().filter(|ratio| !ratio.is_met).count();
    let why = format!("{unmet} are not met. Where the time and the memory go: `{PROFILES}`.");
    let page = format!("# make bench\n\n{table}\n{why}\n\n![](report.svg)\n");
    fs::write(out.join("report.md"), page).unwrap();
    println!("{}", out.join("report.json").display());
}
