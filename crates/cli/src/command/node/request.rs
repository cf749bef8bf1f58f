//! `chancery node request`, on the node: creates its keys, join request and configuration.

use std::{net::SocketAddr, path::PathBuf};

use chancery_admin::{Failure, key_file::REQUEST_FILE};
use chancery_credential::PrincipalName;
use chancery_provision::node::{CONFIG_FILE, NodeOptions, make};
use clap::Args;
use serde::Serialize;

use crate::{
    key_storage::KeyStorageArgs,
    node_user::act_as_new_owner,
    output::{Column, Output},
};

/// Arguments of `node request`.
#[derive(Debug, Clone, Args)]
pub struct RequestArgs {
    /// Directory for the node's keys, configuration and data
    #[arg(long, value_name = "DIR")]
    pub dir: PathBuf,
    /// Name of the node, such as node-1
    #[arg(long)]
    pub name: PrincipalName,
    /// Address that clients use to reach the node, such as node-1.example.org:7411
    #[arg(long, value_name = "HOST:PORT")]
    pub api: String,
    /// Address that the other nodes use to reach this node, such as node-1.example.org:7412
    #[arg(long, value_name = "HOST:PORT")]
    pub peer: String,
    #[command(flatten)]
    pub listen: ListenArgs,
    #[command(flatten)]
    pub key_storage: KeyStorageArgs,
}

/// The addresses on which a new node listens.
#[derive(Debug, Clone, Args)]
pub struct ListenArgs {
    /// Address to listen on for clients [default: the port of the node's client address, on all
    /// interfaces; only on loopback if the node's address is a loopback address]
    #[arg(long, value_name = "IP:PORT")]
    pub api_listen: Option<SocketAddr>,
    /// Address to listen on for the other nodes [default: the port of the node's peer address, on
    /// all interfaces; only on loopback if the node's address is a loopback address]
    #[arg(long, value_name = "IP:PORT")]
    pub peer_listen: Option<SocketAddr>,
    /// Loopback address for the unauthenticated health and metrics endpoints
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7413")]
    pub admin_listen: SocketAddr,
}

#[derive(Serialize)]
struct RequestView {
    request: PathBuf,
    config: PathBuf,
    name: String,
    peer_key_thumbprint: String,
    server_key_thumbprint: String,
}

const COLUMNS: [Column; 5] = [
    ("request", "/request"),
    ("configuration", "/config"),
    ("name", "/name"),
    ("peer key", "/peer_key_thumbprint"),
    ("server key", "/server_key_thumbprint"),
];

impl RequestArgs {
    pub fn options(&self) -> NodeOptions {
        NodeOptions {
            dir: self.dir.clone(),
            name: self.name.clone(),
            api: self.api.clone(),
            peer: self.peer.clone(),
            api_listen: self.listen.api_listen,
            peer_listen: self.listen.peer_listen,
            admin_listen: self.listen.admin_listen,
            key_storage: self.key_storage.chooser(),
        }
    }
}

pub fn run(args: &RequestArgs, output: Output) -> Result<(), Failure> {
    let _node_user = act_as_new_owner(&args.dir)?;
    let request = make(&args.options())?;
    output.record(
        &RequestView {
            request: args.dir.join(REQUEST_FILE),
            config: args.dir.join(CONFIG_FILE),
            name: request.name().to_string(),
            peer_key_thumbprint: request.peer_key().thumbprint().to_string(),
            server_key_thumbprint: request.server_key().thumbprint().to_string(),
        },
        &COLUMNS,
    )?;
    output.note(
        "\nnext: send the join request to the operator, who creates a join bundle from it \
         with\n  chancery init (for the first node of a cluster), or\n  chancery node add (for \
         any other node).\n\
         The operator should check that their command prints the same thumbprints as above.",
    );
    Ok(())
}
