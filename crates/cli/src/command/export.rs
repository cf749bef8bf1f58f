//! `chancery export`.

use std::{
    future::ready,
    net::SocketAddr,
    path::PathBuf,
    sync::mpsc,
    time::{Duration, SystemTime},
};

use axum::{Router, routing::get};
use chancery_admin::{
    ClusterAccess, Failure,
    time::{DurationArg, Moment},
};
use chancery_export::{
    Archives, Destination, Format, Log, Options, Source, Status, send_heartbeats,
};
use clap::{Args, ValueEnum};
use tracing::info;

use super::{serve::LogArgs, signals};
use crate::cluster_args::ClusterArgs;

/// Arguments of `export`.
#[derive(Debug, Args)]
#[command(after_help = "\
Runs until it is stopped, and resumes from its saved position. It needs the auditor role.

Files are written to TABLE/date=YYYY-MM-DD/, for the tables `calls`, `mints`, `audit` and `gaps`.
They contain each record once, even after a crash. Standard output can repeat the records since
the position was last saved. A bucket is configured with the usual AWS_* environment variables.")]
pub struct ExportArgs {
    /// A directory, `s3://BUCKET/PREFIX`, or `-` for standard output
    destination: Destination,
    /// Format of the records [default: parquet, or jsonl for standard output]
    #[arg(long)]
    format: Option<FormatArg>,
    /// Directory that holds the saved position; required for a bucket [default: `_state` in a
    /// destination directory]
    #[arg(long, value_name = "DIR")]
    state: Option<PathBuf>,
    /// Continue from the saved position although the destination or the format has changed
    #[arg(long)]
    migrate: bool,
    /// Export only these logs and their gaps, separated by commas [default: all]
    #[arg(long, value_name = "LOGS", value_delimiter = ',')]
    only: Vec<LogArg>,
    /// Where to start if no position is saved: a timestamp (2027-01-31T00:00:00Z) or an age (1h)
    /// [default: the oldest record]
    #[arg(long, value_name = "TIME")]
    since: Option<Moment>,
    /// Exit at the end of the logs
    #[arg(long)]
    once: bool,
    /// Export nothing, and tell the nodes that the exporter of this destination will not run again,
    /// so that `chancery doctor` no longer reports it
    #[arg(long, conflicts_with_all = ["once", "archives"])]
    retire: bool,
    /// Read archives or nodes' directories instead of the cluster, and then exit
    #[arg(long = "archive", value_name = "DIR", num_args = 1..)]
    archives: Vec<PathBuf>,
    /// How often to publish files and save the position [default: 5m for parquet, 10s for jsonl]
    #[arg(long, value_name = "DURATION")]
    interval: Option<DurationArg>,
    /// How long to wait for the result of a call that was recorded in advance, before it is
    /// exported without one. It should exceed the gateways' --max-stream-age
    #[arg(long, value_name = "DURATION", default_value = "65m")]
    result_timeout: DurationArg,
    /// Address to listen on for `/healthz` and `/metrics`, over plain HTTP [default: none]
    #[arg(long, value_name = "IP:PORT")]
    health_listen: Option<SocketAddr>,
    #[command(flatten)]
    log: LogArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FormatArg {
    /// Apache Parquet
    Parquet,
    /// One JSON object per line
    Jsonl,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum LogArg {
    /// The call log
    Calls,
    /// The issuance log
    Mints,
    /// The audit log
    Audit,
}

impl ExportArgs {
    fn options(&self) -> Result<Options, Failure> {
        let (format, seconds) = match (self.format, &self.destination) {
            (Some(FormatArg::Parquet), Destination::Standard) => {
                return Err(
                    Failure::usage("Parquet cannot be written to standard output")
                        .next("give a directory or a bucket, or use --format jsonl"),
                );
            }
            (Some(FormatArg::Jsonl), _) | (_, Destination::Standard) => (Format::JsonLines, 10),
            _ => (Format::Parquet, 300),
        };
        let interval = self
            .interval
            .map_or(Duration::from_secs(seconds), |it| it.0);
        if interval < Duration::from_secs(1) {
            return Err(Failure::usage("--interval must be at least 1s"));
        }
        let is_offline = !self.archives.is_empty();
        let mut logs = Vec::from_iter(self.only.iter().map(|log| match log {
            LogArg::Calls => Log::Calls,
            LogArg::Mints => Log::Mints,
            LogArg::Audit => Log::Audit,
        }));
        if logs.is_empty() {
            logs.extend([Log::Calls, Log::Mints]);
            logs.extend((!is_offline).then_some(Log::Audit));
        } else if is_offline && logs.contains(&Log::Audit) {
            return Err(Failure::usage("archives do not contain the audit log")
                .next("export it from the cluster, without --archive"));
        }
        Ok(Options {
            destination: self.destination.clone(),
            format,
            state: match (&self.state, &self.destination) {
                (None, Destination::Directory(directory)) => Some(directory.join("_state")),
                (state, _) => state.clone(),
            },
            logs,
            since_ms: self
                .since
                .map_or(0, |it| it.milliseconds(SystemTime::now())),
            interval,
            result_timeout: self.result_timeout.0,
            once: self.once || is_offline,
            migrate: self.migrate,
        })
    }
}

pub async fn run(args: &ExportArgs) -> Result<(), Failure> {
    if args.retire {
        return chancery_export::retire(&args.cluster, &args.destination, args.state.as_deref())
            .await;
    }
    let options = args.options()?;
    let source = match args.archives.as_slice() {
        [] => Source::Cluster(args.cluster.client()?),
        archives => Source::Archives(Archives::open(archives)?),
    };
    args.log.start()?;
    // Huge pages would make the unused parts of buffers resident.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let status = Status::default();
    if let Some(address) = args.health_listen {
        serve_metrics(address, status.clone()).await?;
    }
    let cluster = ClusterAccess::clone(&args.cluster);
    tokio::spawn(send_heartbeats(cluster, options.clone(), status.clone()));
    let stopped = signals::until_stopped_with(
        "the exporter finds a new root.pem automatically, and reads its other files only at startup",
    );
    let stopped = stopped.map_err(Failure::local)?;
    let (running, stop) = mpsc::channel();
    tokio::spawn(async move {
        stopped.await;
        drop(running);
    });
    let work = move || chancery_export::run(&source, &options, &status, &stop);
    tokio::task::spawn_blocking(work)
        .await
        .map_err(Failure::local)?
}

async fn serve_metrics(address: SocketAddr, status: Status) -> Result<(), Failure> {
    let listener = chancery_machine::listen(address).await.map_err(|error| {
        Failure::local(format_args!("cannot listen on {address}: {error}"))
            .next("choose another address with --health-listen")
    })?;
    let address = listener.local_addr().map_err(Failure::local)?;
    info!(%address, "serving metrics");
    let routes = Router::new()
        .route("/healthz", get(|| ready("ok\n")))
        .route("/metrics", get(move || ready(status.metrics())));
    tokio::spawn(axum::serve(listener, routes).into_future());
    Ok(())
}
