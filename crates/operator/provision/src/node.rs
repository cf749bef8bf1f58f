//! A new node's keys, join request and configuration, and the installation of its join bundle.

use std::{
    net::{IpAddr, Ipv6Addr, SocketAddr},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{Failure, key_file::REQUEST_FILE};
use chancery_admission::{
    AdmissionError, Installation, JoinBundle, NodeKeys, NodeRequest, PEER_KEY_FILE, host_of,
};
use chancery_credential::PrincipalName;
use chancery_files::managed::write_new_public;
use chancery_server::made_in;
use serde::Serialize;

use crate::ChooseStorage;

/// The name of the configuration file in a node's directory.
pub const CONFIG_FILE: &str = "node.toml";
/// A certificate with more remaining validity than this is not renewed.
pub const RENEW_WITHIN: Duration = Duration::from_secs(60 * 86_400);

/// A new node's directory, name and addresses.
pub struct NodeOptions {
    pub dir: PathBuf,
    pub name: PrincipalName,
    pub api: String,
    pub peer: String,
    pub api_listen: Option<SocketAddr>,
    pub peer_listen: Option<SocketAddr>,
    pub admin_listen: SocketAddr,
    pub key_storage: ChooseStorage,
}

/// The content of `node.toml`: only the settings that are local to the node.
#[derive(Serialize)]
pub struct NodeConfig {
    data_dir: PathBuf,
    pub api_listen: SocketAddr,
    pub peer_listen: SocketAddr,
    admin_listen: SocketAddr,
}

/// Makes keys, request and configuration in the node's directory. Keys of an earlier
/// attempt are used again; a request is never overwritten.
pub fn make(options: &NodeOptions) -> Result<NodeRequest, Failure> {
    let node = NewNode::prepare(options)?;
    node.request.write_new(&options.dir.join(REQUEST_FILE))?;
    node.write_config(&options.dir)?;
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
    pub fn prepare(options: &NodeOptions) -> Result<Self, Failure> {
        let admin_listen = options.admin_listen;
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
            data_dir: std::path::absolute(&options.dir).map_err(Failure::local)?,
            api_listen: listen(options.api_listen, &options.api)?,
            peer_listen: listen(options.peer_listen, &options.peer)?,
            admin_listen,
        };
        if config.api_listen == config.peer_listen || options.api == options.peer {
            return Err(same_address(&options.peer));
        }
        let keys = if options.dir.join(PEER_KEY_FILE).exists() {
            NodeKeys::load(&options.dir)?
        } else {
            NodeKeys::generate_with_storage(
                &options.dir,
                &(options.key_storage)()?.role(options.name.as_str()),
            )?
        };
        let (api, peer) = (options.api.clone(), options.peer.clone());
        let request = NodeRequest::new(options.name.clone(), api, peer, &keys)?;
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

pub fn same_address(address: &str) -> Failure {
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

/// Installs the join bundle in the node's directory.
pub fn install(
    dir: &Path,
    bundle: &Path,
    now: SystemTime,
) -> Result<(JoinBundle, Installation), Failure> {
    install_bundle(dir, JoinBundle::read(bundle)?, now)
}

/// Like [`install`], but takes a join bundle that has already been read from its file.
pub fn install_bundle(
    dir: &Path,
    join_bundle: JoinBundle,
    now: SystemTime,
) -> Result<(JoinBundle, Installation), Failure> {
    let keys = NodeKeys::load(dir)?;
    let installed = join_bundle.install(dir, &keys, now).map_err(|error| {
        let lacks_its_data =
            join_bundle.readmitted && matches!(error, AdmissionError::DataGone { .. });
        let failure = Failure::from(error);
        if lacks_its_data {
            return failure.next(format_args!(
                "stop the node's old process, move `data`, `records` and `calls` from the node's \
                 previous directory into `{}`, and run the same command again",
                dir.display()
            ));
        }
        failure
    })?;
    Ok((join_bundle, installed))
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
