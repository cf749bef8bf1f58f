//! Derives the node's connection limits from the process's limit on open files. Some files are
//! reserved for the databases, and some connections for registered callers and operators.

use chancery_server_listener::{
    caller::{Quota, Quotas},
    listener::Limits,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tracing::warn;

/// Files that are reserved for everything but connections of callers: two databases with their
/// tables and logs, records, the peers, a snapshot in transfer.
const RESERVED: u64 = 1024;

/// The maximum number of connections that are kept out of the callers' quotas. They are reserved
/// for TLS handshakes, for telling callers that they are refused, and for operators.
const RESERVED_CONNECTIONS: usize = 2_000;

/// The bounds of the public listener and of its callers. Raises the limit of open
/// files as far as this process may.
pub(crate) fn bounds(service_percent: u32) -> (Limits, Quotas) {
    let most = Limits::default().connections;
    let room = capacity_within(raise_open_files(), most);
    if room < most {
        warn!(
            connections = room,
            "the open-file limit allows fewer connections than this node can serve; raise the \
             limit (LimitNOFILE)"
        );
    }
    bounds_within(room, service_percent)
}

/// Raises the limit of open files as far as this process may, and returns it; `None` when there
/// is none.
pub fn raise_open_files() -> Option<u64> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current != limit.maximum {
        limit.current = limit.maximum;
        if let Err(error) = setrlimit(Resource::Nofile, limit) {
            warn!(%error, "the open-file limit cannot be raised");
        }
    }
    getrlimit(Resource::Nofile).current
}

/// The number of connections that `limit` allows, at most `most`: all but the reserved files,
/// or half of a limit that is too low for that.
fn capacity_within(limit: Option<u64>, most: usize) -> usize {
    let Some(limit) = limit else {
        return most;
    };
    let room = limit.saturating_sub(RESERVED).max(limit / 2);
    usize::try_from(room).map_or(most, |room| room.min(most))
}

/// Divides a capacity of `room` connections into limits and quotas:
///
/// - At most a quarter may be in the TLS handshake.
/// - At most half may be unauthenticated. Connections from shared (load balancer or NAT) addresses
///   have a separate quota.
/// - One service may use `service_percent` of the unreserved connections, rounded up to a multiple
///   of the per-principal quota.
fn bounds_within(room: usize, service_percent: u32) -> (Limits, Quotas) {
    let limits = Limits::default();
    let bounds = Quotas::default();
    let half = u32::try_from(room / 2).unwrap_or(u32::MAX);
    let limits = Limits {
        connections: room,
        handshakes: limits.handshakes.min(room / 4),
        ..limits
    };
    let reserved = (room / 4 + room / 16).min(RESERVED_CONNECTIONS);
    let node_connections = u32::try_from(room - reserved).unwrap_or(u32::MAX);
    let connections = Quota {
        unauthenticated: bounds.connections.unauthenticated.min(half),
        shared: node_connections / 2,
        ..bounds.connections
    };
    let of_service = node_connections.saturating_mul(service_percent) / 100;
    let bounds = Quotas {
        connections,
        node_connections,
        service_factor: of_service.div_ceil(connections.principal).max(1),
        ..bounds
    };
    (limits, bounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_limit_reserves_file_descriptors_for_the_node() {
        assert_eq!(capacity_within(None, 20_000), 20_000);
        assert_eq!(capacity_within(Some(1 << 20), 20_000), 20_000);
        assert_eq!(capacity_within(Some(20_000), 20_000), 18_976);
        assert_eq!(capacity_within(Some(4_096), 20_000), 3_072);
        assert_eq!(capacity_within(Some(1_024), 20_000), 512);
    }

    #[test]
    fn unauthenticated_callers_cannot_use_all_connections() {
        for room in [0, 1, 16, 350, 3_072, 20_000] {
            let (limits, bounds) = bounds_within(room, 25);
            let unauthenticated =
                usize::try_from(bounds.connections.unauthenticated).unwrap_or(usize::MAX);
            assert_eq!(limits.connections, room);
            assert!(
                limits.handshakes + unauthenticated <= room - room / 4,
                "{limits:?}"
            );
        }
    }

    #[test]
    fn a_service_gets_its_share_of_connections_and_some_stay_reserved_for_operators() {
        for (room, percent, of_all, of_service) in [
            (22_000, 25, 20_000, 5_120),
            (22_000, 80, 20_000, 16_128),
            (512, 1, 352, 256),
        ] {
            let (limits, bounds) = bounds_within(room, percent);
            assert_eq!(bounds.node_connections, of_all);
            assert_eq!(
                bounds.service_factor * bounds.connections.principal,
                of_service
            );
            let others = of_all + of_all.div_ceil(40);
            assert!(others as usize + limits.handshakes + 16 <= room);
        }
    }

    #[test]
    fn the_open_file_limit_is_raised_to_the_hard_limit() {
        let limit = raise_open_files();
        assert_eq!(limit, getrlimit(Resource::Nofile).maximum);
    }
}
