//! The loopback ports of a development cluster.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};

use chancery_admin::Failure;

/// The distance between the ports of one node and those of the next.
const PORT_STEP: u16 = 10;

/// A node's API, peer and admin ports.
#[derive(Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) api: u16,
    pub(crate) peer: u16,
    pub(crate) admin: u16,
}

impl Ports {
    /// The ports of node `number`, if these are the first node's.
    pub(crate) fn of_node(self, number: u16) -> Result<Self, Failure> {
        let shifted = |port: u16| {
            port.checked_add((number - 1) * PORT_STEP).ok_or_else(|| {
                Failure::usage(format_args!("node {number} would need a port above 65535"))
                    .next("give lower ports with --api-port, --peer-port and --admin-port")
            })
        };
        Ok(Self {
            api: shifted(self.api)?,
            peer: shifted(self.peer)?,
            admin: shifted(self.admin)?,
        })
    }

    /// Checks that the ports of `count` nodes are distinct and free. If the cluster `is_new`, the
    /// error suggests choosing other ports.
    pub(crate) fn must_be_free(self, count: u16, is_new: bool) -> Result<(), Failure> {
        let mut ports = Vec::new();
        for number in 1..=count {
            let Self { api, peer, admin } = self.of_node(number)?;
            for (port, option) in [
                (api, "--api-port"),
                (peer, "--peer-port"),
                (admin, "--admin-port"),
            ] {
                if ports.iter().any(|(used, _)| *used == port) {
                    return Err(Failure::usage(format_args!(
                        "port {port} would be assigned to two listeners"
                    ))
                    .next("give different ports with --api-port, --peer-port and --admin-port"));
                }
                ports.push((port, option));
            }
        }
        for (port, option) in ports {
            TcpListener::bind(loopback(port)).map_err(|error| {
                Failure::local(format_args!(
                    "cannot listen on `{}`: {error}",
                    loopback(port)
                ))
                .next(match is_new {
                    true => format!(
                        "check whether `chancery dev` is already running; if not, choose another \
                         port with {option} PORT"
                    ),
                    false => "stop the program that uses the port".to_owned(),
                })
            })?;
        }
        Ok(())
    }
}

pub(crate) const fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), port)
}
