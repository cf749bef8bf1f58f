//! `chancery serve`: runs a node until a signal stops it.

use std::{
    backtrace::{Backtrace, BacktraceStatus},
    io::ErrorKind,
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, Kind};
use chancery_machine::stderr;
use chancery_server::{Config, ConfigError, ServeError};
use clap::{Args, ValueEnum};
use tracing_subscriber::EnvFilter;

use super::{node::request::CONFIG_FILE, signals};
use crate::{plain_log::PlainLog, request_format::WithRequest};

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
    serve(load(&args.config)?).await
}

/// Reads a node's configuration.
fn load(config: &Path) -> Result<Config, Failure> {
    Config::from_file(config).map_err(|error| unusable(config, error))
}

/// The failure for a configuration that cannot be used, with what to do.
pub fn unusable(config: &Path, error: ConfigError) -> Failure {
    let next = match &error {
        ConfigError::Moved { named, beside, .. } => format!(
            "if the node was moved here, set `data_dir = {:?}`; if the disk with `{}` is not \
             mounted, mount it; never start the node from an older copy of its data",
            beside.display().to_string(),
            named.display(),
        ),
        ConfigError::Read { .. } if config.is_dir() => {
            format!(
                "the configuration path is a directory, not a file; use `{}`",
                config.join(CONFIG_FILE).display()
            )
        }
        ConfigError::Read { source, .. } if source.kind() == ErrorKind::PermissionDenied => {
            "run the command as the user who owns the node's files, or let that user read the \
             configuration"
                .to_owned()
        }
        ConfigError::Read { .. } | ConfigError::Parse { .. } => {
            "`chancery join --token` or `chancery node request` creates the initial configuration file".to_owned()
        }
        _ => format!("correct `{}`", config.display()),
    };
    Failure::usage(error).next(next)
}

/// What to do when the node cannot listen on an address.
fn listening(key: &str, why: ErrorKind) -> String {
    match why {
        ErrorKind::AddrInUse => format!(
            "check whether this node is already running; if another process uses the address, \
             change `{key}` in the node's configuration"
        ),
        ErrorKind::AddrNotAvailable => format!(
            "no network interface on this machine has the listen address; correct `{key}` in the \
             node's configuration (`[::]` means all interfaces)"
        ),
        ErrorKind::PermissionDenied => format!(
            "ports below 1024 require the CAP_NET_BIND_SERVICE capability; grant it, or choose \
             another port for `{key}` in the node's configuration"
        ),
        _ => format!("correct `{key}` in the node's configuration"),
    }
}

/// Runs a node until a stop signal arrives, then drains it and returns.
pub async fn serve(config: Config) -> Result<(), Failure> {
    let stopped = signals::until_stopped().map_err(Failure::local)?;
    serve_until(config, stopped).await
}

/// As [`serve`], for a caller that has installed the signal handlers already.
pub async fn serve_until(
    config: Config,
    stopped: impl Future<Output = ()> + Send,
) -> Result<(), Failure> {
    chancery_server::serve(config, stopped)
        .await
        .map_err(failure)
}

/// Converts a server error to a `Failure`. Errors that a restart cannot fix get the exit code of a
/// refusal, so that a service manager does not restart the process forever.
fn failure(error: ServeError) -> Failure {
    let is_final = error.is_final();
    let mut failure = match error {
        ServeError::Admission(error) => error.into(),
        ServeError::Listen {
            key, ref source, ..
        } => {
            let next = listening(key, source.kind());
            Failure::local(error).next(next)
        }
        error => Failure::local(error),
    };
    if is_final && failure.kind == Kind::Local {
        failure.kind = Kind::Refused;
    }
    failure
}

#[cfg(test)]
mod tests {
    use chancery_admission::AdmissionError;

    use super::*;

    #[test]
    fn permanent_startup_errors_are_classified_as_refusals_unlike_transient_ones() {
        let gone = AdmissionError::DataGone {
            path: "/var/lib/chancery/data".to_owned(),
            node: 1,
        };
        let exposed = AdmissionError::File(chancery_files::FileError::Exposed {
            path: "/var/lib/chancery/peer.key".into(),
            mode: 0o644,
        });
        for refused in [gone, exposed] {
            assert_eq!(failure(refused.into()).kind, Kind::Refused);
        }
        let address = "127.0.0.1:7411".parse().unwrap();
        let taken = ServeError::Listen {
            key: "api_listen",
            address,
            source: std::io::ErrorKind::AddrInUse.into(),
        };
        assert_eq!(failure(taken).kind, Kind::Local);
        let disk = ServeError::Fatal("the disk is full".to_owned());
        assert_eq!(failure(disk).kind, Kind::Local);
    }
}
