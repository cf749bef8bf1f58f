//! The networks that requests come from. A full address would identify the caller, and would change
//! with every restart.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// The network of an address: the first 24 bits of IPv4, 48 of IPv6.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Network {
    prefix: [u8; 6],
    bytes: u8,
}

impl Network {
    /// The network that an address is in.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        let mut prefix = [0; 6];
        let bytes = match address.to_canonical() {
            IpAddr::V4(address) => {
                let [a, b, c, _] = address.octets();
                prefix = [a, b, c, 0, 0, 0];
                3
            }
            IpAddr::V6(address) => {
                prefix
                    .iter_mut()
                    .zip(address.octets())
                    .for_each(|(to, from)| *to = from);
                6
            }
        };
        Self { prefix, bytes }
    }

    pub(super) fn prefix(&self) -> &[u8] {
        self.prefix
            .get(..usize::from(self.bytes))
            .unwrap_or_default()
    }

    /// Builds a network from a 3-byte IPv4 or 6-byte IPv6 prefix; `None` for any other length.
    pub(super) fn of_prefix(prefix: &[u8]) -> Option<Self> {
        match *prefix {
            [a, b, c] => Some(Self {
                prefix: [a, b, c, 0, 0, 0],
                bytes: 3,
            }),
            [a, b, c, d, e, f] => Some(Self {
                prefix: [a, b, c, d, e, f],
                bytes: 6,
            }),
            _ => None,
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.prefix;
        if self.bytes == 3 {
            return write!(f, "{}/24", Ipv4Addr::new(a, b, c, 0));
        }
        let word = |high, low| u16::from_be_bytes([high, low]);
        let address = Ipv6Addr::new(word(a, b), word(c, d), word(e, g), 0, 0, 0, 0, 0);
        write!(f, "{address}/48")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_is_displayed_in_cidr_notation() {
        for (address, network) in [
            ("10.1.2.3", "10.1.2.0/24"),
            ("::ffff:10.1.2.3", "10.1.2.0/24"),
            ("2001:db8:7:1::5", "2001:db8:7::/48"),
            ("::1", "::/48"),
        ] {
            let of = Network::of(address.parse().unwrap());
            assert_eq!(of.to_string(), network);
            assert_eq!(Network::of_prefix(of.prefix()), Some(of));
        }
        assert_eq!(Network::of_prefix(b"abcd"), None);
    }
}
