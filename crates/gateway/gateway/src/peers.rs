//! Limits the number of connections from agents. At the limit, the longest-idle connection is
//! evicted. Only admitted requests keep a connection busy, and those are limited for each agent, so
//! neither an agent nor an anonymous client can lock others out by opening connections.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};
use tokio_util::sync::CancellationToken;

/// How many connections over the limit are accepted, only to be told why they are refused.
const MAX_REFUSED: usize = 64;
/// How many requests a connection may send before one is admitted. Each response takes memory
/// until the client reads it.
const MAX_ANONYMOUS_REQUESTS: usize = 32;
/// How many bodies of the gateway's own responses may wait to be read: on each connection, and
/// beyond that on all of them together.
const MAX_UNREAD_EACH: usize = 4;
const MAX_UNREAD_SHARED: usize = 16_384;
/// A new connection is closed unless a request with a valid token arrives within this time.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Peers {
    registry: Arc<Mutex<Registry>>,
    limit: usize,
    unread: Arc<Semaphore>,
}

#[derive(Default)]
struct Registry {
    served: HashMap<u64, Arc<Peer>>,
    refused: usize,
    next_id: u64,
}

/// One connection from an agent.
pub(crate) struct Peer {
    /// Whether the connection is over the limit, so that its requests are refused.
    pub(crate) is_refused: bool,
    /// Cancelled to close the connection gracefully.
    pub(crate) closing: CancellationToken,
    activity: Mutex<Activity>,
    /// The connection's own allowance of unread bodies, and the shared one.
    unread: [Arc<Semaphore>; 2],
}

/// A body that counts as unread until the HTTP library drops it.
struct Unread {
    body: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unread {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

struct Activity {
    streams: usize,
    /// When an admitted request last began or ended, or the connection was accepted.
    last: Instant,
    /// The number of requests without a valid token. `None` once a request has been admitted.
    anonymous_requests: Option<usize>,
}

/// Counts a connection until it is dropped.
pub(crate) struct Slot {
    pub(crate) peer: Arc<Peer>,
    id: u64,
    registry: Arc<Mutex<Registry>>,
}

/// Marks a connection as busy until it is dropped.
pub(crate) struct Busy(Arc<Peer>);

impl Peers {
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            registry: Arc::default(),
            limit,
            unread: Arc::new(Semaphore::new(MAX_UNREAD_SHARED)),
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.registry.lock().served.len()
    }

    /// Returns `None` if the connection must be closed at once.
    pub(crate) fn admit(&self, closing: CancellationToken) -> Option<Slot> {
        let mut registry = self.registry.lock();
        let is_refused = registry.served.len() >= self.limit && !registry.evict();
        if is_refused && registry.refused >= MAX_REFUSED {
            return None;
        }
        let peer = Arc::new(Peer {
            is_refused,
            closing,
            activity: Mutex::new(Activity {
                streams: 0,
                last: Instant::now(),
                anonymous_requests: Some(0),
            }),
            unread: [
                Arc::new(Semaphore::new(MAX_UNREAD_EACH)),
                self.unread.clone(),
            ],
        });
        registry.next_id += 1;
        let id = registry.next_id;
        if is_refused {
            registry.refused += 1;
        } else {
            registry.served.insert(id, peer.clone());
        }
        let registry = self.registry.clone();
        Some(Slot { peer, id, registry })
    }
}

impl Registry {
    fn evict(&mut self) -> bool {
        let idle = self
            .served
            .iter()
            .filter_map(|(id, peer)| Some((peer.idle_since()?, *id)));
        let evicted = idle.min().and_then(|(_, id)| self.served.remove(&id));
        evicted.inspect(|peer| peer.closing.cancel()).is_some()
    }
}

impl Peer {
    /// Notes that a request's token was accepted.
    pub(crate) fn note_admitted(&self) {
        let mut activity = self.activity.lock();
        (activity.last, activity.anonymous_requests) = (Instant::now(), None);
    }

    /// Notes a request without a valid token.
    pub(crate) fn note_anonymous(&self) {
        if let Some(count) = &mut self.activity.lock().anonymous_requests {
            *count += 1;
            if *count >= MAX_ANONYMOUS_REQUESTS {
                self.closing.cancel();
            }
        }
    }

    /// Counts the body of one of the gateway's own responses until it is sent. Returns `None` if too
    /// many are waiting. A response without a body needs no flow-control window, and so no memory.
    pub(crate) fn count_unread(&self, body: Bytes) -> Option<Bytes> {
        let take = |allowance: &Arc<Semaphore>| allowance.clone().try_acquire_owned().ok();
        let _permit = self.unread.iter().find_map(take)?;
        Some(Bytes::from_owner(Unread { body, _permit }))
    }

    pub(crate) fn busy(self: &Arc<Self>) -> Busy {
        self.activity.lock().streams += 1;
        Busy(self.clone())
    }

    fn idle_since(&self) -> Option<Instant> {
        let activity = self.activity.lock();
        (activity.streams == 0).then_some(activity.last)
    }

    pub(crate) fn idle_for(&self) -> Option<Duration> {
        self.idle_since().map(|since| since.elapsed())
    }

    /// Whether the connection has been idle for too long, or has only streams that are over the
    /// maximum age. Such streams remain if the client does not read them.
    pub(crate) fn is_expired(&self, stream_age: Duration) -> bool {
        let activity = self.activity.lock();
        let streaming = if activity.streams > 0 {
            stream_age
        } else {
            Duration::ZERO
        };
        let timeout = activity
            .anonymous_requests
            .map_or(IDLE_TIMEOUT, |_| FIRST_REQUEST_TIMEOUT);
        activity.last.elapsed() >= timeout + streaming
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut activity = self.0.activity.lock();
        activity.streams -= 1;
        activity.last = Instant::now();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        let mut registry = self.registry.lock();
        registry.served.remove(&self.id);
        registry.refused -= usize::from(self.peer.is_refused);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn at_the_limit_an_idle_connection_is_evicted_and_a_busy_one_is_kept() {
        let peers = Peers::new(2);
        let admit = || peers.admit(CancellationToken::new());
        let (busy, idle) = (admit().unwrap(), admit().unwrap());
        let _stream = busy.peer.busy();
        let third = admit().unwrap();
        assert!(idle.peer.closing.is_cancelled() && !busy.peer.closing.is_cancelled());
        assert!(!third.peer.is_refused);

        let _stream = third.peer.busy();
        let refused: Vec<_> = std::iter::from_fn(admit).collect();
        assert_eq!(refused.len(), MAX_REFUSED);
        assert!(refused.iter().all(|slot| slot.peer.is_refused));
        drop((refused, third));
        assert!(!admit().unwrap().peer.is_refused);
    }

    #[test]
    fn a_connection_with_only_anonymous_requests_is_closed() {
        let peers = Peers::new(2);
        let [anonymous, agent] = [(); 2].map(|()| peers.admit(CancellationToken::new()).unwrap());
        agent.peer.note_admitted();
        for _ in 0..MAX_ANONYMOUS_REQUESTS {
            anonymous.peer.note_anonymous();
            agent.peer.note_anonymous();
        }
        assert!(anonymous.peer.closing.is_cancelled() && !agent.peer.closing.is_cancelled());
    }

    #[test]
    fn unread_refusal_bodies_are_bounded_and_do_not_starve_other_clients() {
        let peers = Peers::new(2);
        let [deaf, other] = [(); 2].map(|()| peers.admit(CancellationToken::new()).unwrap());
        let refuse = |slot: &Slot| slot.peer.count_unread(Bytes::from_static(b"no"));
        let most = MAX_UNREAD_EACH + MAX_UNREAD_SHARED;
        let mut unread: Vec<_> = (0..2 * most).filter_map(|_| refuse(&deaf)).collect();
        assert_eq!(unread.len(), most);
        assert_eq!(refuse(&other).unwrap(), "no");
        unread.pop();
        assert!(refuse(&deaf).is_some());
    }

    #[test]
    fn a_connection_expires_without_requests_or_with_only_old_streams() {
        let age = Duration::from_secs(600);
        let slot = Peers::new(1).admit(CancellationToken::new()).unwrap();
        slot.peer.activity.lock().last -= FIRST_REQUEST_TIMEOUT;
        assert!(slot.peer.is_expired(age));

        slot.peer.note_admitted();
        let _stream = slot.peer.busy();
        slot.peer.activity.lock().last -= age;
        assert!(!slot.peer.is_expired(age));
        slot.peer.activity.lock().last -= IDLE_TIMEOUT;
        assert!(slot.peer.is_expired(age));
    }
}
