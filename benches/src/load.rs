//! Runs `chancery bench`, as its users do.

use std::{path::Path, time::Duration};

use chancery_tests::{chancery, cluster::Cluster};
use serde_json::{Value, json};

use crate::sample::Sample;

const PROFILE: [&str; 2] = ["--profile", "profile"];

/// Runs `chancery bench` with the arguments `load`, and returns its JSON report.
///
/// # Panics
/// When a request failed.
#[must_use]
pub fn run(home: &Path, load: &[&str]) -> Value {
    let report = outlived(home, load);
    assert_eq!(report["failed"], json!({}), "{load:?}: {report}");
    report
}

/// Runs `chancery bench` with the space-separated arguments `load` against all nodes.
///
/// # Panics
/// When a request failed.
#[must_use]
pub fn sample(cluster: &Cluster, load: &str, span: Duration) -> Sample {
    let mut command = format!("{load} --warm-up 500ms --for {}ms", span.as_millis());
    command.extend((cluster.nodes.iter()).map(|it| format!(" --endpoint {}", it.api())));
    let report = run(&cluster.path(), &Vec::from_iter(command.split(' ')));
    let nodes = report["nodes"].as_array().unwrap().iter();
    let memory = nodes.filter_map(|node| node["resident_bytes"].as_f64());
    Sample {
        per_second: a_second(&report),
        cpu_us: cost_us(&report),
        p50_ms: delay_us(&report) / 1e3,
        p99_ms: report["delay_us"]["p99"].as_f64().unwrap() / 1e3,
        memory_mb: memory.fold(0.0, f64::max) / 1e6,
    }
}

/// Like [`run`], but tolerates failed requests.
#[must_use]
pub fn outlived(home: &Path, load: &[&str]) -> Value {
    let report = chancery::json(home, &[&["bench"], load, &PROFILE[..]].concat());
    println!("  {}: {report}", load.join(" "));
    report
}

/// Reads the nodes' CPU time per response, in microseconds, from a `chancery bench` report.
///
/// # Panics
/// When the nodes did not report it.
#[must_use]
pub fn cost_us(report: &Value) -> f64 {
    report["node_cpu_us"].as_f64().unwrap()
}

/// Reads the responses per second from a `chancery bench` report.
///
/// # Panics
/// When the report has no such field.
#[must_use]
pub fn a_second(report: &Value) -> f64 {
    report["per_second"].as_f64().unwrap()
}

/// Reads the median latency, in microseconds, from a `chancery bench` report.
///
/// # Panics
/// When the report has no such field.
#[must_use]
pub fn delay_us(report: &Value) -> f64 {
    report["delay_us"]["p50"].as_f64().unwrap()
}

/// The total number of failed requests in the report.
///
/// # Panics
/// When the report has no such field.
#[must_use]
pub fn failed(report: &Value) -> f64 {
    let reasons = report["failed"].as_object().unwrap().values();
    reasons
        .filter_map(Value::as_f64)
        .fold(0.0, |sum, more| sum + more)
}
