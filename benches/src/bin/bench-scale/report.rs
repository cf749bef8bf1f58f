//! Writes `scale.md`, `scale.json` and `scale.svg`.

use std::{collections::BTreeSet, fmt::Write as _, fs, path::Path};

use chancery_benches::{
    plot,
    ratio::{self, Bound::AtLeast, Ratio, median},
};
use serde_json::json;

use crate::{
    load::{AGENTS_PER_SERVICE, CALLS_PER_WRITE},
    sizes::Size,
    sizing::{self, Memory},
    testbed::VOTERS,
    window::Window,
};

/// A row's name, its decimals, and its figure for a cluster.
type Row<'a> = (&'a str, usize, &'a dyn Fn(&Size) -> f64);

pub fn write(out: &Path, percent: u32, sizes: &[Size], memory: &Memory) {
    let quota = f64::from(percent) / 100.0;
    let ratios = ratios(sizes, quota);
    let page = format!(
        "# make bench NAME=scale\n\nEach node may use {percent} % of a core. Up to {VOTERS} nodes are \
         voters, and the others read replicas. Every call has a token and a record, every \
         {AGENTS_PER_SERVICE} agents share a service, and there is one registration and one \
         suspension for every {CALLS_PER_WRITE} calls. Figures are medians of {} rounds.\n\n\
         ![Mints per second by the number of nodes](scale.svg)\n\n{}\n\
         ## At capacity\n\n{}\n## At 60 % of capacity\n\nLatency includes the time for which the \
         quota suspends a node. Shorter queues mean smaller batches, so a mint costs more than \
         at capacity.\n\n{}\n## CPU time at capacity\n\nMicroseconds for each mint, on \
         all nodes together.\n\n{}\n## Sizing\n\n{}",
        sizes[0].saturated.len(),
        ratio::table(&ratios),
        at_capacity(sizes, quota),
        at_target(sizes, quota),
        by_thread(sizes),
        sizing::section(sizes, memory),
    );
    println!("\n{page}");
    fs::write(out.join("scale.md"), page).unwrap();
    let all = json!({
        "node_percent": percent,
        "ratios": ratios,
        "sizes": sizes,
        "memory": memory,
        "sizing": sizing::rows(sizes, memory),
    });
    fs::write(out.join("scale.json"), format!("{all:#}\n")).unwrap();
    let capacities =
        (sizes.iter()).map(|it| (it.nodes as f64, it.at_capacity(Window::completed_rate)));
    let caption = format!("Recorded mints of nodes with {percent} % of a core each");
    plot::scaling(
        &caption,
        &Vec::from_iter(capacities),
        &out.join("scale.svg"),
    );
}

/// The target, and the condition under which the run has measured the nodes.
fn ratios(sizes: &[Size], quota: f64) -> [Ratio; 2] {
    let worst = |figure: &dyn Fn(&Size) -> f64| [sizes.iter().map(figure).fold(f64::MAX, f64::min)];
    [
        Ratio::of(
            "scale_efficiency",
            "recorded mints per second of the largest cluster / as many times one node's",
            AtLeast(0.85),
            sizes[sizes.len() - 1].efficiencies(&sizes[0]),
        ),
        Ratio::of(
            "scale_quota_used",
            "the least share of its quota that a node used; if low, the generator was the limit",
            AtLeast(0.95),
            worst(&|size| size.at_capacity(|it| it.least(|node| node.cores)) / quota),
        ),
    ]
}

/// A count of all rounds, divided by their mints.
fn share(rounds: &[Window], count: fn(&Window) -> u64) -> f64 {
    let sum = |count: fn(&Window) -> u64| rounds.iter().map(count).sum::<u64>() as f64;
    sum(count) / sum(|it| it.mints)
}

fn cpu_us(window: &Window) -> f64 {
    1e6 * window.cores() / window.rate()
}

/// The most connections that a node has gained since it was idle, divided by the mean.
fn imbalance(window: &Window, idle: &Window) -> f64 {
    let nodes = window.nodes.iter().zip(&idle.nodes);
    let gained = Vec::from_iter(nodes.map(|(now, idle)| now.descriptors - idle.descriptors));
    gained.iter().copied().fold(0.0, f64::max) * gained.len() as f64 / gained.iter().sum::<f64>()
}

fn at_capacity(sizes: &[Size], quota: f64) -> String {
    let efficiencies = |size: &Size| Vec::from_iter(size.efficiencies(&sizes[0]));
    let rows: &[Row<'_>] = &[
        ("Agents", 0, &|size| size.agents as f64),
        ("Mints per second", 0, &|size| {
            size.at_capacity(Window::rate)
        }),
        ("Recorded mints per second", 0, &|size| {
            size.at_capacity(Window::completed_rate)
        }),
        ("Efficiency", 2, &|size| median(efficiencies(size))),
        ("Efficiency, worst round", 2, &|size| {
            efficiencies(size).into_iter().fold(f64::MAX, f64::min)
        }),
        ("Efficiency, best round", 2, &|size| {
            efficiencies(size).into_iter().fold(0.0, f64::max)
        }),
        ("CPU per mint, µs", 0, &|size| size.at_capacity(cpu_us)),
        ("CPU per recorded mint above idle, µs", 0, &|size| {
            1e6 * size.cost_of_mint()
        }),
        ("Idle node, mean, % of a core", 2, &|size| {
            100.0 * size.idle.cores() / size.nodes as f64
        }),
        ("Idle leader, % of a core", 2, &|size| {
            100.0 * size.idle.most(|node| node.cores)
        }),
        ("Quota used, least of any node, %", 0, &|size| {
            100.0 * size.at_capacity(|it| it.least(|node| node.cores)) / quota
        }),
        ("Load generator, % of its core", 0, &|size| {
            100.0 * size.at_capacity(|it| it.generator_cores)
        }),
        ("Calls stored, % of mints", 0, &|size| {
            100.0 * share(&size.saturated, |it| it.records)
        }),
        ("Retries, % of mints", 2, &|size| {
            100.0 * share(&size.saturated, |it| it.retries)
        }),
        ("Failed calls, % of mints", 2, &|size| {
            100.0 * share(&size.saturated, |it| it.failed)
        }),
    ];
    table(sizes, rows)
}

fn at_target(sizes: &[Size], quota: f64) -> String {
    let rows: &[Row<'_>] = &[
        ("Mints per second", 0, &|size| size.at_target(Window::rate)),
        ("Mints per second per agent", 1, &|size| {
            size.at_target(Window::rate) / size.agents as f64
        }),
        ("CPU per mint, µs", 0, &|size| size.at_target(cpu_us)),
        ("Quota used, mean, %", 0, &|size| {
            100.0 * size.at_target(Window::cores) / size.nodes as f64 / quota
        }),
        ("Quota used, busiest node, %", 0, &|size| {
            100.0 * size.at_target(|it| it.most(|node| node.cores)) / quota
        }),
        (
            "Clients of the fullest node / of an average one",
            2,
            &|size| size.at_target(|it| imbalance(it, &size.idle)),
        ),
        ("p50, ms", 1, &|size| size.at_target(|it| it.p50_ms)),
        ("p99, ms", 0, &|size| size.at_target(|it| it.p99_ms)),
        ("Memory of the largest node, MB", 0, &|size| {
            size.at_target(|it| it.most(|node| node.memory_mb))
        }),
        ("Failed calls, % of mints", 2, &|size| {
            100.0 * share(&size.paced, |it| it.failed)
        }),
    ];
    table(sizes, rows)
}

fn by_thread(sizes: &[Size]) -> String {
    let nodes = sizes.iter().flat_map(|size| &size.saturated[0].nodes);
    let threads = nodes.flat_map(|node| &node.threads);
    let names = BTreeSet::from_iter(threads.filter(|it| *it.1 > 1e-4).map(|it| it.0));
    let mut text = table(sizes, &[]);
    for name in names {
        let cost = |window: &Window| {
            let cores = window.nodes.iter().filter_map(|it| it.threads.get(name));
            1e6 * cores.sum::<f64>() / window.rate()
        };
        let title = format!("`{name}` threads");
        add_row(&mut text, sizes, (&title, 1, &|it| it.at_capacity(cost)));
    }
    text
}

fn table(sizes: &[Size], rows: &[Row<'_>]) -> String {
    let mut text = String::new();
    add_row(&mut text, sizes, ("Nodes", 0, &|size| size.nodes as f64));
    writeln!(text, "|---|{}", "---|".repeat(sizes.len())).unwrap();
    rows.iter().for_each(|row| add_row(&mut text, sizes, *row));
    text
}

fn add_row(text: &mut String, sizes: &[Size], (name, decimals, figure): Row<'_>) {
    let cells = sizes.iter().map(|it| format!("{:.decimals$}", figure(it)));
    writeln!(text, "| {name} | {} |", Vec::from_iter(cells).join(" | ")).unwrap();
}
