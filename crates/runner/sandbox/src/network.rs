//! The network inside: a loopback interface, with sockets that the caller serves.

use std::{
    collections::BTreeSet,
    net::{Ipv4Addr, Ipv6Addr, TcpListener, UdpSocket},
    os::fd::OwnedFd,
};

use crate::{Error, Plan, error::Context, sys};

/// Enters a new network namespace. Returns the DNS socket, and then a listener for each port.
pub(crate) fn create(plan: &Plan) -> Result<Vec<OwnedFd>, Error> {
    sys::process::unshare(libc::CLONE_NEWNET).during("creating a network namespace")?;
    sys::net::raise_loopback().during("configuring the loopback interface")?;
    let has_ipv6 = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    for (alias, &address) in BTreeSet::from_iter(&plan.addresses).into_iter().enumerate() {
        if !address.is_loopback() && !address.is_unspecified() && (has_ipv6 || address.is_ipv4()) {
            sys::net::add_loopback_address(alias, address).map_err(|error| {
                Error::new(
                    format_args!("{address}: {error}"),
                    "allow only unicast addresses",
                )
            })?;
        }
    }
    let dns = UdpSocket::bind((Ipv4Addr::LOCALHOST, 53)).during("listening for DNS queries")?;
    let mut sockets = vec![dns.into()];
    for &port in &plan.ports {
        // In a new namespace, IPv6 sockets accept IPv4 too.
        let listener = match has_ipv6 {
            true => TcpListener::bind((Ipv6Addr::UNSPECIFIED, port)),
            false => TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)),
        };
        sockets.push(
            listener
                .during(&format!("listening on port {port}"))?
                .into(),
        );
    }
    Ok(sockets)
}
