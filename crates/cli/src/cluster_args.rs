//! Options that select the cluster to call and the identity to authenticate with.

use std::{ops::Deref, path::PathBuf};

use chancery_admin::{ClusterAccess, time::DurationArg};
use clap::{ArgMatches, Args, Command, FromArgMatches};

/// The options of every command that calls a cluster.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Cluster and identity")]
struct ClusterOptions {
    /// Profile directory (contains `client.toml`), created by `chancery init` or `chancery agent
    /// key` [default: `~/chancery/profile`, or else the personal cluster of `chancery run`]
    #[arg(long, env = "CHANCERY_PROFILE", value_name = "DIR")]
    profile: Option<PathBuf>,
    /// API address of a node to call. Repeat for several nodes, with the preferred node first
    /// [default: the nodes in the profile]
    #[arg(long = "endpoint", value_name = "HOST:PORT")]
    endpoints: Vec<String>,
    /// PEM file with the cluster's root certificate [default: the root certificate in the profile]
    #[arg(long, value_name = "FILE")]
    root: Option<PathBuf>,
    /// PEM file with the private key to authenticate with. The certificate is read from the file
    /// with the same name and the extension `.pem` or `.crt` [default: the key in the profile]
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// How long to keep retrying, such as 30s [default: 10s; commands that suspend, revoke or
    /// remove retry until they succeed]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<DurationArg>,
}

/// A [`ClusterAccess`] that is parsed from the command line.
#[derive(Debug, Clone)]
pub struct ClusterArgs(ClusterAccess);

/// The profile from which a command takes its nodes' addresses, if it does.
pub fn profile_of_command(mut command: &Command, mut matches: &ArgMatches) -> Option<PathBuf> {
    while let Some((name, inner)) = matches.subcommand() {
        (command, matches) = (command.find_subcommand(name)?, inner);
    }
    let has = |id: &str| command.get_arguments().any(|it| it.get_id() == id);
    if !has("profile") || !has("endpoints") {
        return None;
    }
    let profile = matches.try_get_one::<PathBuf>("profile").ok()?.cloned();
    let endpoints = matches.try_get_many::<String>("endpoints").ok()?;
    let endpoints = endpoints.into_iter().flatten().cloned().collect();
    ClusterAccess::new(profile, endpoints, None, None, None).profile_of_endpoints()
}

impl Deref for ClusterArgs {
    type Target = ClusterAccess;

    fn deref(&self) -> &ClusterAccess {
        &self.0
    }
}

impl FromArgMatches for ClusterArgs {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let options = ClusterOptions::from_arg_matches(matches)?;
        Ok(Self(ClusterAccess::new(
            options.profile,
            options.endpoints,
            options.root,
            options.identity,
            options.timeout,
        )))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl Args for ClusterArgs {
    fn augment_args(command: Command) -> Command {
        ClusterOptions::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        ClusterOptions::augment_args_for_update(command)
    }
}
