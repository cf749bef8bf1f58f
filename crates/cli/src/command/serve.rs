//! `chancery serve`: runs a node until a signal stops it.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    path::{Path, PathBuf},
};

use chancery_admin::Failure;
use chancery_machine::stderr;
use chancery_provision::serve::{serve_until, unusable};
use chancery_server::Config;
use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;

use super::signals;
use crate::{node_user::create_files_as_owner, plain_log::PlainLog, request_format::WithRequest};

/// Arguments of `serve`.
#[derive(Debug, Clone, Args)]
pub struct ServeArgs {
    /// The node's configuration file (node.toml), created by `chancery join` or `chancery node request`
    #[arg(long, value_name = "FILE")]
    pub config: PathBuf,
    #[command(flatten)]
    pub log: LogArgs,
}

/// The options for the node's log, which goes to standard error.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Log")]
pub struct LogArgs {
    /// Log filter: a level with optional per-module levels, such as `info` or
    /// `info,chancery_consensus=debug`
    #[arg(
        long,
        value_name = "FILTER",
        env = "CHANCERY_LOG",
        default_value = "info,openraft=error"
    )]
    log: String,
    /// Format of the log, which is written to standard error
    #[arg(long, value_enum, env = "CHANCERY_LOG_FORMAT", default_value = "text")]
    log_format: LogFormat,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum LogFormat {
    /// Plain text
    Text,
    /// One JSON object per line
    Json,
}

impl LogArgs {
    /// The options that give another process the same log settings.
    pub fn arguments(&self) -> [&str; 4] {
        let format = match self.log_format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        ["--log", &self.log, "--log-format", format]
    }

    /// Initializes logging for this process. From then on, nothing waits for the log's reader.
    pub fn start(&self) -> Result<(), Failure> {
        let filter = EnvFilter::try_new(&self.log)
            .map_err(|error| Failure::usage(format_args!("--log `{}`: {error}", self.log)))?;
        stderr::detach(|lines| {
            tracing::warn!(
                lines,
                "dropped log lines, because standard error was not read or could not be written"
            );
        })
        .map_err(Failure::local)?;
        // The default hook writes to standard error directly, which could stall the thread.
        std::panic::set_hook(Box::new(|panic| {
            let thread = std::thread::current();
            stderr::write_line(format!(
                "thread '{}' {panic}",
                thread.name().unwrap_or("<unnamed>")
            ));
            let backtrace = Backtrace::capture();
            if backtrace.status() == BacktraceStatus::Captured {
                stderr::write_line(backtrace.to_string());
            }
            stderr::flush();
        }));
        let builder = tracing_subscriber::fmt().with_env_filter(filter);
        match self.log_format {
            LogFormat::Text => builder
                .with_ansi(false)
                .with_writer(|| PlainLog::text(stderr::write_line))
                .map_event_format(WithRequest)
                .try_init(),
            LogFormat::Json => builder
                .json()
                .flatten_event(true)
                .with_writer(|| PlainLog::json(stderr::write_line))
                .map_event_format(WithRequest)
                .try_init(),
        }
        .map_err(Failure::local)
    }
}

/// Forbids memory dumps of this process. This has to come before any key is read.
pub fn harden() -> Result<(), Failure> {
    chancery_server::forbid_dumps().map_err(|error| {
        Failure::refused(error).next(
            "allow the system calls that disable memory dumps; a seccomp filter is blocking \
                 them",
        )
    })
}

pub async fn run(args: &ServeArgs) -> Result<(), Failure> {
    harden()?;
    args.log.start()?;
    let config = load(&args.config)?;
    let _node_user = create_files_as_owner(&config.data_dir);
    // Disable core dumps again, because changing the user resets the process's dumpable flag.
    harden()?;
    serve(config).await
}

/// Reads a node's configuration.
fn load(config: &Path) -> Result<Config, Failure> {
    Config::from_file(config).map_err(|error| unusable(config, error))
}

/// Runs a node until a stop signal arrives, then drains it and returns.
pub async fn serve(config: Config) -> Result<(), Failure> {
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    serve_until(config, stopped).await
}
