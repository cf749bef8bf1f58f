//! The timeout of a read lease request, and the pause after a successful one.

use std::time::Duration;

/// The timeout of a lease request: two intercontinental round trips. Requests overlap, so a lost
/// one delays no other.
pub(crate) const LEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time allowed for the first read lease renewal after an election, on a low-latency network.
const FIRST_RENEWAL: Duration = Duration::from_millis(300);
/// The longest pause between two leases, unless the tick is longer.
const MAX_RENEWAL_PAUSE: Duration = Duration::from_millis(250);

/// The longest pause between lease renewals that still survives a failover: the lease must outlast
/// the pause, three elections, a tick and one more renewal. It is never shorter than the tick,
/// which the settings allow for.
pub(crate) fn renewal_pause(tick: Duration, freshness_ms: u64, election_max_ms: u64) -> Duration {
    let elections = Duration::from_millis(election_max_ms.saturating_mul(3));
    let needed = elections + tick + FIRST_RENEWAL;
    let room = Duration::from_millis(freshness_ms).saturating_sub(needed);
    room.min(MAX_RENEWAL_PAUSE).max(tick)
}

/// How long before a heartbeat a request is sent, so that it reaches the leader in time.
const AHEAD: Duration = Duration::from_millis(10);

/// The delay from one heartbeat to the next lease request. The request is timed just before the
/// last heartbeat that fits within [`renewal_pause`]. Zero if none fits.
pub(crate) fn before_heartbeat(renewal_pause: Duration, every: Duration) -> Duration {
    let room = renewal_pause.saturating_sub(2 * AHEAD).as_millis();
    let heartbeats = room.checked_div(every.as_millis()).unwrap_or(0);
    let until_it_comes = every * u32::try_from(heartbeats).unwrap_or(0);
    until_it_comes.saturating_sub(AHEAD)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn the_renewal_pause_leaves_time_for_a_failover() {
        // The defaults: 2,000 - 3*500 - 50 - 300.
        assert_eq!(renewal_pause(ms(50), 2_000, 500), ms(150));
        assert_eq!(
            renewal_pause(ms(50), 1_900, 500),
            ms(50),
            "the shortest F of these settings"
        );
        assert_eq!(renewal_pause(ms(50), 10_000, 500), MAX_RENEWAL_PAUSE);
        assert_eq!(renewal_pause(ms(600_000), 1_800_000, 500), ms(600_000));
    }

    #[test]
    fn a_lease_request_is_scheduled_shortly_before_a_heartbeat() {
        assert_eq!(before_heartbeat(ms(150), ms(60)), ms(110));
        assert_eq!(before_heartbeat(ms(250), ms(200)), ms(190));
        assert_eq!(before_heartbeat(ms(50), ms(60)), ms(0), "all come too late");
        assert_eq!(before_heartbeat(ms(150), ms(0)), ms(0), "none is known");
    }
}
