//! The addresses from which instances call. An instance is one process, so calls that alternate
//! between two addresses mean that its key was copied.

use std::{collections::BTreeMap, net::IpAddr};

use chancery_credential::InstanceNumber;

use crate::Signal;

/// An instance that returns to its previous address within this time is reported as having a copied
/// key, rather than as having moved.
const ALTERNATION_WINDOW_S: u64 = 600;
/// Maximum number of instances that are remembered.
const MAX_INSTANCES: usize = 250_000;

#[derive(Debug, Clone, Copy)]
struct SeenAddress {
    address: IpAddr,
    /// When the instance last minted from this address, in seconds since the Unix epoch.
    last: u64,
}

/// An instance's current and previous addresses.
#[derive(Debug)]
struct InstanceAddresses {
    present: SeenAddress,
    previous: Option<SeenAddress>,
}

/// The addresses of the instances that minted within the last ten minutes.
#[derive(Debug, Default)]
pub(crate) struct Instances(BTreeMap<InstanceNumber, InstanceAddresses>);

impl Instances {
    /// Records the address from which an instance minted, and returns a signal if it alternates
    /// between two. IPv4 and IPv6 addresses are not compared, because one process can have both.
    pub(crate) fn add(
        &mut self,
        instance: InstanceNumber,
        address: IpAddr,
        at: u64,
    ) -> Option<Signal> {
        let place = SeenAddress { address, last: at };
        let Some(known) = self.0.get_mut(&instance) else {
            if self.0.len() < MAX_INSTANCES {
                let previous = None;
                let present = place;
                self.0
                    .insert(instance, InstanceAddresses { present, previous });
            }
            return None;
        };
        if known.present.address == address {
            known.present.last = known.present.last.max(at);
            return None;
        }
        if known.present.address.is_ipv4() != address.is_ipv4() {
            return None;
        }
        let is_back = known.previous.is_some_and(|previous| {
            previous.address == address && at.saturating_sub(previous.last) < ALTERNATION_WINDOW_S
        });
        let other = known.present.address;
        known.previous = Some(std::mem::replace(&mut known.present, place));
        is_back.then_some(Signal::AlternatingAddresses {
            instance,
            addresses: [address.min(other), address.max(other)],
        })
    }

    /// Forgets instances that have not minted for ten minutes. `now` is in Unix seconds.
    pub(crate) fn forget(&mut self, now: u64) {
        self.0
            .retain(|_, places| now.saturating_sub(places.present.last) < ALTERNATION_WINDOW_S);
    }
}
