//! Loopback addresses that no other test uses.

use std::net::Ipv4Addr;

use chancery_testing::Lease;

/// A /24 of the loopback, reserved until this is dropped.
#[derive(Debug)]
pub struct Subnet {
    /// The second and third byte of its addresses.
    number: u16,
    _lease: Lease,
}

impl Subnet {
    /// Reserves a /24 between 127.2.0.0 and 127.254.255.0. Clients connect from 127.0 and 127.1.
    #[must_use]
    pub fn lease() -> Self {
        let (number, lease) = Lease::any("loopback subnet", 0x0200..0xff00, |_| true);
        Self {
            number,
            _lease: lease,
        }
    }

    /// The address of a node, by its number.
    #[must_use]
    pub const fn address(&self, node: u8) -> Ipv4Addr {
        let [second, third] = self.number.to_be_bytes();
        Ipv4Addr::new(127, second, third, node)
    }
}
