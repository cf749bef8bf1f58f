//! A `chancery export` process, and the files that it writes.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::{Child, Command},
};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{chancery::binary, cluster::Cluster, http, until::until};

/// A running exporter. Dropping it kills the process with SIGKILL.
pub struct Exporter {
    process: Child,
    log: PathBuf,
    address: String,
}

impl Exporter {
    /// Starts an exporter in the cluster's directory, with arguments that are separated by spaces.
    pub async fn start(cluster: &Cluster, arguments: &str) -> Self {
        let log = cluster.path().join("export.log");
        let process = Command::new(binary())
            .args(["export", "--profile=profile", "--health-listen=127.0.0.1:0"])
            .args(["--timeout=1m", "--log=info", "--log-format=json"])
            .args(arguments.split(' '))
            .current_dir(cluster.path())
            .stderr(File::create(&log).unwrap())
            .spawn();
        let mut exporter = Self {
            process: process.unwrap(),
            log,
            address: String::new(),
        };
        let address = until("the exporter serves metrics", || async {
            fs::read_to_string(&exporter.log)
                .ok()?
                .lines()
                .find_map(|line| {
                    let line: Value = serde_json::from_str(line).ok()?;
                    line["address"].as_str().map(str::to_owned)
                })
        })
        .await;
        exporter.address = address;
        exporter
    }

    /// The value of the series `chancery_export_{series}`. Panics if the exporter has exited.
    #[must_use]
    pub fn metric(&self, series: &str) -> Option<f64> {
        let Some((_, text)) = http::get(&self.address, "/metrics") else {
            let log = fs::read_to_string(&self.log).unwrap();
            assert!(self.peak_kib().is_some(), "the exporter has exited: {log}");
            return None;
        };
        let prefix = format!("chancery_export_{series} ");
        text.lines()
            .find_map(|line| line.strip_prefix(&prefix)?.parse().ok())
    }

    /// The number of calls that this process has published.
    #[must_use]
    pub fn calls(&self) -> u64 {
        self.metric("rows_total{table=\"calls\"}").unwrap_or(0.0) as u64
    }

    /// The process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The peak resident memory; `None` once the process has exited.
    #[must_use]
    pub fn peak_kib(&self) -> Option<u64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.process.id())).ok()?;
        status
            .split_once("VmHWM:")?
            .1
            .split_whitespace()
            .next()?
            .parse()
            .ok()
    }

    /// Sends SIGTERM, and checks that the exporter exits successfully.
    pub fn stop(mut self) {
        kill_process(Pid::from_child(&self.process), Signal::TERM).unwrap();
        let status = self.process.wait().unwrap();
        assert!(
            status.success(),
            "{}",
            fs::read_to_string(&self.log).unwrap()
        );
    }
}

impl Drop for Exporter {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// The files below a directory, except hidden ones. The directory may be missing.
#[must_use]
pub fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.path().is_dir() {
            found.extend(files(&entry.path()));
        } else if !entry.file_name().to_string_lossy().starts_with('.') {
            found.push(entry.path());
        }
    }
    found
}
