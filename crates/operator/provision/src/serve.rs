//! Runs a node in this process. If the node fails to start, the error explains why.

use std::{io::ErrorKind, path::Path};

use chancery_admin::{Failure, Kind};
use chancery_server::{Config, ConfigError, ServeError};

use crate::node::CONFIG_FILE;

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
        ConfigError::Read { .. } => {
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

/// Runs a node until `stopped` resolves, and then drains it.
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
pub(crate) fn failure(error: ServeError) -> Failure {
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
