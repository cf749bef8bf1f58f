//! `make bench NAME=growth`: measures how the cost of each operation changes as the cluster grows.

#![allow(clippy::cast_precision_loss)]

use std::{fmt::Write as _, fs, path::Path};

use chancery_benches::{
    crowded::Crowded,
    load::{a_second, cost_us, delay_us, run},
    plot::{self, Growth},
    revoked::Revoked,
};
use chancery_client::{Verifier, VerifierConfig};
use chancery_tests::{cluster::Cluster, service::Service};

const SHORT: [&str; 4] = ["--for", "10s", "--warm-up", "2s"];
/// How many verifiers share one service identity. It is below the per-principal connection limit.
const PER_SERVICE: usize = 200;
const FLEET: [&str; 3] = ["fleet", "--agents", "1000"];

#[tokio::main]
async fn main() {
    let out = std::env::args()
        .nth(1)
        .unwrap_or_else(|| "target/bench".to_owned());
    let out = Path::new(&out);
    fs::create_dir_all(out).unwrap();
    let mut page = "# make bench NAME=growth\n".to_owned();
    for (name, growth) in [
        ("revocations", revocations()),
        ("ancestors", ancestors()),
        ("agents", agents().await),
        ("nodes", nodes().await),
        ("watchers", watchers().await),
    ] {
        let picture = format!("growth-{name}.svg");
        plot::growth(&growth, &out.join(&picture));
        section(&mut page, &growth, &picture);
    }
    println!("\n{page}");
    fs::write(out.join("growth.md"), page).unwrap();
}

fn section(page: &mut String, growth: &Growth, picture: &str) {
    write!(page, "\n## {0}\n\n![]({picture})\n\n| {0} |", growth.of).unwrap();
    let names = growth.costs.iter().map(|(name, _)| format!(" {name} |"));
    page.extend(names);
    page.push_str("\n|---|");
    page.extend(growth.costs.iter().map(|_| "---|"));
    let counts = growth.costs.first().map_or(&[][..], |(_, points)| points);
    for (row, (count, _)) in counts.iter().enumerate() {
        write!(page, "\n| {count} |").unwrap();
        let costs = growth
            .costs
            .iter()
            .filter_map(|(_, points)| points.get(row));
        page.extend(costs.map(|(_, cost)| format!(" {cost:.1} |")));
    }
    page.push('\n');
}

fn revocations() -> Growth {
    let (mut alone, mut together, mut older) = (Vec::new(), Vec::new(), Vec::new());
    for count in [0, 100_000, 1_000_000, 10_000_000] {
        println!("{count} revocations");
        let revoked = Revoked::of(count);
        alone.push((f64::from(count), revoked.single_ns()));
        together.push((f64::from(count), revoked.batch_ns()));
        older.push((f64::from(count), revoked.older_ns()));
    }
    Growth {
        of: "live revocations",
        costs: vec![
            ("a check, ns", alone),
            ("a check among 16, ns", together),
            ("of a token older than the last suspension, ns", older),
        ],
    }
}

fn ancestors() -> Growth {
    let revoked = Revoked::of(1_000_000);
    let costs = (0..8).map(|ancestors| {
        println!("{} generations", ancestors + 1);
        ((ancestors + 1) as f64, revoked.generations_ns(ancestors))
    });
    Growth {
        of: "generations of a delegated token, a million revoked",
        costs: vec![("a check, ns", costs.collect())],
    }
}

async fn agents() -> Growth {
    let (mut cost, mut delay, mut memory) = (Vec::new(), Vec::new(), Vec::new());
    for count in [1_000, 100_000, 1_000_000, 10_000_000] {
        println!("{count} agents");
        let crowded = Crowded::with(count).await;
        let memory_bytes = crowded.resident_bytes();
        let report = run(&crowded.cluster.path(), &[&FLEET[..], &SHORT].concat());
        let count = f64::from(count);
        cost.push((count, cost_us(&report)));
        delay.push((count, delay_us(&report)));
        memory.push((count, memory_bytes / 1e6));
    }
    Growth {
        of: "agents",
        costs: vec![
            ("a mint, µs of the node's processor time", cost),
            ("its median delay, µs", delay),
            ("the node's memory, MB", memory),
        ],
    }
}

async fn nodes() -> Growth {
    let (mut mints, mut writes) = (Vec::new(), Vec::new());
    for count in [1, 3, 5] {
        println!("{count} nodes");
        let cluster = Cluster::of(count).await;
        let home = cluster.path();
        let mint = run(&home, &[&["mint"], &SHORT[..]].concat());
        mints.push((count as f64, cost_us(&mint)));
        let register = run(&home, &[&["register"], &SHORT[..]].concat());
        writes.push((count as f64, 1e6 / a_second(&register)));
    }
    Growth {
        of: "nodes on this one machine",
        costs: vec![
            ("a mint, µs of processor time", mints),
            ("a registration, µs of the clock", writes),
        ],
    }
}

async fn watchers() -> Growth {
    chancery_server::raise_open_files();
    let cluster = Cluster::of(1).await;
    let mut service = Service::register(&cluster, "shop-0").await;
    let (mut following, mut mints, mut suspensions) = (Vec::new(), Vec::new(), Vec::new());
    for count in [1, 10, 100, 1_000] {
        println!("{count} watchers");
        while following.len() < count {
            if following.len() % PER_SERVICE == PER_SERVICE - 1 {
                let name = format!("shop-{}", following.len());
                service = Service::register(&cluster, &name).await;
            }
            let client = service.at(&cluster, &[0]);
            let verifier = Verifier::follow(&client, VerifierConfig::default());
            verifier
                .ready(chancery_benches::WAIT_TIMEOUT)
                .await
                .unwrap();
            following.push(verifier);
        }
        let home = cluster.path();
        let mint = run(&home, &[&["mint"], &SHORT[..]].concat());
        mints.push((count as f64, cost_us(&mint)));
        let suspend = run(&home, &[&["suspend"], &SHORT[..]].concat());
        suspensions.push((count as f64, cost_us(&suspend)));
    }
    Growth {
        of: "verifiers that follow one node",
        costs: vec![
            ("a mint, µs of the node's processor time", mints),
            ("a suspension that each of them is told, µs", suspensions),
        ],
    }
}
