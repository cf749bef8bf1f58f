//! `chancery bench`: measures the throughput and the delays of a cluster, and the cost for its
//! nodes.
//!
//! The requests are those of real clients: over TLS, each connection with its own key, and every
//! mint recorded. The agents that this needs are registered for the time of the measurement.
//!
//! - `ground`: registers the agents for the load;
//! - `question`: the requests; `streamed`: the requests over a stream, which is a `pipeline`;
//! - `load`: the schedule of the requests, and the report; `tally`: counts answers and delays;
//! - `nodes`: the resources that the nodes used;
//! - `fleet`: many agents, each with its own connection.

mod fleet;
mod ground;
mod load;
mod nodes;
mod pipeline;
mod question;
mod streamed;
mod tally;

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::{cluster::ClusterArgs, failure::Failure, output::Output, span::Span};

use self::{ground::LoadSetup, load::Plan, question::Workload};

/// The load.
#[derive(Debug, Subcommand)]
pub enum BenchCommand {
    /// Mint tokens
    Mint(MintArgs),
    /// Check whether a token is valid; without `--new` it is the same token all the time, so the
    /// load cannot last longer than a token may
    Check(CheckArgs),
    /// Send the bytes of `check --batch N --facts` over a stream and back: the cost of the
    /// transport alone
    Echo(EchoArgs),
    /// Verify a token and return its claims; the same token all the time, as for `check`
    Verify(LoadArgs),
    /// Register agents; each registration is durable on a majority of the voters
    Register(RegisterArgs),
    /// Suspend agents; each suspension is enforced on every node before it is answered
    Suspend(LoadArgs),
    /// Make calls that do nothing: the cost of a call alone
    Nothing(LoadArgs),
    /// Mint tokens for many agents, each with its own key, connection and pace
    Fleet(fleet::FleetArgs),
}

/// The options of a load.
#[derive(Debug, Clone, Args)]
pub struct LoadArgs {
    /// Number of connections; each is an agent's when tokens are minted, otherwise all are the
    /// profile's
    #[arg(long, value_name = "N", default_value_t = 4,
        value_parser = clap::value_parser!(u32).range(1..=10_000))]
    connections: u32,
    /// Number of requests under way on each connection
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
    /// Total requests per second, whether or not they are answered; delays are measured from the
    /// time at which each request was due [default: each answer is followed by the next request;
    /// for a fleet, 2.8 per agent, or what the cores allow]
    #[arg(long, value_name = "N")]
    rate: Option<f64>,
    /// How long to measure
    #[arg(long = "for", value_name = "SPAN", default_value = "10s")]
    lasts: Span,
    /// How long to send requests before measuring
    #[arg(long, value_name = "SPAN", default_value = "2s")]
    warm_up: Span,
}

/// Arguments of `bench mint`.
#[derive(Debug, Args)]
pub struct MintArgs {
    /// Mint over shared streams, as the SDK does for many tasks
    #[arg(long)]
    stream: bool,
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `bench check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Check over a stream, with this many credentials per message
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    batch: Option<u32>,
    /// Send the facts of the token instead of the token, as services do that verify tokens
    /// themselves
    #[arg(long)]
    facts: bool,
    /// Check another token each time, so that the node has to verify its signature; above 10,000
    /// checks a second, tokens come again
    #[arg(long, conflicts_with_all = ["batch", "facts"])]
    new: bool,
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `bench register`.
#[derive(Debug, Args)]
pub struct RegisterArgs {
    /// Register this many agents per message: all of them, or none
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    batch: Option<u32>,
    #[command(flatten)]
    load: LoadArgs,
}

/// Arguments of `bench echo`.
#[derive(Debug, Args)]
pub struct EchoArgs {
    /// Send the bytes of this many credentials per message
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
            Self::Fleet(args) => return fleet::run(args, output).await,
        };
        load.run(work, output).await
    }
}

impl LoadArgs {
    async fn run(&self, work: Workload, output: Output) -> Result<(), Failure> {
        chancery_server::raise_open_files();
        let plan = self.time.plan()?;
        let setup = LoadSetup::prepare(&self.cluster, plan.whole()).await?;
        let senders = question::senders(work, &setup, self.connections, self.in_flight).await?;
        let nodes = nodes::Nodes::of(&self.cluster)?;
        let measured = load::run(senders, &plan, &nodes, output).await?;
        measured.show(work.name(), output)
    }
}

impl TimeArgs {
    fn plan(&self) -> Result<Plan, Failure> {
        if self.rate.is_some_and(|rate| !(0.001..=1e9).contains(&rate)) {
            return Err(
                Failure::usage("--rate is not a valid number of requests per second")
                    .next("give a number above 0, or leave the option out"),
            );
        }
        if self.lasts.0 < Duration::from_millis(100) {
            return Err(Failure::usage("--for is too short to measure anything")
                .next("give a second or more"));
        }
        Ok(Plan {
            rate: self.rate,
            warm_up: self.warm_up.0,
            lasts: self.lasts.0,
        })
    }
}
