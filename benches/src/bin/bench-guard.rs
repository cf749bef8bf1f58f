//! `make bench-guard`: compares the instructions of the hot paths with `budgets.toml`. The count is
//! the same on a busy machine, so that a slower path is not mistaken for noise.

#![allow(clippy::cast_precision_loss)]

use std::{
    collections::BTreeMap,
    env,
    process::{Command, ExitCode},
};

use chancery_benches::{claims, expected, key, now, revoked::Revoked, view};
use chancery_revocation::{Facts, Proof, Verdict, judge, judge_facts};
use chancery_server_minting::tokens::test_support::MinterFixture;

const BUDGETS: &str = include_str!("../../budgets.toml");
/// How often each operation is repeated.
const TIMES: u64 = 1_000;

/// The factor by which an instruction count may exceed its budget, because hash keys and entropy
/// vary between runs.
const TOLERANCE: f64 = 1.05;

fn main() -> ExitCode {
    let arguments: Vec<String> = env::args().skip(1).collect();
    match arguments.as_slice() {
        [] => guard(),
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
        let exceeds = each > budget * TOLERANCE;
        let verdict = if exceeds { "TOO MANY" } else { "within" };
        println!("{work:8} {each:9.0} instructions, {verdict} its {budget:.0}");
        over |= exceeds;
    }
    if over {
        eprintln!(
            "find what became slower, or raise its budget in benches/budgets.toml and say why"
        );
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Reports that the instruction count check was skipped. In CI, a skip is a failure.
fn skip(reason: &str) -> ExitCode {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/skip.sh");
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
        "verify" => verified(),
        "judge" => judged(),
        "apply" => applied(),
        _ => panic!("{work} is not an operation of budgets.toml"),
    }
}

fn minted() -> Box<dyn FnMut(u64)> {
    let minter = MinterFixture::default();
    Box::new(move |_| assert!(!minter.token().is_empty()))
}

fn verified() -> Box<dyn FnMut(u64)> {
    let (view, claims) = (view(1_000), claims());
    let token = key().token(&claims).unwrap();
    let expected = expected();
    let proof = Proof {
        certificate: claims.cnf,
    };
    Box::new(move |_| {
        let verdict = judge(&token, &expected, &proof, &view, &now());
        assert!(matches!(verdict, Verdict::Valid(..)));
    })
}

fn judged() -> Box<dyn FnMut(u64)> {
    let (view, claims, key_id) = (view(1_000), claims(), key().public().key_id());
    Box::new(move |_| {
        let facts = Facts::of(key_id, &claims);
        let verdict = judge_facts(&facts, Revoked::LIMITS, &view, &now());
        assert!(matches!(verdict, Verdict::Valid(..)));
    })
}

fn applied() -> Box<dyn FnMut(u64)> {
    let mut minter = MinterFixture::default();
    Box::new(move |number| minter.register(&format!("worker-{number}")))
}
