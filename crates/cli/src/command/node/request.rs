//! `chancery node request`, on the node: creates its keys, join request and configuration.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
};

use chancery_admin::{Failure, key_file::REQUEST_FILE};
use chancery_admission::{NodeKeys, NodeRequest, PEER_KEY_FILE, host_of};
use chancery_credential::PrincipalName;
use chancery_files::managed::write_new_public;
use chancery_server::made_in;
use clap::Args;
use serde::Serialize;

use crate::{
    key_storage::KeyStorageArgs,
    output::{Column, Output},
};

/// The name of the configuration file in a node's directory.
pub const CONFIG_FILE: &str = "node.toml";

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

/// The content of `node.toml`: only the settings that are local to the node.
#[derive(Serialize)]
pub struct NodeConfig {
    data_dir: PathBuf,
    pub api_listen: SocketAddr,
    pub peer_listen: SocketAddr,
    admin_listen: SocketAddr,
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

pub fn run(args: &RequestArgs, output: Output) -> Result<(), Failure> {
    let request = make(args)?;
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

/// Makes keys, request and configuration in the node's directory. Keys of an earlier
/// attempt are used again; a request is never overwritten.
pub fn make(args: &RequestArgs) -> Result<NodeRequest, Failure> {
    let node = NewNode::prepare(args)?;
    node.request.write_new(&args.dir.join(REQUEST_FILE))?;
    node.write_config(&args.dir)?;
    Ok(node.request)
}

/// A node that has keys, and has not joined yet.
pub struct NewNode {
    pub keys: NodeKeys,
    pub request: NodeRequest,
    pub config: NodeConfig,
}

impl NewNode {
    /// Checks the addresses, and creates the keys unless they exist. It writes nothing else.
    pub fn prepare(args: &RequestArgs) -> Result<Self, Failure> {
        let admin_listen = args.listen.admin_listen;
        if !admin_listen.ip().is_loopback() {
            return Err(Failure::usage(format_args!(
                "--admin-listen must be a loopback address, not {admin_listen}, because it has no \
                 authentication"
            ))
            .next(
                "use an address such as 127.0.0.1:7413, and collect metrics locally or through a \
                 tunnel",
            ));
        }
        let listen = |given: Option<SocketAddr>, address: &str| match given {
            Some(given) => Ok(given),
            None => listen_for(address),
        };
        let config = NodeConfig {
            data_dir: std::path::absolute(&args.dir).map_err(Failure::local)?,
            api_listen: listen(args.listen.api_listen, &args.api)?,
            peer_listen: listen(args.listen.peer_listen, &args.peer)?,
            admin_listen,
        };
        if config.api_listen == config.peer_listen || args.api == args.peer {
            return Err(same_address(&args.peer));
        }
        let keys = if args.dir.join(PEER_KEY_FILE).exists() {
            NodeKeys::load(&args.dir)?
        } else {
            NodeKeys::generate_with_storage(
                &args.dir,
                &args.key_storage.storage()?.role(args.name.as_str()),
            )?
        };
        let (api, peer) = (args.api.clone(), args.peer.clone());
        let request = NodeRequest::new(args.name.clone(), api, peer, &keys)?;
        Ok(Self {
            keys,
            request,
            config,
        })
    }

    /// Writes `node.toml`, unless it exists.
    pub fn write_config(&self, dir: &Path) -> Result<(), Failure> {
        let path = dir.join(CONFIG_FILE);
        if !path.exists() {
            let text = toml::to_string(&self.config).map_err(Failure::local)?;
            write_new_public(&path, (made_in(&self.config.data_dir) + &text).as_bytes())?;
        }
        Ok(())
    }
}

pub(super) fn same_address(address: &str) -> Failure {
    Failure::usage(format_args!(
        "--api and --peer are both {address}, but client traffic and peer traffic need separate \
         ports"
    ))
    .next("give --peer another port, such as 7412")
}

/// The listen address for the advertised `address`: all interfaces, because of possible NAT, unless
/// it is a loopback address.
fn listen_for(address: &str) -> Result<SocketAddr, Failure> {
    let host = host_of(address)?.to_string();
    let port = address
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse().ok())
        .unwrap_or_default();
    let ip = match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_loopback() => ip,
        _ if host == "localhost" => IpAddr::from([127, 0, 0, 1]),
        _ => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    Ok(SocketAddr::new(ip, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_listens_on_all_interfaces_unless_its_address_is_loopback() {
        for (address, listen) in [
            ("127.0.0.1:7411", "127.0.0.1:7411"),
            ("[::1]:7411", "[::1]:7411"),
            ("localhost:7411", "127.0.0.1:7411"),
            ("10.0.0.1:7411", "[::]:7411"),
            ("node-1.example.org:7411", "[::]:7411"),
        ] {
            assert_eq!(
                listen_for(address).unwrap(),
                listen.parse().unwrap(),
                "{address}"
            );
        }
        assert!(listen_for("node-1").is_err());
    }
}
