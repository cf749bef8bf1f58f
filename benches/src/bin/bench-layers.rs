//! `make bench NAME=layers`: prints what each layer of a node adds to a request, as Markdown.

use std::{env, process::ExitCode};

use chancery_benches::{
    check_caller::CheckForm,
    counting::{Cost, CountedCluster, CountedServers, Profile, layer_names},
    mint_caller::Transport,
};
use chancery_tests::https::KeepAlive;

const PARTS: [&str; 5] = ["mints", "checks", "introspections", "writes", "forwarded"];
const MINTS: [(&str, Transport, usize); 3] = [
    ("A unary mint", Transport::Unary, 1),
    ("A unary mint, 8 in flight", Transport::Unary, 8),
    ("A streamed mint", Transport::Stream, 1),
];
const CHECKS: [(&str, CheckForm); 3] = [
    ("A unary check", CheckForm::Unary),
    ("A streamed check", CheckForm::Streamed(1)),
    ("16 streamed checks", CheckForm::Streamed(16)),
];
/// How many of the most expensive functions are listed for each count.
const FUNCTIONS: usize = 40;

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let chosen: Vec<String> = env::args().skip(1).collect();
    if let Some(unknown) = chosen.iter().find(|it| !PARTS.contains(&it.as_str())) {
        eprintln!("there is no part `{unknown}`: use {}", PARTS.join(", "));
        return ExitCode::from(2);
    }
    let is_chosen = |part: &str| chosen.is_empty() || chosen.iter().any(|it| it == part);
    if is_chosen("mints") {
        let (mut counted, minimal) = CountedServers::minimal();
        let mut cluster = CountedCluster::start(0).await;
        for (title, transport, in_flight) in MINTS {
            let baseline = counted.mint(minimal.client(), transport, in_flight).await;
            let node = cluster.mint(transport, in_flight).await;
            report(title, &node, Some(&baseline));
        }
    }
    if is_chosen("checks") {
        let (mut counted, minimal) = CountedServers::minimal();
        let mut cluster = CountedCluster::start(0).await;
        for (title, form) in CHECKS {
            let token = cluster.token().await;
            let baseline = counted.check(&minimal.client(), &token, form).await;
            report(title, &cluster.check(&token, form).await, Some(&baseline));
        }
    }
    if is_chosen("introspections") {
        let (mut counted, minimal) = CountedServers::minimal();
        let mut cluster = CountedCluster::start(0).await;
        let token = cluster.token().await;
        let connection = KeepAlive::open(&minimal.address, &minimal.root, None).await;
        let baseline = counted.introspect(connection, &token).await;
        let node = cluster.introspect(&token).await;
        report("An introspection with mutual TLS", &node, Some(&baseline));
    }
    if is_chosen("writes") {
        let mut cluster = CountedCluster::start(0).await;
        report("A write", &cluster.write(1).await, None);
        report("A write, 16 in flight", &cluster.write(16).await, None);
    }
    if is_chosen("forwarded") {
        let both = CountedCluster::start(1).await.write(16).await;
        report("A forwarded write, 16 in flight, two nodes", &both, None);
    }
    ExitCode::SUCCESS
}

fn report(title: &str, node: &Profile, minimal: Option<&Profile>) {
    println!("## {title}\n");
    if minimal.is_some() {
        println!("Each cell is: node − minimal server = difference.\n");
    }
    println!("| Layer | {} |\n|---|---|---|---|", Cost::UNITS.join(" | "));
    for layer in layer_names().map(Some).chain([None]) {
        let figures = |of: &Profile| {
            of.total(|it| layer.is_none_or(|layer| it == layer))
                .figures()
        };
        let baseline = minimal.map(figures);
        print!("| {} |", layer.unwrap_or("**Total**"));
        for (at, ours) in figures(node).into_iter().enumerate() {
            match baseline.map(|it| it[at]) {
                Some(least) => print!(" {ours:.0} − {least:.0} = {:.0} |", ours - least),
                None => print!(" {ours:.0} |"),
            }
        }
        println!();
    }
    let mut functions: Vec<_> = node.functions().collect();
    for (at, unit) in Cost::UNITS.into_iter().enumerate() {
        functions.sort_by(|(_, a), (_, b)| b.figures()[at].total_cmp(&a.figures()[at]));
        println!("\n| Function | {unit} |\n|---|---|");
        for (name, cost) in functions.iter().take(FUNCTIONS) {
            println!("| `{name}` | {:.0} |", cost.figures()[at]);
        }
    }
    functions.retain(|(_, cost)| cost.atomic_writes >= 0.5);
    functions.sort_by(|(_, a), (_, b)| b.atomic_writes.total_cmp(&a.atomic_writes));
    println!("\n| Function | atomic writes |\n|---|---|");
    for (name, cost) in functions {
        println!("| `{name}` | {:.0} |", cost.atomic_writes);
    }
    println!();
}
