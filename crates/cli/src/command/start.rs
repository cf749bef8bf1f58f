//! `chancery start`: starts the Debian package's node, after creating it if necessary.

use std::{os::unix::process::CommandExt, path::PathBuf, process::Command};

use chancery_admin::Failure;
use clap::Args;

use crate::secret_input::TokenInput;

/// The Debian package's helper that creates a cluster's first node.
const FOUND: &str = "/usr/sbin/chancery-found";

/// Arguments of `start`.
#[derive(Debug, Args)]
pub struct StartArgs {
    /// Trust domain of the new cluster, used in every agent's SPIFFE ID, such as example.org
    /// [default: this machine's hostname]
    trust_domain: Option<String>,
    /// DNS name or IP address that clients and other nodes use to reach this machine [default: this
    /// machine's hostname]
    #[arg(requires = "trust_domain")]
    host: Option<String>,
    /// Join a cluster instead of creating one. The value is a file with the join token that
    /// `chancery node invite` or `chancery init` printed, or `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "trust_domain")]
    join_token: Option<PathBuf>,
}

/// Replaces this process with the Debian package's `chancery-found` helper.
pub fn run(args: &StartArgs) -> Result<(), Failure> {
    let mut found = Command::new(FOUND);
    match &args.join_token {
        Some(file) => found
            .arg("--join")
            .arg(TokenInput::at(file.clone()).path()?),
        None => found.arg("--start"),
    };
    found.args(args.trust_domain.iter().chain(&args.host));
    let error = found.exec();
    Err(Failure::local(format_args!("`{FOUND}`: {error}")).next(
        "`chancery start` requires the Debian package; without the package, run `chancery dev \
         ./cluster` for a trial node, or follow docs/operations/create-a-cluster.md for a \
         permanent cluster",
    ))
}
