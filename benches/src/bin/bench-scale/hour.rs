//! Holds three nodes at 60 % of their capacity, and writes `hour.md` and `hour.json`.

use std::{collections::BTreeMap, fmt::Write as _, fs, path::Path, time::Duration};

use chancery_benches::ratio::{Bound::AtMost, Ratio, median, table};
use chancery_tests::http;
use serde::Serialize;
use serde_json::json;

use crate::{
    TARGET_LOAD,
    testbed::{Testbed, VOTERS},
    window::{Window, measure},
};

const SAMPLES: usize = 60;
/// The sample that the last one is compared with: ten minutes into an hour.
const EARLY: usize = 10;
/// The allocator moves resident memory by several percent within seconds, so each of the compared
/// figures is the median of this many samples, up to its time.
const SMOOTHED: usize = 3;
/// The gauges that explain a node's memory.
const GAUGES: [&str; 5] = [
    "chancery_heap_bytes",
    "chancery_memory_bytes",
    "chancery_agents",
    "chancery_log_entries",
    "chancery_call_log_bytes",
];

#[derive(Serialize)]
struct Sample {
    window: Window,
    /// The gauges of each node.
    gauges: Vec<BTreeMap<String, f64>>,
}

pub fn watch(out: &Path, percent: u32, minutes: u32) {
    let rate = TARGET_LOAD * capacity(percent);
    // A new cluster, because the queues of a saturated node would inflate its early memory.
    let testbed = Testbed::start(VOTERS, percent);
    testbed.warm_up();
    let span = Duration::from_secs(60) * minutes / SAMPLES as u32;
    let samples = testbed.run(testbed.load.paced(rate, async {
        let mut samples = Vec::new();
        for number in 1..=SAMPLES {
            let window = measure(&testbed.cluster, &testbed.load, span).await;
            println!("{number}/{SAMPLES}: {}", window.summary());
            let mut gauges = Vec::new();
            if [EARLY, SAMPLES].contains(&number) {
                for node in &testbed.cluster.nodes {
                    gauges.push(read_gauges(node.admin()).await);
                }
            }
            samples.push(Sample { window, gauges });
        }
        samples
    }));
    write(out, percent, minutes, rate, &samples);
}

fn capacity(percent: u32) -> f64 {
    let testbed = Testbed::start(VOTERS, percent);
    testbed.warm_up();
    median((0..3).map(|_| {
        let window = testbed.saturate();
        println!("saturated: {}", window.summary());
        window.completed_rate()
    }))
}

async fn read_gauges(address: String) -> BTreeMap<String, f64> {
    let answer = tokio::task::spawn_blocking(move || http::get(&address, "/metrics"));
    let (_, text) = answer.await.unwrap().unwrap_or_default();
    let gauges = text.lines().filter_map(|line| {
        let (name, value) = line.rsplit_once(' ')?;
        let is_wanted = GAUGES.contains(&name.split('{').next()?);
        is_wanted.then_some((name.to_owned(), value.parse().ok()?))
    });
    gauges.collect()
}

fn overall_p99_ms(samples: &[Sample]) -> f64 {
    let mut all = Vec::from_iter(samples.iter().flat_map(|it| &it.window.latencies));
    let rank = all.len() * 99 / 100;
    all.select_nth_unstable(rank).1.as_secs_f64() * 1e3
}

fn write(out: &Path, percent: u32, minutes: u32, rate: f64, samples: &[Sample]) {
    let (early, last) = (&samples[EARLY - 1], &samples[SAMPLES - 1]);
    let memory_mb = |node: usize, end: usize| {
        let recent = samples[end - SMOOTHED..end].iter();
        median(recent.map(|it| it.window.nodes[node].memory_mb))
    };
    let growth = (0..VOTERS).map(|node| memory_mb(node, SAMPLES) / memory_mb(node, EARLY));
    let ratios = [
        Ratio::of(
            "hour_memory_growth",
            "a node's memory at the end / after a sixth of the time, for the node that grew most",
            AtMost(1.1),
            [growth.fold(0.0, f64::max)],
        ),
        Ratio::of(
            "hour_p99_ms",
            "the 99th percentile of all mints' latencies, in milliseconds",
            AtMost(100.0),
            [overall_p99_ms(samples)],
        ),
    ];
    let sum = |count: fn(&Window) -> u64| samples.iter().map(|it| count(&it.window)).sum::<u64>();
    let mut page = format!(
        "# make bench NAME=scale PART=hour\n\nThree nodes with {percent} % of a core each were offered \
         {rate:.0} calls a second for {minutes} minutes. They minted {} tokens, stored {} calls and \
         made {} changes. {} calls failed.\n\n{}\n\
         | Node | Figure | After a sixth | At the end |\n|---|---|---|---|\n",
        sum(|it| it.mints),
        sum(|it| it.records),
        sum(|it| it.writes),
        sum(|it| it.failed),
        table(&ratios),
    );
    for (node, number) in (0..VOTERS).zip(1..) {
        let [before, after] = [EARLY, SAMPLES].map(|end| memory_mb(node, end));
        writeln!(
            page,
            "| {number} | Resident memory, MB | {before:.1} | {after:.1} |"
        )
        .unwrap();
        for (name, after) in &last.gauges[node] {
            let before = early.gauges[node].get(name).unwrap_or(&f64::NAN);
            writeln!(page, "| {number} | `{name}` | {before} | {after} |").unwrap();
        }
    }
    println!("\n{page}");
    fs::write(out.join("hour.md"), page).unwrap();
    let all = json!({
        "node_percent": percent,
        "minutes": minutes,
        "rate": rate,
        "ratios": ratios,
        "samples": samples,
    });
    fs::write(out.join("hour.json"), format!("{all:#}\n")).unwrap();
}
