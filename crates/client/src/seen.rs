//! Tracks a client's newest consistency token, so that no node responds from an older state.

use std::sync::atomic::{AtomicBool, Ordering};

use chancery_credential::{ConsistencyToken, Revision};
use chancery_wire::{headers, reasons, v1::MintRequest};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use tonic::Status;

use crate::{
    error::{reason_of, unavailable},
    pin::{ClusterId, OTHER_CLUSTER},
};

const CONSISTENCY_TOKEN: HeaderName = HeaderName::from_static(headers::CONSISTENCY_TOKEN);
const MIN_REVISION: HeaderName = HeaderName::from_static(headers::MIN_REVISION);

/// The newest consistency token from any node. One node never goes back in time, but several nodes
/// may share an address.
#[derive(Debug, Default)]
pub(crate) struct NewestState {
    state: Mutex<Option<ConsistencyToken>>,
    /// Whether the client is pinned to one cluster ID.
    is_pinned: AtomicBool,
}

impl NewestState {
    /// Pins the client to `cluster`, by sending that cluster's consistency token with every call.
    /// Nodes refuse a token of another cluster before executing the call.
    pub(crate) fn pin(&self, cluster: ClusterId) {
        let mut seen = self.state.lock();
        self.is_pinned.store(true, Ordering::Release);
        if seen.is_none_or(|seen| seen.lineage != cluster.0) {
            *seen = Some(ConsistencyToken {
                lineage: cluster.0,
                revision: Revision(0),
            });
        }
    }

    /// Whether the client may call nodes of this cluster.
    pub(crate) fn allows(&self, cluster: ClusterId) -> bool {
        !self.is_pinned()
            || self
                .state
                .lock()
                .is_some_and(|state| state.lineage == cluster.0)
    }

    fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::Acquire)
    }

    /// Turns a response into a refusal if it is not from the pinned cluster. This covers `Status`,
    /// which nodes serve regardless of the consistency token.
    pub(crate) fn check_cluster(&self, headers: &mut HeaderMap) {
        let Some(pinned) = self.state.lock().filter(|_| self.is_pinned()) else {
            return;
        };
        let pinned = ClusterId(pinned.lineage);
        let token = headers.get(CONSISTENCY_TOKEN);
        let is_other = match token.and_then(|token| token.to_str().ok()) {
            Some(token) => ClusterId::of_consistency_token(token).is_some_and(|id| id != pinned),
            None => Status::from_header_map(headers)
                .and_then(|status| reason_of(&status))
                .is_some_and(|reason| reason == reasons::OTHER_LINEAGE),
        };
        if !is_other {
            return;
        }
        let refusal = unavailable(
            OTHER_CLUSTER,
            format!(
                "the node belongs to another cluster, and the profile is pinned to cluster \
                 {pinned}; the node did not execute the request"
            ),
            "if that cluster is a test copy, correct the address. If it has replaced your cluster \
             after a restore or a recovery, run `chancery profile pin --endpoint HOST:PORT`",
        );
        // Writing the status headers fails only if the message cannot be encoded.
        let _ = refusal.add_header(headers);
    }

    /// Records a response's consistency token. A malformed token is ignored.
    pub(crate) fn record(&self, consistency_token: &str) {
        let Ok(state) = consistency_token.parse::<ConsistencyToken>() else {
            return;
        };
        let mut seen = self.state.lock();
        let newer = seen.is_none_or(|seen| match seen.lineage == state.lineage {
            true => seen.revision <= state.revision,
            false => !self.is_pinned(),
        });
        if newer {
            *seen = Some(state);
        }
    }

    /// Records the consistency token in a response's headers.
    pub(crate) fn record_from(&self, headers: &HeaderMap) {
        if let Some(Ok(state)) = headers.get(CONSISTENCY_TOKEN).map(HeaderValue::to_str) {
            self.record(state);
        }
    }

    /// Adds the newest consistency token to a request's headers.
    pub(crate) fn add_to_headers(&self, headers: &mut HeaderMap) {
        if let Some(Ok(state)) = self.text().map(HeaderValue::try_from) {
            headers.insert(MIN_REVISION, headers::unindexed(state));
        }
    }

    /// Adds the newest consistency token to `request`, unless it has one. Also returns whether it
    /// was added.
    pub(crate) fn add_to_mint(&self, request: MintRequest) -> (MintRequest, bool) {
        let mut request = with_limits(request);
        if !request.min_revision.is_empty() {
            return (request, false);
        }
        let Some(state) = self.text() else {
            return (request, false);
        };
        request.min_revision = state;
        (request, true)
    }

    /// Discards the consistency token after the cluster ID has changed, unless the client is
    /// pinned. Returns whether a token was discarded.
    pub(crate) fn forget(&self) -> bool {
        !self.is_pinned() && self.state.lock().take().is_some()
    }

    /// Whether a consistency token is stored.
    pub(crate) fn is_known(&self) -> bool {
        self.state.lock().is_some()
    }

    fn text(&self) -> Option<String> {
        self.state.lock().map(|state| state.to_string())
    }
}

/// Moves a restricted request's audience to `limited_audience`, as the API requires.
pub(crate) fn with_limits(mut request: MintRequest) -> MintRequest {
    let is_limited = !request.may_act.is_empty()
        || !request.tool_calls.is_empty()
        || !request.dpop_proof.is_empty()
        || request.transaction.is_some()
        || request.svid;
    if is_limited && request.limited_audience.is_empty() {
        request.limited_audience = std::mem::take(&mut request.audience);
    }
    request
}

#[cfg(test)]
mod tests {
    use chancery_credential::ClusterId;

    use super::*;

    fn state(random: u64, revision: u64) -> String {
        let cluster_id = ClusterId {
            generation: 1,
            random,
        };
        let revision = Revision(revision);
        ConsistencyToken {
            lineage: cluster_id,
            revision,
        }
        .to_string()
    }

    #[test]
    fn the_newest_consistency_token_is_added_unless_the_request_has_one() {
        let seen = NewestState::default();
        let sent_with = |own: &str| {
            let request = MintRequest {
                min_revision: own.to_owned(),
                ..MintRequest::default()
            };
            let (request, is_added) = seen.add_to_mint(request);
            (request.min_revision, is_added)
        };
        assert_eq!(sent_with(""), (String::new(), false));
        seen.record(&state(1, 7));
        assert_eq!(sent_with(""), (state(1, 7), true));
        assert_eq!(sent_with("own"), ("own".to_owned(), false));
        assert!(seen.forget());
        assert_eq!(sent_with(""), (String::new(), false));
        assert!(!seen.forget());
    }

    #[test]
    fn a_consistency_token_in_response_headers_is_sent_in_the_next_request() {
        let seen = NewestState::default();
        let mut headers = HeaderMap::new();
        seen.record_from(&headers);
        seen.add_to_headers(&mut headers);
        assert!(headers.is_empty(), "nothing was seen");
        headers.insert(CONSISTENCY_TOKEN, state(1, 7).parse().unwrap());
        seen.record_from(&headers);
        let mut next = HeaderMap::new();
        seen.add_to_headers(&mut next);
        assert_eq!(next.get(MIN_REVISION).unwrap(), &state(1, 7));
        assert!(next.get(MIN_REVISION).unwrap().is_sensitive());
    }

    #[test]
    fn a_late_response_does_not_lower_the_consistency_token() {
        let seen = NewestState::default();
        seen.record(&state(1, 7));
        seen.record(&state(1, 5));
        assert_eq!(seen.text(), Some(state(1, 7)));
        // A restored cluster counts its revisions anew.
        seen.record(&state(2, 3));
        assert_eq!(seen.text(), Some(state(2, 3)));
        seen.record("not a token");
        assert_eq!(seen.text(), Some(state(2, 3)));
    }
}
