//! Redis on this machine, under its own load generator: a comparison for looking up whether a token
//! is revoked. Like a node, it requires mutual TLS.

use std::{
    fs,
    net::TcpStream,
    process::{Command, Stdio},
};

use chancery_testing::Process;
use chancery_tests::{tls, until::until};
use tempfile::TempDir;

use crate::{
    resident::{cpu_time, resident_bytes},
    sample::Sample,
};

/// Both programs are in Debian's packages `redis-server` and `redis-tools`.
const SERVER: &str = "redis-server";
const GENERATOR: &str = "redis-benchmark";
const ADDRESS: &str = "127.7.7.9";
const PORT: &str = "6379";
/// One self-signed certificate and its key serve the server and its clients.
const CERTIFICATE: &str = "certificate.pem";
const KEY: &str = "key.pem";
/// The number of ids in the database.
const REVOKED: &str = "1000000";
/// The number of pipelined batches in each measurement.
const ASKED: u32 = 50_000;
/// The size of the key space that look-ups draw from. About half of it is not in the database.
const ASKED_ABOUT: &str = "2000000";

/// A server without persistence. Stopped when this is dropped.
pub struct Redis {
    server: Process,
    home: TempDir,
}

impl Redis {
    /// Starts a server with a million revoked ids. `None` when Redis is not installed.
    pub async fn start() -> Option<Self> {
        let home = tempfile::tempdir().unwrap();
        let (certificate, key) = tls::self_signed(&[ADDRESS]);
        fs::write(home.path().join(CERTIFICATE), certificate.pem()).unwrap();
        fs::write(home.path().join(KEY), key.serialize_pem()).unwrap();
        let server = Command::new(SERVER)
            .args(["--bind", ADDRESS, "--port", "0", "--tls-port", PORT])
            .args(["--tls-cert-file", CERTIFICATE, "--tls-key-file", KEY])
            .args(["--tls-ca-cert-file", CERTIFICATE, "--save", ""])
            .args(["--appendonly", "no", "--protected-mode", "no"])
            .current_dir(home.path())
            .stdout(Stdio::null())
            .spawn()
            .map(Process)
            .ok()?;
        let started = Self { server, home };
        // The load generator never ends when the server does not listen yet.
        let address = format!("{ADDRESS}:{PORT}");
        until("Redis listened", || async {
            TcpStream::connect(&address).ok()
        })
        .await;
        let set = ["-P", "64", "SET", "revoked:__rand_int__", "1"];
        started
            .ask(&[&["-n", "3000000", "-r", REVOKED], &set[..]].concat())
            .unwrap();
        Some(started)
    }

    /// Measures `EXISTS` requests over 8 connections, each with a pipeline depth of `pipelined`.
    ///
    /// # Panics
    /// When Redis does not answer.
    #[must_use]
    pub fn exists(&self, pipelined: u32) -> Sample {
        let (server, requests) = (self.server.id().to_string(), ASKED * pipelined);
        let (pipelined, count) = (pipelined.to_string(), requests.to_string());
        let asked = ["-n", &count, "-r", ASKED_ABOUT, "-P", &pipelined];
        let before = cpu_time(&server);
        let [per_second, _mean, _min, p50_ms, _p95, p99_ms, _max] = self
            .ask(&[&asked[..], &["EXISTS", "revoked:__rand_int__"]].concat())
            .unwrap();
        Sample {
            per_second,
            cpu_us: (cpu_time(&server) - before).as_secs_f64() * 1e6 / f64::from(requests),
            p50_ms,
            p99_ms,
            memory_mb: resident_bytes(&server) / 1e6,
        }
    }

    /// Runs `redis-benchmark`. Returns requests per second, then the mean, minimum, p50, p95, p99 and
    /// maximum latency in milliseconds.
    fn ask(&self, command: &[&str]) -> Option<[f64; 7]> {
        let asked = Command::new(GENERATOR)
            .args(["-h", ADDRESS, "-p", PORT, "-c", "8", "--csv"])
            .args(["--tls", "--cert", CERTIFICATE, "--key", KEY])
            .args(["--cacert", CERTIFICATE])
            .args(command)
            .current_dir(self.home.path())
            .stderr(Stdio::null())
            .output()
            .ok()?;
        let table = String::from_utf8(asked.stdout).ok()?;
        // The output is "test","rps",… with the values in the next line, all in quotation marks.
        let fields = table.lines().nth(1)?.split('"');
        let figures: Vec<f64> = fields.filter_map(|field| field.parse().ok()).collect();
        figures.try_into().ok()
    }
}
