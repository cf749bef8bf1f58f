//! The limit of open files, and the number of connections that it allows: some files are
//! reserved for the databases, and some connections for callers that are registered.

use chancery_server_listener::{
    caller::{Quota, Quotas},
    listener::Limits,
};
use rustix::process::{Resource, getrlimit, setrlimit};
use tracing::warn;

/// Files that are reserved for everything but connections of callers: two databases with their
/// tables and logs, records, the peers, a snapshot in transfer.
const RESERVED: u64 = 1024;

/// The bounds of the public listener and of its callers. Raises the limit of open
/// files as far as this process may.
pub(crate) fn bounds() -> (Limits, Quotas) {
    let most = Limits::default().connections;
    let room = room_within(raise_open_files(), most);
    if room < most {
        warn!(
            connections = room,
            "the open-file limit allows fewer connections than this node can serve; raise the \
             limit (LimitNOFILE)"
        );
    }
    bounds_within(room)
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
fn room_within(limit: Option<u64>, most: usize) -> usize {
    let Some(limit) = limit else {
        return most;
    };
    let room = limit.saturating_sub(RESERVED).max(limit / 2);
    usize::try_from(room).map_or(most, |room| room.min(most))
}

/// The limits for `room` connections: at most a quarter may be in the handshake, and at most half
/// may be unauthenticated.
fn bounds_within(room: usize) -> (Limits, Quotas) {
    let limits = Limits::default();
    let bounds = Quotas::default();
    let half = u32::try_from(room / 2).unwrap_or(u32::MAX);
    let limits = Limits {
        connections: room,
        handshakes: limits.handshakes.min(room / 4),
        ..limits
    };
    let connections = Quota {
        unauthenticated: bounds.connections.unauthenticated.min(half),
        ..bounds.connections
    };
    let bounds = Quotas {
        connections,
        ..bounds
    };
    (limits, bounds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_connection_limit_reserves_file_descriptors_for_the_node() {
        assert_eq!(room_within(None, 20_000), 20_000);
        assert_eq!(room_within(Some(1 << 20), 20_000), 20_000);
        assert_eq!(room_within(Some(20_000), 20_000), 18_976);
        assert_eq!(room_within(Some(4_096), 20_000), 3_072);
        assert_eq!(room_within(Some(1_024), 20_000), 512);
    }

    #[test]
    fn unauthenticated_callers_cannot_use_all_connections() {
        for room in [0, 1, 16, 350, 3_072, 20_000] {
            let (limits, bounds) = bounds_within(room);
            let unauthenticated =
                usize::try_from(bounds.connections.unauthenticated).unwrap_or(usize::MAX);
            assert_eq!(limits.connections, room);
            assert!(
                limits.handshakes + unauthenticated <= room - room / 4,
                "{limits:?}"
            );
        }
        assert_eq!(
            bounds_within(20_000),
            (Limits::default(), Quotas::default())
        );
    }

    #[test]
    fn the_open_file_limit_is_raised_to_the_hard_limit() {
        let limit = raise_open_files();
        assert_eq!(limit, getrlimit(Resource::Nofile).maximum);
    }
}
