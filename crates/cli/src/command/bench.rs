//! `chancery bench`: measures a cluster's throughput and latency, and its nodes' resource use.

use std::time::Duration;

use chancery_admin::{Failure, time::DurationArg};
use chancery_loadtest::{LoadSchedule, Measurement, Workload, default_fleet_rate, run_fleet};
use clap::{Args, Subcommand};

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// The load.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Benchmark minting tokens
    Mint(MintArgs),
    /// Benchmark checking whether a token is valid
    ///
    /// Without `--new`, every request checks the same token, so the run cannot last longer than the
    /// maximum token lifetime.
    Check(CheckArgs),
    /// Benchmark the transport alone, by echoing messages over a stream
    ///
    /// Each message is the same size as a message of `bench check --batch N --facts`.
    Echo(EchoArgs),
    /// Benchmark verifying a token and returning its claims
    ///
    /// Every request verifies the same token, so the run cannot last longer than the maximum token
    /// lifetime.
    Verify(LoadArgs),
    /// Benchmark registering agents; each request waits until a majority of voters has stored it
    Register(RegisterArgs),
    /// Benchmark suspending agents; each request waits until every node enforces the suspension
    Suspend(LoadArgs),
    /// Benchmark no-op calls, to measure the overhead of a call
    Nothing(LoadArgs),
    /// Benchmark minting by many agents, each with its own key, connection and request rate
    Fleet(FleetArgs),
}

/// The options of a load.
#[derive(Debug, Clone, Args)]
pub struct LoadArgs {
    /// Number of connections, 1 to 10000. For `mint` and `nothing`, each connection authenticates
    /// as a separate agent; other benchmarks use the profile's identity
    #[arg(long, value_name = "N", default_value_t = 4,
        value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// Number of concurrent requests on each connection, 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 8,
        value_parser = clap::value_parser!(u32).range(1..=1_000))]
    in_flight: u32,
    #[command(flatten)]
    time: TimeArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// The options for the rate and the duration of a load.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Rate and duration")]
pub struct TimeArgs {
    /// Total requests per second, regardless of how fast responses arrive. Latency is measured from
    /// each request's scheduled time [default: send the next request after each response; for
    /// `fleet`, 2.8 per agent, or fewer if this machine has too few cores]
    #[arg(long, value_name = "N")]
    rate: Option<f64>,
    /// How long to measure, such as 30s; at least 100ms
    #[arg(long = "for", value_name = "DURATION", default_value = "10s")]
    lasts: DurationArg,
    /// How long to send requests before the measurement starts, such as 5s
    #[arg(long, value_name = "DURATION", default_value = "2s")]
    warm_up: DurationArg,
}

/// Arguments of `bench mint`.
#[derive(Debug, Args)]
pub struct MintArgs {
    /// Mint over shared gRPC streams, as the SDK does for concurrent tasks
    #[arg(long)]
    stream: bool,
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `bench check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Check over a gRPC stream, with this many tokens per message, 1 to 1000 [default: one call
    /// per token]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    batch: Option<u32>,
    /// Send only the token's revocation-related claims instead of the whole token, like a service
    /// that verifies signatures itself
    #[arg(long)]
    facts: bool,
    /// Check a different token in each request, so that the node must verify every signature. Above
    /// 10,000 checks per second, tokens are reused
    #[arg(long, conflicts_with_all = ["batch", "facts"])]
    new: bool,
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `bench register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// Register this many agents atomically in each request, 1 to 256 [default: one agent per
    /// request]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    batch: Option<u32>,
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `bench echo`.
#[derive(Debug, Args)]
pub struct EchoArgs {
    /// Size of each message, as a number of tokens in a batch check, 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..=1_000))]
    batch: u32,
    #[command(flatten)]
    load: LoadArgs,
}

impl BenchCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        let (load, work) = match self {
            Self::Mint(args) if args.stream => (&args.load, Workload::MintShared),
            Self::Mint(args) => (&args.load, Workload::Mint),
            Self::Check(args) if args.new => (&args.load, Workload::CheckNew),
            Self::Check(args) => (
                &args.load,
                Workload::Check {
                    batch: args.batch,
                    by_facts: args.facts,
                },
            ),
            Self::Echo(args) => (&args.load, Workload::Echo { batch: args.batch }),
            Self::Verify(load) => (load, Workload::Verify),
            Self::Register(args) => (&args.load, Workload::Register { batch: args.batch }),
            Self::Suspend(load) => (load, Workload::Suspend),
            Self::Nothing(load) => (load, Workload::Nothing),
            Self::Fleet(args) => return args.run(output).await,
        };
        load.run(work, output).await
    }
}

impl LoadArgs {
    async fn run(&self, work: Workload, output: Output) -> Result<(), Failure> {
        chancery_server::raise_open_files();
        let plan = self.time.plan()?;
        let measured = chancery_loadtest::run(
            &self.cluster,
            work,
            self.connections,
            self.in_flight,
            &plan,
            output.notes(),
        )
        .await?;
        show(&measured, work.name(), output)
    }
}

impl TimeArgs {
    fn plan(&self) -> Result<LoadSchedule, Failure> {
        if self.rate.is_some_and(|rate| !(0.001..=1e9).contains(&rate)) {
            return Err(
                Failure::usage("--rate is not a valid number of requests per second")
                    .next("give a number from 0.001 to 1000000000, or omit --rate"),
            );
        }
        if self.lasts.0 < Duration::from_millis(100) {
            return Err(Failure::usage("--for is too short to measure anything")
                .next("give a duration of at least 100ms, such as --for 10s"));
        }
        Ok(LoadSchedule {
            rate: self.rate,
            warm_up: self.warm_up.0,
            duration: self.lasts.0,
        })
    }
}

/// Arguments of `bench fleet`.
#[derive(Debug, Args)]
pub struct FleetArgs {
    /// Number of agents to simulate, 1 to 100000
    #[arg(long, value_name = "N", default_value_t = 10_000,
        value_parser = clap::value_parser!(u32).range(1..=100_000))]
    agents: u32,
    /// Send no-op calls, as `bench nothing` does, to measure only the cost of the connections
    #[arg(long)]
    nothing: bool,
    #[command(flatten)]
    time: TimeArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

const COLUMNS: [Column; 16] = [
    ("load", "/work"),
    ("connections", "/connections"),
    ("in flight", "/in_flight"),
    ("planned per second", "/rate"),
    ("answered", "/answered"),
    ("answered per second", "/per_second"),
    ("failed", "/failed"),
    ("latency p50, us", "/delay_us/p50"),
    ("p90", "/delay_us/p90"),
    ("p99", "/delay_us/p99"),
    ("p99.9", "/delay_us/p999"),
    ("longest", "/delay_us/max"),
    ("node CPU time per answer, us", "/node_cpu_us"),
    ("client CPU time per answer, us", "/own_cpu_us"),
    ("handshakes per second", "/handshakes_per_second"),
    (
        "nodes' memory per connection, bytes",
        "/node_bytes_per_connection",
    ),
];

impl FleetArgs {
    async fn run(&self, output: Output) -> Result<(), Failure> {
        chancery_server::raise_open_files();
        let mut plan = self.time.plan()?;
        if plan.rate.is_none() {
            let (rate, why) = default_fleet_rate(self.agents);
            output.note(&why);
            plan.rate = Some(rate);
        }
        let work = if self.nothing {
            Workload::Nothing
        } else {
            Workload::Mint
        };
        let measured = run_fleet(&self.cluster, work, self.agents, &plan, output.notes()).await?;
        show(&measured, "fleet", output)
    }
}

fn show(measured: &Measurement, work: &str, output: Output) -> Result<(), Failure> {
    output.record(&measured.report(work), &COLUMNS)?;
    Ok(measured.check_answered()?)
}
