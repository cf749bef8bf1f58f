//! `make bench NAME=guard`: detects performance regressions by counting work instead of timing it,
//! because counts depend little on the machine's load. Checks the instruction counts of hot paths
//! against the limits in `budgets.toml`, and the counts for whole requests against
//! `request-budgets.toml`.

#![allow(clippy::cast_precision_loss)]

use std::{
    collections::BTreeMap,
    env, fs,
    process::{Command, ExitCode},
};

use chancery_benches::{
    claims,
    counting::{Cost, CountedCluster, handles_commands, is_repeatable},
    expected, key,
    mint_caller::Transport,
    now,
    revoked::Revoked,
    view,
};
use chancery_revocation::{Facts, Proof, Verdict, validate, validate_facts};
use chancery_server_minting::tokens::test_support::MinterFixture;

const BUDGETS: &str = include_str!("../../budgets.toml");
const REQUEST_BUDGETS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/request-budgets.toml");
const HEADER: &str = "# The cost of a whole request in the repeatable layers. Written by `make bench NAME=guard RECORD=1`.";
/// The whole requests that have budgets, with the transport of those that are mints.
const REQUESTS: [(&str, Option<Transport>); 3] = [
    ("unary_mint", Some(Transport::Unary)),
    ("streamed_mint", Some(Transport::Stream)),
    ("write", None),
];
const ATTEMPTS: usize = 3;
/// How often each operation is repeated.
const TIMES: u64 = 1_000;

/// The factor by which a count may exceed its budget, because hash keys, entropy and scheduling
/// vary between runs.
const TOLERANCE: f64 = 1.05;
/// On a loaded machine, a node's periodic commands add noise to the count of a write.
const WRITE_TOLERANCE: f64 = 1.15;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => guard(),
        [option] if option == "--record" => record(),
        [work] => {
            counted(&mut *prepared(work));
            ExitCode::SUCCESS
        }
        _ => ExitCode::FAILURE,
    }
}

fn guard() -> ExitCode {
    if !is_comparable() {
        return skip("bench-guard: the budgets are for x86-64 with AVX2");
    }
    let budgets: BTreeMap<String, f64> = toml::from_str(BUDGETS).unwrap();
    let mut over = false;
    for (work, budget) in budgets {
        let each = instructions(&work) / TIMES as f64;
        over |= exceeds(&work, "instructions", each, budget);
    }
    let budgets = fs::read_to_string(REQUEST_BUDGETS).unwrap();
    let budgets: BTreeMap<String, Cost> = toml::from_str(&budgets).unwrap();
    over |= requests_exceed(&budgets);
    if over {
        eprintln!(
            "find what became slower with `make bench NAME=layers`, or raise its budget and say why: \
             edit benches/budgets.toml, or run `make bench NAME=guard RECORD=1` for whole requests"
        );
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Prints a count beside its budget, and returns whether it is too high.
fn exceeds(work: &str, unit: &str, count: f64, budget: f64) -> bool {
    let tolerance = if work == "write" {
        WRITE_TOLERANCE
    } else {
        TOLERANCE
    };
    let exceeds = count > budget * tolerance;
    let verdict = if exceeds { "OVER" } else { "within" };
    println!("{work:14} {count:9.0} {unit}, {verdict} its {budget:.0}");
    exceeds
}

/// Makes the current counts of whole requests their budgets.
fn record() -> ExitCode {
    if !is_comparable() {
        eprintln!("record the budgets on x86-64 with AVX2");
        return ExitCode::FAILURE;
    }
    let budgets = toml::to_string(&requests()).unwrap();
    fs::write(REQUEST_BUDGETS, format!("{HEADER}\n\n{budgets}")).unwrap();
    print!("{budgets}");
    ExitCode::SUCCESS
}

/// Whether a request exceeds its budget in every attempt. A stalled machine can add retries to one
/// attempt, but a regression shows in all.
#[tokio::main(flavor = "current_thread")]
async fn requests_exceed(budgets: &BTreeMap<String, Cost>) -> bool {
    let (mut cluster, mut any) = (CountedCluster::start(0).await, false);
    'requests: for (request, transport) in REQUESTS {
        // A missing budget allows nothing.
        let budget = budgets.get(request).copied().unwrap_or_default();
        for _ in 0..ATTEMPTS {
            let (cost, mut over) = (count(&mut cluster, transport).await, false);
            for (at, unit) in Cost::UNITS.into_iter().enumerate() {
                over |= exceeds(request, unit, cost.figures()[at], budget.figures()[at]);
            }
            if !over {
                continue 'requests;
            }
        }
        any = true;
    }
    any
}

#[tokio::main(flavor = "current_thread")]
async fn requests() -> BTreeMap<&'static str, Cost> {
    let (mut cluster, mut costs) = (CountedCluster::start(0).await, BTreeMap::new());
    for (request, transport) in REQUESTS {
        costs.insert(request, count(&mut cluster, transport).await.rounded_up());
    }
    costs
}

/// Counts mints over `transport`, or else writes, one at a time.
async fn count(cluster: &mut CountedCluster, transport: Option<Transport>) -> Cost {
    let profile = match transport {
        Some(transport) => cluster.mint(transport, 1).await,
        None => cluster.write(1).await,
    };
    let cost = profile
        .total(|layer| is_repeatable(layer) && (transport.is_none() || !handles_commands(layer)));
    // Counting relies on function names, which a library update can change. A count near zero
    // would then pass any budget.
    for (unit, figure) in Cost::UNITS.into_iter().zip(cost.figures()) {
        assert!(
            figure >= 1.0,
            "counted no {unit} for a request: update the function names in benches/src/counting"
        );
    }
    cost
}

/// Reports that the instruction count check was skipped. In CI, a skip is a failure.
fn skip(reason: &str) -> ExitCode {
    let script = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../tests/harness/scripts/skip.sh"
    );
    if Command::new(script).arg(reason).status().unwrap().success() {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn is_comparable() -> bool {
    #[cfg(target_arch = "x86_64")]
    let comparable = std::is_x86_feature_detected!("avx2");
    #[cfg(not(target_arch = "x86_64"))]
    let comparable = false;
    comparable
}

/// Runs the operation `work` in a child process under Callgrind, and returns the total instruction
/// count of all repetitions.
fn instructions(work: &str) -> f64 {
    let counted = Command::new("valgrind")
        .args(["--tool=callgrind", "--callgrind-out-file=/dev/null"])
        .arg("--toggle-collect=bench_guard::counted")
        .arg(env::current_exe().unwrap())
        .arg(work)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&counted.stderr);
    let collected = said
        .lines()
        .find_map(|line| line.split("Collected : ").nth(1));
    let collected = collected.filter(|_| counted.status.success());
    collected
        .unwrap_or_else(|| panic!("{work}: {said}"))
        .trim()
        .parse()
        .unwrap()
}

/// Runs `work` `TIMES` times. Callgrind counts only the instructions within this function.
#[inline(never)]
fn counted(work: &mut dyn FnMut(u64)) {
    (0..TIMES).for_each(work);
}

fn prepared(work: &str) -> Box<dyn FnMut(u64)> {
    match work {
        "mint" => minted(),
        "person_mint" => minted_for_people(),
        "verify" => verified(),
        "judge" => validated(),
        "apply" => applied(),
        _ => panic!("{work} is not an operation of budgets.toml"),
    }
}

fn minted() -> Box<dyn FnMut(u64)> {
    let minter = MinterFixture::default();
    Box::new(move |_| assert!(!minter.token().is_empty()))
}

fn minted_for_people() -> Box<dyn FnMut(u64)> {
    let mut minter = MinterFixture::default();
    let mut runs = minter.run_for_people(100).into_iter().cycle();
    Box::new(move |_| assert!(!minter.token_with(runs.next().unwrap()).is_empty()))
}

fn verified() -> Box<dyn FnMut(u64)> {
    let (view, claims) = (view(1_000), claims());
    let token = key().token(&claims).unwrap();
    let expected = expected();
    let proof = Proof {
        certificate: claims.cnf,
    };
    Box::new(move |_| {
        let verdict = validate(&token, &expected, &proof, &view, &now());
        assert!(matches!(verdict, Verdict::Valid(..)));
    })
}

fn validated() -> Box<dyn FnMut(u64)> {
    let (view, claims, key_id) = (view(1_000), claims(), key().public().key_id());
    Box::new(move |_| {
        let facts = Facts::of(key_id, &claims);
        let verdict = validate_facts(&facts, Revoked::LIMITS, &view, &now());
        assert!(matches!(verdict, Verdict::Valid(..)));
    })
}

fn applied() -> Box<dyn FnMut(u64)> {
    let mut minter = MinterFixture::default();
    Box::new(move |number| minter.register(&format!("worker-{number}")))
}
