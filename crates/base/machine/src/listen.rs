//! Opens TCP listeners. The address `[::]` always means all of the machine's IPv4 and IPv6
//! addresses, however its IPv6 support is configured.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

/// The length of the queue of connections, as in [`TcpListener::bind`].
const BACKLOG: u32 = 128;

/// Listens on `address`. `[::]` also accepts IPv4, even with `net.ipv6.bindv6only=1`, and stands for
/// `0.0.0.0` on a host without IPv6.
///
/// # Errors
/// The address is in use, is not one of this host's, or needs privileges.
pub async fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    if address.is_ipv4() || !address.ip().is_unspecified() {
        return TcpListener::bind(address).await;
    }
    // Treat any error as missing IPv6 support, and fall back to IPv4. The exact error differs
    // between kernels, sandboxes and security modules.
    let Ok(socket) = TcpSocket::new_v6() else {
        return TcpListener::bind((Ipv4Addr::UNSPECIFIED, address.port())).await;
    };
    SockRef::from(&socket).set_only_v6(false)?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}
