//! Finds the user of a connecting process. TCP has no `SO_PEERCRED`, so the peer's socket is looked
//! up in the kernel's socket table.

use std::{
    collections::HashMap,
    fs::File,
    io::{BufRead, BufReader},
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    time::Instant,
};

use tokio::sync::Mutex;

/// The kernel's socket tables. IPv6 is included, because such a socket can connect to an IPv4
/// address too.
const TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
/// How often the tables are scanned, because one scan can miss a socket while other sockets close.
const SCANS: usize = 3;

/// The users of the sockets that are connected to the listener.
pub(crate) struct Peers {
    listener: SocketAddr,
    /// When the last scan began, and what it found. Concurrent connections share a scan.
    last_scan: Mutex<(Instant, HashMap<SocketAddr, u32>)>,
}

impl Peers {
    pub(crate) fn new(listener: SocketAddr) -> Self {
        Self {
            listener,
            last_scan: Mutex::new((Instant::now(), HashMap::new())),
        }
    }

    /// The user id of an accepted connection's peer. `None` if the peer has closed its socket, or
    /// `/proc` is not available.
    pub(crate) async fn user(&self, peer: SocketAddr) -> Option<u32> {
        let accepted = Instant::now();
        let mut last_scan = self.last_scan.lock().await;
        // An earlier scan may list a previous socket with this address.
        if let (true, Some(user)) = (last_scan.0 > accepted, last_scan.1.get(&peer)) {
            return Some(*user);
        }
        let (began, listener) = (Instant::now(), self.listener);
        let users = tokio::task::spawn_blocking(move || scan(listener, peer));
        *last_scan = (began, users.await.ok()?);
        last_scan.1.get(&peer).copied()
    }
}

/// Reads the tables until it has found `wanted`. Reading to the end would cost milliseconds.
fn scan(listener: SocketAddr, wanted: SocketAddr) -> HashMap<SocketAddr, u32> {
    let tables = std::iter::repeat_n(TABLES, SCANS).flatten();
    let files = tables.filter_map(|table| File::open(table).ok());
    let lines = files.flat_map(|file| BufReader::new(file).lines().map_while(Result::ok));
    let mut users = HashMap::new();
    for socket in lines.filter_map(|line| Socket::parse(&line)) {
        if socket.remote == listener {
            users.insert(socket.local, socket.user);
            if socket.local == wanted {
                break;
            }
        }
    }
    users
}

/// A row of a socket table (proc_net(5)).
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Socket {
    local: SocketAddr,
    remote: SocketAddr,
    user: u32,
}

impl Socket {
    /// Returns `None` for a socket that its process has closed: the kernel may list it as root's.
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split_ascii_whitespace();
        let socket = Self {
            local: address(fields.nth(1)?)?,
            remote: address(fields.next()?)?,
            user: fields.nth(4)?.parse().ok()?,
        };
        let inode: u64 = fields.nth(1)?.parse().ok()?;
        (inode != 0).then_some(socket)
    }
}

/// The kernel prints an address as 32-bit words in the machine's byte order.
fn address(field: &str) -> Option<SocketAddr> {
    let (ip, port) = field.split_once(':')?;
    let mut bytes = hex::decode(ip).ok()?;
    if cfg!(target_endian = "little") {
        bytes.chunks_mut(4).for_each(<[u8]>::reverse);
    }
    let ip = match <[u8; 4]>::try_from(bytes.as_slice()) {
        Ok(octets) => IpAddr::V4(Ipv4Addr::from(octets)),
        Err(_) => Ipv6Addr::from(<[u8; 16]>::try_from(bytes).ok()?).to_canonical(),
    };
    Some(SocketAddr::new(ip, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn an_open_socket_has_a_user_and_a_closed_one_has_none() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let peers = Peers::new(address);
        let client = TcpStream::connect(address).await.unwrap();
        let (_server, peer) = listener.accept().await.unwrap();
        let own = rustix::process::geteuid().as_raw();
        assert_eq!(peers.user(peer).await, Some(own));
        drop(client);
        assert_eq!(peers.user(peer).await, None);
    }

    #[test]
    #[cfg(target_endian = "little")]
    fn an_ipv4_mapped_address_in_the_socket_table_is_read_as_ipv4() {
        let ip = "0000000000000000FFFF00000100007F";
        let line = format!("7: {ip}:A000 {ip}:0050 01 0:0 00:0 0  1001 0 4711 1");
        let expected = Socket {
            local: "127.0.0.1:40960".parse().unwrap(),
            remote: "127.0.0.1:80".parse().unwrap(),
            user: 1001,
        };
        assert_eq!(Socket::parse(&line), Some(expected));
    }
}
