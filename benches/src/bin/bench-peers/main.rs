//! `make bench NAME=peers`: measures Chancery and other servers in alternating rounds on one machine.
//!
//! `CHANCERY_COMPARED` may list other `chancery` binaries, separated by colons. They take part in
//! the same rounds, which gives a paired measurement of a change.

mod checks;
mod fleet;
mod oauth;
mod replay;
mod sdk;
mod tokens;
mod writes;

use std::{env, fs, path::Path, process::ExitCode, time::Duration};

use chancery_benches::{
    plot,
    ratio::{Ratio, median, table},
    sample::{Comparison, Series},
};
use chancery_tests::{chancery::Build, cluster::Cluster};
use serde_json::json;

const OURS: &str = "Chancery";
const MINIMAL: &str = "Minimal";
const ROUNDS: usize = 9;
/// The duration of one measurement. It is short because the speed of a shared machine drifts.
const SPAN: Duration = Duration::from_secs(2);

type Part = fn(&mut Comparison) -> Vec<Ratio>;
const PARTS: [(&str, Part); 7] = [
    ("tokens", tokens::compare),
    ("oauth", oauth::compare),
    ("fleet", fleet::compare),
    ("streams", sdk::streams),
    ("sdk", sdk::fleet),
    ("writes", writes::compare),
    ("checks", checks::compare),
];

fn main() -> ExitCode {
    let mut arguments = env::args().skip(1);
    let out = arguments.next().unwrap_or("target/bench".to_owned());
    let (chosen, names): (Vec<_>, _) = (arguments.collect(), PARTS.map(|(name, _)| name));
    if let Some(unknown) = chosen.iter().find(|it| !names.contains(&it.as_str())) {
        eprintln!("there is no part `{unknown}`: use {}", names.join(", "));
        return ExitCode::from(2);
    }
    if let Some(missing) = compared().iter().find(|it| !Path::new(it).is_file()) {
        eprintln!("`{missing}` is not a file: list `chancery` binaries in CHANCERY_COMPARED");
        return ExitCode::from(2);
    }
    let (mut results, mut ratios) = (Comparison::default(), Vec::new());
    for (name, compare) in PARTS {
        if chosen.is_empty() || chosen.iter().any(|it| it == name) {
            println!("{name}");
            ratios.extend(compare(&mut results));
        }
        if !results.series().is_empty() {
            write(Path::new(&out), &results, &ratios);
        }
    }
    if results.series().is_empty() {
        eprintln!("nothing was measured: install the servers that were skipped");
        return ExitCode::FAILURE;
    }
    println!("\n{}\nThe results are in {out}.", tables(&results, &ratios));
    ExitCode::SUCCESS
}

/// Yields the indices of `count` systems in measurement order, for all rounds. Each round reverses
/// the order, so that no system always runs beside another's background work.
fn turns(count: usize) -> impl Iterator<Item = usize> {
    (0..ROUNDS).flat_map(move |round| {
        (0..count).map(move |at| if round % 2 == 0 { at } else { count - 1 - at })
    })
}

fn compared() -> Vec<String> {
    let paths = env::var("CHANCERY_COMPARED").unwrap_or_default();
    paths.split_terminator(':').map(str::to_owned).collect()
}

/// Starts a cluster of `size` nodes for this build and for each binary in `CHANCERY_COMPARED`.
async fn clusters(size: usize) -> Vec<(String, Cluster)> {
    let mut clusters = vec![(OURS.to_owned(), Cluster::of(size).await)];
    for path in compared() {
        let build = Build::at(std::path::absolute(&path).unwrap());
        clusters.push((path, Cluster::of_build(build, size).await));
    }
    clusters
}

fn tables(results: &Comparison, ratios: &[Ratio]) -> String {
    let rows = results.series().iter().map(|series| {
        let Series { load, system, .. } = series;
        let pairs = results.pairs(load, [system, OURS]);
        format!(
            "| {load} | {system} | {:.0} | {:.0} | {:.2} | {:.2} | {:.2} | {:.0} |\n",
            series.median(|sample| sample.per_second),
            1e6 / series.median(|sample| sample.cpu_us),
            median(pairs.iter().map(|(it, ours)| it.cpu_us / ours.cpu_us)),
            series.median(|sample| sample.p50_ms),
            series.median(|sample| sample.p99_ms),
            series.median(|sample| sample.memory_mb),
        )
    });
    format!(
        "| Load | Server | Per second | Per second per core | CPU ÷ Chancery's | p50, ms | p99, ms \
         | Memory, MB |\n|---|---|---|---|---|---|---|---|\n{}\n{}",
        rows.collect::<String>(),
        table(ratios)
    )
}

fn write(out: &Path, results: &Comparison, ratios: &[Ratio]) {
    let page = format!(
        "# make bench NAME=peers\n\n{}\n![](peers.svg)\n\n`docs/reference/benchmarks.md` describes the \
         loads, and how the servers' work differs.\n",
        tables(results, ratios)
    );
    let mut report = json!({ "series": results });
    for ratio in ratios {
        report[ratio.name] = ratio.value.into();
    }
    fs::create_dir_all(out).unwrap();
    fs::write(out.join("peers.md"), page).unwrap();
    fs::write(out.join("peers.json"), format!("{report:#}\n")).unwrap();
    plot::comparison(results, OURS, &out.join("peers.svg"));
}
