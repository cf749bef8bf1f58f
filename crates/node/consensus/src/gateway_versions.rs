//! The gateways that are calling this node and know only older cluster versions than it does. The
//! cluster version is not raised while there are any, because they would then be refused.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
    time::Duration,
};

use chancery_authority::CLUSTER_VERSION;
use chancery_credential::PrincipalName;
use chancery_revocation::BootTime;
use chancery_wire::peer::OutdatedGateway;
use parking_lot::Mutex;

use crate::Consensus;

/// How long a running gateway may be without an open call to any node, while it reconnects.
const RECONNECTS_WITHIN: Duration = Duration::from_secs(2);

/// Keeps a gateway listed until it is dropped at the end of the gateway's call.
#[derive(Clone, Debug, Default)]
pub struct GatewayCall(Arc<()>);

/// The outdated gateways, by name and by the version that they know.
#[derive(Default)]
pub(crate) struct OutdatedGateways {
    calls: Mutex<BTreeMap<(PrincipalName, u32), Calls>>,
    /// When this process first looked for gateways.
    since: OnceLock<BootTime>,
}

struct Calls {
    /// Each open call has a clone.
    open: GatewayCall,
    last_seen: BootTime,
}

impl OutdatedGateways {
    fn begin_call(&self, name: &PrincipalName, knows: u32, now: BootTime) -> GatewayCall {
        let mut gateways = self.calls.lock();
        let calls = gateways
            .entry((name.clone(), knows))
            .or_insert_with(|| Calls {
                open: GatewayCall::default(),
                last_seen: now,
            });
        calls.last_seen = now;
        calls.open.clone()
    }

    /// Whether this process is so new that a running gateway may not have called it yet.
    pub(crate) fn is_new(&self, now: BootTime) -> bool {
        let since = *self.since.get_or_init(|| now);
        now.since(since).unwrap_or_default() <= RECONNECTS_WITHIN
    }

    /// The gateways that have an open call, or had one a moment ago. Call this regularly, because
    /// it also notes which calls are still open.
    pub(crate) fn list(&self, now: BootTime) -> Vec<OutdatedGateway> {
        self.since.get_or_init(|| now);
        let mut gateways = self.calls.lock();
        gateways.retain(|_, calls| {
            if Arc::strong_count(&calls.open.0) > 1 {
                calls.last_seen = now;
            }
            now.since(calls.last_seen).unwrap_or_default() <= RECONNECTS_WITHIN
        });
        let message = |(name, knows): &(PrincipalName, u32)| OutdatedGateway {
            name: name.to_string(),
            knows_version: *knows,
        };
        gateways.keys().map(message).collect()
    }
}

impl Consensus {
    /// Notes a call by a gateway that knows cluster versions up to `knows`. If that is less than
    /// this build knows, the cluster version is not raised above it until the result is dropped.
    pub fn begin_gateway_call(&self, name: &PrincipalName, knows: u32) -> Option<GatewayCall> {
        let proposer = &self.inner.proposer;
        (knows < CLUSTER_VERSION).then(|| {
            (proposer.versions.own_gateways).begin_call(name, knows, proposer.clocks.boot())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_listed_while_it_has_an_open_call_and_while_it_may_be_reconnecting() {
        let at = |seconds: u64| BootTime(seconds * 1_000_000_000);
        let (gateways, edge) = (OutdatedGateways::default(), "edge".parse().unwrap());
        let stream = gateways.begin_call(&edge, CLUSTER_VERSION - 1, at(1));
        drop(gateways.begin_call(&edge, CLUSTER_VERSION - 1, at(2)));
        assert_eq!(gateways.list(at(100))[0].name, "edge");
        drop(stream);
        assert_eq!(gateways.list(at(102)).len(), 1);
        assert_eq!(gateways.list(at(103)), []);
    }

    #[test]
    fn a_new_process_gives_gateways_time_to_reconnect() {
        let (gateways, start) = (OutdatedGateways::default(), BootTime(5));
        assert_eq!(gateways.list(start), []);
        assert!(gateways.is_new(start.plus(RECONNECTS_WITHIN)));
        assert!(!gateways.is_new(start.plus(RECONNECTS_WITHIN * 2)));
    }
}
