//! The name server of an isolated run. It forwards no query, and gives each reachable host its own
//! loopback address, so that a connection's destination identifies the host in any protocol.

use std::{collections::HashMap, net::Ipv4Addr};

use chancery_connection::Authority;

const FIRST_ADDRESS: u32 = Ipv4Addr::new(127, 64, 0, 1).to_bits();
/// Bounds the memory that lookups under a wildcard can use.
const MAX_NAMES: u32 = 65_000;
const TYPE_A: u16 = 1;
const TYPE_AAAA: u16 = 28;
const NAME_ERROR: u8 = 3;

/// The addresses that have been assigned. They stay valid for the whole run.
#[derive(Default)]
pub(super) struct Addresses {
    by_name: HashMap<String, Ipv4Addr>,
    names: HashMap<Ipv4Addr, String>,
}

impl Addresses {
    pub(super) fn assign(&mut self, name: &str) -> Option<Ipv4Addr> {
        if let Some(address) = self.by_name.get(name) {
            return Some(*address);
        }
        let index = u32::try_from(self.names.len())
            .ok()
            .filter(|it| *it < MAX_NAMES)?;
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS + index);
        self.by_name.insert(name.to_owned(), address);
        self.names.insert(address, name.to_owned());
        Some(address)
    }

    pub(super) fn name(&self, address: Ipv4Addr) -> Option<String> {
        self.names.get(&address).cloned()
    }
}

/// A standard query with one question (RFC 1035 §4.1).
pub(crate) struct Query<'a> {
    id: [u8; 2],
    question: &'a [u8],
    record_type: u16,
    /// The name with port 443, if it is a valid host name.
    pub(super) host: Option<Authority>,
}

impl<'a> Query<'a> {
    pub(crate) fn parse(message: &'a [u8]) -> Option<Self> {
        let (&[high, low, 0..=7, _, 0, 1, ..], body) = message.split_first_chunk::<12>()? else {
            return None;
        };
        let (mut labels, mut rest) = (Vec::new(), body);
        while let [length @ 1..=63, tail @ ..] = rest {
            let (label, tail) = tail.split_at_checked(usize::from(*length))?;
            labels.push(label);
            rest = tail;
        }
        // The root label, the type, and the class IN.
        let (&[0, type_high, type_low, 0, 1], rest) = rest.split_first_chunk::<5>()? else {
            return None;
        };
        let name = String::from_utf8(labels.join(&b'.')).ok();
        Some(Self {
            id: [high, low],
            question: body.get(..body.len() - rest.len())?,
            record_type: u16::from_be_bytes([type_high, type_low]),
            host: name.and_then(|name| format!("{name}:443").parse().ok()),
        })
    }

    pub(super) const fn is_for_address(&self) -> bool {
        matches!(self.record_type, TYPE_A | TYPE_AAAA)
    }

    /// The response for a name that has only this address, or that does not exist.
    pub(crate) fn response(&self, address: Option<Ipv4Addr>) -> Vec<u8> {
        let code = if address.is_some() { 0 } else { NAME_ERROR };
        let answer = address.filter(|_| self.record_type == TYPE_A);
        let mut response = self.id.to_vec();
        // Authoritative, with recursion available. The sections' sizes follow.
        response.extend([
            0x85,
            0x80 | code,
            0,
            1,
            0,
            u8::from(answer.is_some()),
            0,
            0,
            0,
            0,
        ]);
        response.extend(self.question);
        if let Some(address) = answer {
            // A pointer to the question's name, A, IN, a TTL of 60 s and the address's length.
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4]);
            response.extend(address.octets());
        }
        response
    }
}
