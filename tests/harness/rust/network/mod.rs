//! The network between the nodes of a cluster, and how its links are cut.

mod namespaces;
mod proxy;
mod subnet;

use std::net::Ipv4Addr;

pub use namespaces::{HARNESS, Namespaces};
pub use proxy::Proxies;
pub use subnet::Subnet;

use crate::node::{LaunchOptions, PEER_PORT, PROXY_PORT};

/// The network between the nodes.
#[derive(Debug)]
pub enum Network {
    /// The machine's own loopback, which cannot be cut.
    Loopback(Subnet),
    /// The loopback; peers use names (`n1.nodes.test`), which the test has to resolve.
    Names(Subnet),
    /// The loopback, with a proxy in front of each node.
    Proxies(Subnet, Proxies),
    /// A Linux network namespace for each node, with links that can be cut.
    Namespaces(Namespaces),
}

impl Network {
    /// Loopback addresses that no other cluster uses.
    #[must_use]
    pub fn loopback() -> Self {
        Self::Loopback(Subnet::lease())
    }

    /// Like [`Self::loopback`], with names for peers.
    #[must_use]
    pub fn of_names() -> Self {
        Self::Names(Subnet::lease())
    }

    /// A network whose links can be cut: of namespaces, or of proxies where namespaces are not
    /// permitted.
    #[must_use]
    pub fn partitionable() -> Self {
        match Namespaces::set_up() {
            Some(namespaces) => Self::Namespaces(namespaces),
            None => {
                chancery_testing::skip("no network namespaces here: proxies cut the links instead");
                Self::of_proxies()
            }
        }
    }

    /// A loopback network in which peers connect through proxies that can cut links.
    #[must_use]
    pub fn of_proxies() -> Self {
        Self::Proxies(Subnet::lease(), Proxies::default())
    }

    /// Cuts the link from one node to another, by their numbers, in this direction only.
    pub fn cut(&self, from: u8, to: u8) {
        match self {
            Self::Loopback(_) | Self::Names(_) => panic!("the loopback cannot be cut"),
            Self::Proxies(_, proxies) => proxies.cut(from, to),
            Self::Namespaces(namespaces) => namespaces.cut(from, to),
        }
    }

    /// Heals all links.
    pub fn heal(&self) {
        match self {
            Self::Loopback(_) | Self::Names(_) => {}
            Self::Proxies(_, proxies) => proxies.heal(),
            Self::Namespaces(namespaces) => namespaces.heal(),
        }
    }

    /// Connects a node. Returns its address, and where its processes have to run.
    pub(crate) async fn connect(&mut self, number: u8) -> (Ipv4Addr, LaunchOptions) {
        let mut place = LaunchOptions::default();
        match self {
            Self::Loopback(subnet) => (subnet.address(number), place),
            Self::Names(subnet) => {
                place.peer_name = Some(format!("n{number}.nodes.test"));
                (subnet.address(number), place)
            }
            Self::Proxies(subnet, proxies) => {
                let address = subnet.address(number);
                place.behind_proxy = true;
                let (front, behind) = ((address, PROXY_PORT).into(), (address, PEER_PORT).into());
                proxies.listen_in_front_of(number, front, behind).await;
                (address, place)
            }
            Self::Namespaces(namespaces) => {
                namespaces.connect(number);
                place.enter = namespaces.enter(number);
                (namespaces.address(number), place)
            }
        }
    }
}
