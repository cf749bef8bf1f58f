//! Decides which addresses the gateway connects to.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

const fn v4(a: u8, b: u8, c: u8, d: u8, prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix)
}

const fn v6(a: u16, b: u16, prefix: u8) -> Ipv6Net {
    Ipv6Net::new_assert(Ipv6Addr::new(a, b, 0, 0, 0, 0, 0, 0), prefix)
}

/// The special-purpose ranges (RFC 6890), multicast, and Azure's platform address.
const NOT_PUBLIC_V4: [Ipv4Net; 15] = [
    v4(0, 0, 0, 0, 8),
    v4(10, 0, 0, 0, 8),
    v4(100, 64, 0, 0, 10),
    v4(127, 0, 0, 0, 8),
    v4(168, 63, 129, 16, 32),
    v4(169, 254, 0, 0, 16),
    v4(172, 16, 0, 0, 12),
    v4(192, 0, 0, 0, 24),
    v4(192, 0, 2, 0, 24),
    v4(192, 88, 99, 0, 24),
    v4(192, 168, 0, 0, 16),
    v4(198, 18, 0, 0, 15),
    v4(198, 51, 100, 0, 24),
    v4(203, 0, 113, 0, 24),
    v4(224, 0, 0, 0, 3),
];

const GLOBAL_UNICAST: Ipv6Net = v6(0x2000, 0, 3);
/// Within global unicast: protocol assignments with Teredo, documentation, and 6to4.
const NOT_PUBLIC_V6: [Ipv6Net; 4] = [
    v6(0x2001, 0, 23),
    v6(0x2001, 0xdb8, 32),
    v6(0x2002, 0, 16),
    v6(0x3fff, 0, 20),
];
/// RFC 6052 §2.1.
const NAT64: Ipv6Net = v6(0x64, 0xff9b, 96);

/// Whether the address is public or in an allowed network. An IPv4 address in IPv6 form is checked
/// as the IPv4 address that it reaches.
pub(super) fn is_allowed(address: IpAddr, allowed: &[IpNet]) -> bool {
    let address = match address.to_canonical() {
        IpAddr::V6(address) if NAT64.contains(&address) => {
            let [.., a, b, c, d] = address.octets();
            IpAddr::from([a, b, c, d])
        }
        address => address,
    };
    let is_public = match &address {
        IpAddr::V4(address) => !NOT_PUBLIC_V4.iter().any(|range| range.contains(address)),
        IpAddr::V6(address) => {
            GLOBAL_UNICAST.contains(address)
                && !NOT_PUBLIC_V6.iter().any(|range| range.contains(address))
        }
    };
    is_public || allowed.iter().any(|range| range.contains(&address))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(address: &str, networks: &[&str]) -> bool {
        let networks: Vec<IpNet> = networks.iter().map(|it| it.parse().unwrap()).collect();
        is_allowed(address.parse().unwrap(), &networks)
    }

    #[test]
    fn internal_addresses_are_refused_in_every_form() {
        let addresses = "0.0.0.0 10.1.2.3 100.100.100.200 127.0.0.1 169.254.169.254 172.31.0.1 \
            192.168.0.1 168.63.129.16 224.0.0.1 255.255.255.255 :: ::1 ::127.0.0.1 fe80::1 \
            fd00:ec2::254 ff02::1 ::ffff:10.0.0.1 64:ff9b::a9fe:a9fe 64:ff9b:1::1 2002:7f00:1:: 2001::1";
        for address in addresses.split(' ') {
            assert!(!allows(address, &[]), "{address}");
        }
    }

    #[test]
    fn public_addresses_and_allowed_networks_pass() {
        for address in [
            "140.82.112.5",
            "172.32.0.1",
            "2606:4700::1",
            "64:ff9b::8c52:7005",
        ] {
            assert!(allows(address, &[]), "{address}");
        }
        assert!(allows("10.1.0.1", &["10.1.0.0/16"]));
        assert!(allows("::ffff:10.1.0.1", &["10.1.0.0/16"]));
        assert!(!allows("10.2.0.1", &["10.1.0.0/16"]));
        assert!(!allows("::ffff:10.2.0.1", &["::/0"]));
    }
}
