//! Request ids, which make retries idempotent.

use std::sync::Arc;

use chancery_credential::Revision;

use crate::bounds::{MAX_REQUESTS, REQUEST_WINDOW_MS, RESERVED_REQUESTS};
use crate::cluster::wall_clock::Now;
use crate::command::event::Answer;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::{Actor, Meta, RequestId};
use crate::state::State;
use crate::state::row::Row;

/// The key of a request. Ordered by time first, so that the oldest are dropped first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestKey {
    /// The id that the client chose, with its time converted to log time.
    pub id: RequestId,
    /// The requester: two actors may choose the same id.
    pub actor: Actor,
}

/// The outcome of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestRecord {
    /// The digest of the command; another command under the same id is rejected.
    pub digest: [u8; 32],
    /// The revision at which it was decided.
    pub revision: Revision,
    /// The answer or the rejection.
    pub outcome: Result<Answer, Rejection>,
}

/// The oldest time that a request id may have when log time is `now_ms`.
pub(crate) const fn request_horizon_ms(now_ms: u64) -> u64 {
    now_ms.saturating_sub(REQUEST_WINDOW_MS)
}

impl State {
    /// The record of a request that was decided before. Its key has the time of the request id
    /// converted to log time, with the cluster wall clock's offset at that time.
    ///
    /// # Errors
    /// The request is too old to know whether it was decided, or too far ahead; or there is no room
    /// to record it; or its id was used for another command. None of these rejections is recorded.
    pub(crate) fn recall(
        &self,
        meta: &Meta,
        now: Now,
    ) -> Result<Option<Arc<RequestRecord>>, Rejection> {
        let time_ms = now.log_time_of(meta.request.time_ms);
        let behind = request_horizon_ms(now.log_ms).saturating_sub(time_ms);
        if behind > 0 {
            return Err(Rejection::new(Reason::RequestTooOld, behind));
        }
        let ahead = time_ms.saturating_sub(now.log_ms);
        if ahead > REQUEST_WINDOW_MS {
            return Err(Rejection::new(Reason::RequestAhead, ahead));
        }
        if let Some(record) = self.recorded(meta, now) {
            if record.digest != meta.digest {
                let time_ms = meta.request.time_ms;
                return Err(Rejection::new(Reason::RequestReused, time_ms));
            }
            return Ok(Some(Arc::clone(record)));
        }
        let limit = match meta.actor {
            Actor::Operator(_) | Actor::Node(_) | Actor::Bootstrap => MAX_REQUESTS,
            Actor::Agent(_) | Actor::Service(_) | Actor::IdentityProvider(_) | Actor::Person(_) => {
                MAX_REQUESTS - RESERVED_REQUESTS
            }
        };
        if self.tables.requests.len() >= limit {
            return Err(Rejection::new(Reason::RequestsFull, MAX_REQUESTS));
        }
        Ok(None)
    }

    /// Finds a request's recorded outcome, trying each wall clock offset that it may have been
    /// stored under.
    fn recorded(&self, meta: &Meta, now: Now) -> Option<&Arc<RequestRecord>> {
        let wall_clock = self.tables.wall_clock.as_ref();
        let others = wall_clock
            .into_iter()
            .flat_map(|wall_clock| wall_clock.offsets());
        let others = others.filter(|ahead_ms| *ahead_ms != now.ahead_ms);
        std::iter::once(now.ahead_ms)
            .chain(others)
            .find_map(|ahead_ms| {
                let key = key_of(meta, Now { ahead_ms, ..now });
                self.tables.requests.get(&key)
            })
    }

    /// Whether a recorded request can be dropped at log time `now_ms`.
    pub(crate) fn can_forget(&self, now_ms: u64) -> bool {
        let oldest = self.tables.requests.first_key_value();
        oldest.is_some_and(|(key, _)| key.id.time_ms < request_horizon_ms(now_ms))
    }

    pub(crate) fn record(
        &mut self,
        meta: &Meta,
        now: Now,
        revision: Revision,
        outcome: Result<Answer, Rejection>,
    ) {
        let record = RequestRecord {
            digest: meta.digest,
            revision,
            outcome,
        };
        self.put(Row::Request(key_of(meta, now), Arc::new(record)));
    }
}

fn key_of(meta: &Meta, now: Now) -> RequestKey {
    RequestKey {
        id: RequestId {
            time_ms: now.log_time_of(meta.request.time_ms),
            ..meta.request
        },
        actor: meta.actor.clone(),
    }
}
