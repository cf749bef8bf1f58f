//! Machine-wide locks on resources that tests share, such as addresses and ports.

use std::{
    hash::{BuildHasher, RandomState},
    io::ErrorKind,
    net::{Ipv4Addr, TcpListener},
    ops::Range,
    os::{
        linux::net::SocketAddrExt,
        unix::net::{SocketAddr, UnixDatagram},
    },
    time::Duration,
};

/// The ports that tests may reserve, which are below Linux's ephemeral port range.
const PORTS: Range<u16> = 20_000..32_000;
const RETRY_EVERY: Duration = Duration::from_millis(50);

/// A lock on a name, among all threads and processes of the machine, until it is dropped.
///
/// It is an abstract socket (unix(7)): the kernel releases it when its process dies, and it leaves
/// no file behind.
#[derive(Debug)]
pub struct Lease {
    _socket: UnixDatagram,
}

impl Lease {
    /// Takes `name`; `None` while another lease holds it.
    #[must_use]
    pub fn try_take(name: &str) -> Option<Self> {
        let address = SocketAddr::from_abstract_name(format!("chancery-tests/{name}")).unwrap();
        match UnixDatagram::bind_addr(&address) {
            Ok(socket) => Some(Self { _socket: socket }),
            Err(error) if error.kind() == ErrorKind::AddrInUse => None,
            Err(error) => panic!("cannot lease `{name}`: {error}"),
        }
    }

    /// Takes `name`, and blocks while another lease holds it.
    #[must_use]
    pub fn take(name: &str) -> Self {
        loop {
            if let Some(lease) = Self::try_take(name) {
                return lease;
            }
            std::thread::sleep(RETRY_EVERY);
        }
    }

    /// Takes one of `numbers` that no other lease of this `kind` holds and that `is_usable`.
    ///
    /// The search begins at a random number, so that a number is rarely reused at once, while the
    /// kernel still cleans up after its previous holder.
    ///
    /// # Panics
    /// When there is none.
    #[must_use]
    pub fn any(kind: &str, numbers: Range<u16>, is_usable: impl Fn(u16) -> bool) -> (u16, Self) {
        let count = numbers.len();
        let first = RandomState::new().hash_one(kind) as usize % count;
        let mut candidates = numbers.cycle().skip(first).take(count);
        let found = candidates.find_map(|number| {
            let lease = Self::try_take(&format!("{kind}/{number}"))?;
            is_usable(number).then_some((number, lease))
        });
        found.unwrap_or_else(|| panic!("every {kind} is in use"))
    }
}

/// A free port of 127.0.0.1, which no other test gets while this process runs.
#[must_use]
pub fn free_port() -> u16 {
    let (port, lease) = Lease::any("port", PORTS, is_free);
    std::mem::forget(lease);
    port
}

/// Like [`free_port`], and also reserves the port that is `distance` higher.
#[must_use]
pub fn free_port_pair(distance: u16) -> u16 {
    loop {
        let first = free_port();
        let second = first + distance;
        if let Some(lease) = Lease::try_take(&format!("port/{second}"))
            && is_free(second)
        {
            std::mem::forget(lease);
            return first;
        }
    }
}

fn is_free(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}
