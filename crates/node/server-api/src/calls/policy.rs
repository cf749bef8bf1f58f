//! `WatchCallPolicy`: one task follows the state, and publishes changes to all streams.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use chancery_authority::{Settings, Throttle};
use chancery_credential::SpiffeId;
use chancery_machine::SystemClock;
use chancery_server_replica::{Replica, consistency::stale};
use chancery_wire::v1;
use futures::{Stream, StreamExt as _};
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;
use tonic::Status;

/// How often expiry and staleness are checked while the state does not change.
const CHECK_EVERY: Duration = Duration::from_millis(500);

pub(super) type Throttles = BTreeMap<SpiffeId, Vec<Throttle>>;

/// The policy, and what it was built from.
struct Published {
    throttles: Arc<Throttles>,
    settings: Arc<Settings>,
    /// When the earliest of the policy's throttles expires, in Unix milliseconds.
    until_ms: u64,
    message: v1::WatchCallPolicyResponse,
}

pub(super) struct Policy {
    replica: Replica,
    /// The current call policy; `None` without a read lease, which ends the watchers' streams.
    published: watch::Sender<Option<Arc<Published>>>,
}

impl Policy {
    pub(super) fn new(replica: Replica) -> Self {
        Self {
            replica,
            published: watch::Sender::new(None),
        }
    }

    pub(super) fn watch(
        &self,
    ) -> Result<impl Stream<Item = Result<v1::WatchCallPolicyResponse, Status>> + use<>, Status>
    {
        self.refresh();
        let changes = self.published.subscribe();
        if changes.borrow().is_none() {
            return Err(stale());
        }
        let message = |it: Option<Arc<Published>>| Ok(it.ok_or_else(stale)?.message.clone());
        Ok(WatchStream::new(changes).map(message))
    }

    /// Republishes the call policy whenever it changes. Never returns.
    pub(super) async fn follow(&self) {
        let consensus = &self.replica.consensus;
        loop {
            let revision = consensus.view().revision();
            self.refresh();
            let _ = tokio::time::timeout(CHECK_EVERY, consensus.wait_past(revision)).await;
        }
    }

    fn refresh(&self) {
        // The state is read under the channel's lock, so an older policy never replaces a newer one.
        self.published.send_if_modified(|published| {
            let directory = self.replica.consensus.directory();
            let read = (self.replica).read(|| (directory.throttles(), directory.settings()));
            let Ok(((throttles, Some(settings)), _)) = read else {
                return published.take().is_some();
            };
            let now_ms = SystemClock::wall_ms();
            if published.as_ref().is_some_and(|it| {
                Arc::ptr_eq(&it.throttles, &throttles)
                    && Arc::ptr_eq(&it.settings, &settings)
                    && now_ms < it.until_ms
            }) {
                return false;
            }
            // The state is never behind the directory, and knows its revision.
            let (current, revision) =
                (self.replica.consensus).read_state(|state| (state.throttled(), state.revision()));
            let message = v1::WatchCallPolicyResponse {
                consistency_token: self.replica.token_for(revision),
                throttles: active_throttles(&current, now_ms),
                sensitive_audiences: settings.sensitive.iter().map(ToString::to_string).collect(),
            };
            let is_changed = published.as_ref().is_none_or(|it| it.message != message);
            let ends = message.throttles.iter().map(|throttle| throttle.until_ms);
            let until_ms = ends.min().unwrap_or(u64::MAX);
            *published = Some(Arc::new(Published {
                throttles,
                settings,
                until_ms,
                message,
            }));
            is_changed
        });
    }
}

pub(super) fn active_throttles(throttles: &Throttles, now_ms: u64) -> Vec<v1::CallThrottle> {
    let of_agents = throttles.iter().flat_map(|(agent, all)| {
        let active = all
            .iter()
            .filter(move |throttle| throttle.until_ms > now_ms);
        active.map(move |it| v1::CallThrottle {
            agent: agent.to_string(),
            calls: it.tokens,
            until_ms: it.until_ms,
        })
    });
    of_agents.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_expired_throttle_is_left_out() {
        let throttled = |tokens, until_ms| Throttle { tokens, until_ms };
        let agent = "spiffe://test.example/billing".parse().unwrap();
        let throttles = Throttles::from([(agent, vec![throttled(1, 100), throttled(2, 101)])]);
        let listed = active_throttles(&throttles, 100);
        assert_eq!(
            Vec::from_iter(listed.iter().map(|throttle| throttle.calls)),
            [2]
        );
    }
}
