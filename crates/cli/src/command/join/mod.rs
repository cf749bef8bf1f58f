//! `chancery join`, on the node: installs its join bundle, from a file or by means of a join token.

mod token;

use std::{os::unix::process::CommandExt as _, path::PathBuf, process::Command, time::SystemTime};

use chancery_admin::{Failure, shell::shell_word};
use chancery_admission::{Installation, JoinBundle};
use chancery_machine::stderr;
use chancery_provision::node::{CONFIG_FILE, install_bundle};
use clap::Args;
use serde::Serialize;

use super::{node::request::ListenArgs, serve};
use crate::{
    key_storage::KeyStorageArgs,
    node_user::act_as_owner,
    output::{Column, Output},
    secret_input::TokenInput,
};

/// The options that apply only with a join token. With a join bundle, `chancery node request` takes
/// them.
const TOKEN_OPTIONS: [&str; 6] = [
    "token",
    "api_listen",
    "peer_listen",
    "admin_listen",
    "key_passphrase",
    "key_token",
];

/// Arguments of `join`.
#[derive(Debug, Clone, Args)]
pub struct JoinArgs {
    /// Directory for the node's keys, configuration and data
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The join bundle (NAME.admission.json) that the operator created from this node's `chancery
    /// node request`
    #[arg(value_name = "BUNDLE", required_unless_present = "token", conflicts_with_all = TOKEN_OPTIONS)]
    admission: Option<PathBuf>,
    /// File with the join token that `chancery node invite` or `chancery init` printed, or `-` for
    /// standard input
    #[arg(long, value_name = "FILE")]
    token: Option<PathBuf>,
    /// After joining, run the node: this process becomes `chancery serve`
    #[arg(long)]
    serve: bool,
    #[command(flatten)]
    listen: ListenArgs,
    #[command(flatten)]
    key_storage: KeyStorageArgs,
}

#[derive(Serialize)]
struct JoinView {
    installed: &'static str,
    lineage: String,
    trust_domain: String,
    node: u64,
    name: String,
    peers: usize,
}

const COLUMNS: [Column; 6] = [
    ("installed", "/installed"),
    ("cluster id", "/lineage"),
    ("trust domain", "/trust_domain"),
    ("node", "/node"),
    ("name", "/name"),
    ("peers", "/peers"),
];

pub async fn run(args: &JoinArgs, output: Output) -> Result<(), Failure> {
    if args.serve {
        serve::harden()?;
        // This process becomes a node, so it must not wait for the reader of its output either.
        stderr::detach(drop).map_err(Failure::local)?;
    }
    let joined = match (&args.admission, &args.token) {
        (Some(bundle), _) => {
            let bundle = JoinBundle::read(bundle)?;
            let _node_user = act_as_owner(&args.dir);
            Some(install_bundle(&args.dir, bundle, SystemTime::now())?)
        }
        (None, token) => {
            let input = TokenInput::at(token.clone().unwrap_or_default());
            token::join(args, &input, output).await?
        }
    };
    let config = args.dir.join(CONFIG_FILE);
    if !args.serve {
        if let Some((join_bundle, installed)) = joined {
            print(&join_bundle, installed, output)?;
            if installed == Installation::Joined {
                let config = shell_word(&config);
                output.note(&format!("\nnext: chancery serve --config {config}"));
            }
        }
        return Ok(());
    }
    if let Some((join_bundle, installed)) = joined {
        let printing = tokio::task::spawn_blocking(move || print(&join_bundle, installed, output));
        let _ = tokio::time::timeout(stderr::FLUSH_TIMEOUT, printing).await;
    }
    stderr::flush();
    let mut node = Command::new(std::env::current_exe().map_err(Failure::local)?);
    let error = node.args(["serve", "--config"]).arg(&config).exec();
    let next = format!("run `chancery serve --config {}`", shell_word(&config));
    Err(Failure::local(format_args!(
        "the node has joined, but could not be started: {error}"
    ))
    .next(next))
}

fn print(join_bundle: &JoinBundle, installed: Installation, output: Output) -> Result<(), Failure> {
    output.record(
        &JoinView {
            installed: match installed {
                Installation::Joined => "a new node",
                Installation::Renewed => "a fresh admission of this node",
            },
            lineage: join_bundle.cluster_id.to_string(),
            trust_domain: join_bundle.trust_domain.to_string(),
            node: join_bundle.node.0,
            name: join_bundle.name.to_string(),
            peers: join_bundle.peers.len(),
        },
        &COLUMNS,
    )
}
