//! `chancery login` and `chancery logout`: single sign-on (SSO) for operators and for people.

use std::path::PathBuf;

use chancery_admin::{
    ClusterAccess, Failure,
    time::{DurationArg, instant},
};
use chancery_signin::login::{self, LoggedIn, LoginOptions};
use clap::Args;
use serde::Serialize;
use serde_json::json;

use super::operator::{api_role_name, role_name};
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    write_args::COMMITTED,
};

/// Arguments of `login`.
#[derive(Debug, Args)]
#[command(after_help = "\
The first time you sign in, identify the cluster with --endpoint HOST:PORT --root FILE. Ask an \
operator for the address and the root certificate. Both are saved in your profile, together with \
a new key that is valid until your session ends. The port, the scopes and the client secret are saved too, in \
`login.json`, and are used only with the same identity provider and client.

An operator can be signed in on only one machine at a time. Signing in on another machine ends the \
session on this machine.

Without an operator's role, you log in as a person, on up to 8 machines. You can then run the agents \
that your rule lists. Your profile keeps a refresh token, with which your runs prove that your \
account is still active.")]
pub struct LoginArgs {
    /// Name of the identity provider to sign in with; optional if the cluster has only one for
    /// operators, or for people
    platform: Option<String>,
    /// Log in as a person, to run agents, even if you could sign in as an operator [default: if your
    /// last login was a person's, or if no rule makes you an operator]
    #[arg(long)]
    person: bool,
    /// As a person, do not request the scope `offline_access`. Your runs then depend on your
    /// browser's session at the identity provider
    #[arg(long)]
    no_offline_access: bool,
    /// Sign in with a browser on another machine, using a URL and a code (OAuth device flow)
    #[arg(long)]
    device: bool,
    /// Sign in with a browser on another machine, and paste the address that it is redirected to;
    /// works with providers whose device flow does not
    #[arg(long, conflicts_with = "device")]
    paste: bool,
    /// File with the OAuth client's secret, if the identity provider requires one, as Google does
    /// [default: the secret of your last sign-in]
    #[arg(long, value_name = "FILE")]
    client_secret_file: Option<PathBuf>,
    /// Maximum session length, such as `2h`: 1m to 12h [default: the longest that the cluster's SSO
    /// rules allow]
    #[arg(long = "for", value_name = "DURATION")]
    lasts: Option<DurationArg>,
    /// Additional OAuth scope to request, for example if the ID token lacks your groups; repeat for
    /// more, or give '' for none [default: as at your last sign-in]
    #[arg(long = "scope", value_name = "SCOPE")]
    scopes: Vec<String>,
    /// Port on 127.0.0.1 for the browser redirect, if the identity provider requires a fixed port;
    /// 0 for any free port [default: as at your last sign-in, or 0]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct SignInView {
    operator: String,
    roles: Vec<&'static str>,
    role_names: Vec<&'static str>,
    /// The owners whose agents the operator may manage; empty means all owners.
    owners: Vec<String>,
    expires_at: Option<String>,
}

const COLUMNS: [Column; 4] = [
    ("operator", "/operator"),
    ("roles", "/role_names"),
    ("owners", "/owners"),
    ("expires", "/expires_at"),
];

const PERSON_COLUMNS: [Column; 5] = [
    ("person", "/person"),
    ("agents", "/agents"),
    ("grant set", "/grant_set"),
    ("expires", "/expires_at"),
    ("runs end", "/runs_end_at"),
];

pub async fn login(args: &LoginArgs, output: Output) -> Result<(), Failure> {
    let options = LoginOptions {
        cluster: ClusterAccess::clone(&args.cluster),
        identity_provider: args.platform.clone(),
        person: args.person,
        no_offline_access: args.no_offline_access,
        device: args.device,
        paste: args.paste,
        client_secret_file: args.client_secret_file.clone(),
        lasts: args.lasts,
        scopes: args.scopes.clone(),
        port: args.port,
    };
    match login::login(&options, output.notes()).await? {
        LoggedIn::Person(view) => output.record(&view, &PERSON_COLUMNS),
        LoggedIn::Operator(operator) => output.record(
            &SignInView {
                operator: operator.name,
                role_names: operator.roles.iter().copied().map(role_name).collect(),
                roles: operator.roles.into_iter().map(api_role_name).collect(),
                owners: operator.owners,
                expires_at: instant(operator.expires_at),
            },
            &COLUMNS,
        ),
    }
}

pub async fn logout(cluster: &ClusterArgs, output: Output) -> Result<(), Failure> {
    match login::logout(cluster, output.notes()).await? {
        Some(committed) => output.record(&json!({ "committed": committed }), &COMMITTED),
        None => Ok(()),
    }
}
