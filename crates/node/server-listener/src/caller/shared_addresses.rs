//! The addresses that many callers share: those of load balancers and NAT gateways.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;

use super::bounds::QuotaKey;

/// The networks in `shared_addresses` of `node.toml`. Unauthenticated callers from them have one
/// large quota instead of a quota for each address. They get no other privilege.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "Vec<String>")]
pub struct SharedAddresses(Vec<IpNet>);

impl SharedAddresses {
    /// The quota key of an unauthenticated caller at `address`.
    pub(super) fn quota_key(&self, address: IpAddr) -> QuotaKey {
        let address = address.to_canonical();
        match self.0.iter().any(|network| network.contains(&address)) {
            true => QuotaKey::SharedAddresses,
            false => QuotaKey::at(address),
        }
    }
}

impl TryFrom<Vec<String>> for SharedAddresses {
    type Error = String;

    fn try_from(entries: Vec<String>) -> Result<Self, String> {
        let parse = |entry: &String| {
            let address = entry.parse::<IpAddr>().map(|it| it.to_canonical().into());
            address.or_else(|_| entry.parse()).map_err(|_| {
                format!(
                    "`{}` is not an IP address or a network; write it like \"10.0.4.7\" or \
                     \"10.0.4.0/24\"",
                    entry.escape_default()
                )
            })
        };
        entries
            .iter()
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(entries: &[&str]) -> Result<SharedAddresses, String> {
        Vec::from_iter(entries.iter().map(ToString::to_string)).try_into()
    }

    #[test]
    fn shared_addresses_match_networks_single_addresses_and_ipv4_mapped_addresses() {
        let shared = parse(&["10.0.4.0/24", "192.0.2.7", "2001:db8::/48"]).unwrap();
        let is_shared =
            |at: &str| shared.quota_key(at.parse().unwrap()) == QuotaKey::SharedAddresses;
        for address in [
            "10.0.4.200",
            "::ffff:10.0.4.1",
            "192.0.2.7",
            "2001:db8:0:1::1",
        ] {
            assert!(is_shared(address), "{address}");
        }
        for address in ["10.0.5.1", "192.0.2.8", "2001:db8:1::1"] {
            assert!(!is_shared(address), "{address}");
        }
    }

    #[test]
    fn a_host_name_or_invalid_prefix_length_is_refused_and_the_error_shows_a_valid_entry() {
        for entry in ["balancer.example", "10.0.4.0/33", ""] {
            let error = parse(&[entry]).unwrap_err();
            assert!(error.contains(&format!("`{entry}`")) && error.contains("10.0.4.0/24"));
        }
    }
}
