//! Tracks a client's newest consistency token, so that no node responds from an older state.

use std::sync::atomic::{AtomicBool, Ordering};

use chancery_credential::{ConsistencyToken, Revision};
use chancery_wire::{
    headers, reasons,
    v1::{self, MintRequest},
};
use http::{HeaderMap, HeaderName, HeaderValue};
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::{
    error::{reason_of, status_of},
    pin::{ClusterId, OTHER_CLUSTER},
};

const CONSISTENCY_TOKEN: HeaderName = HeaderName::from_static(headers::CONSISTENCY_TOKEN);
const MIN_REVISION: HeaderName = HeaderName::from_static(headers::MIN_REVISION);

/// The newest state that any answer came from, whichever node gave it: a single node does not go
/// back, but several nodes may have one address.
#[derive(Debug, Default)]
pub(crate) struct NewestState {
    state: Mutex<Option<ConsistencyToken>>,
    /// Whether the state stays one of the same cluster.
    is_pinned: AtomicBool,
}

impl NewestState {
    /// Names a state of this cluster in every call. Nodes of all releases refuse a call that names
    /// a state of another cluster, before they carry it out.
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
        !self.is_pinned() || self.state.lock().is_some_and(|it| it.lineage == cluster.0)
    }

    fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::Acquire)
    }

    /// Replaces the headers of an answer by a refusal if it comes from another cluster than the
    /// pinned one. That includes `Status`, which a node answers whatever state the call names.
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
        let refusal = status_of(v1::Refusal {
            code: Code::Unavailable.into(),
            reason: OTHER_CLUSTER.to_owned(),
            message: format!(
                "the node belongs to another cluster, and the profile is pinned to cluster \
                 {pinned}; the node did not execute the request"
            ),
            remedy: "if that cluster is a test copy, correct the address. If it has replaced your \
                 cluster after a restore or a recovery, run `chancery profile pin --endpoint \
                 HOST:PORT`"
                .to_owned(),
            retry_after: None,
        });
        // It fails only for a text that cannot be encoded.
        let _ = refusal.add_header(headers);
    }

    /// Records the state that an answer came from. One that cannot be read is ignored.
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

    /// Records the state that the headers of an answer name.
    pub(crate) fn record_from(&self, headers: &HeaderMap) {
        if let Some(Ok(state)) = headers.get(CONSISTENCY_TOKEN).map(HeaderValue::to_str) {
            self.record(state);
        }
    }

    /// Asks in a call's headers for an answer from no older state than this.
    pub(crate) fn add_to_headers(&self, headers: &mut HeaderMap) {
        if let Some(Ok(state)) = self.text().map(HeaderValue::try_from) {
            headers.insert(MIN_REVISION, headers::unindexed(state));
        }
    }

    /// Asks in `request` for an answer from no older state than this, unless the request names a
    /// state itself. Also returns whether that was added.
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

    /// Forgets the state, because the cluster that answers now is of another lineage. Returns
    /// whether there was one. A pinned state is never forgotten.
    pub(crate) fn forget(&self) -> bool {
        !self.is_pinned() && self.state.lock().take().is_some()
    }

    /// Whether any state was seen.
    pub(crate) fn is_known(&self) -> bool {
        self.state.lock().is_some()
    }

    fn text(&self) -> Option<String> {
        self.state.lock().map(|state| state.to_string())
    }
}

/// A node of an older release would not see the limits of a request, so it must not see its audience.
fn with_limits(mut request: MintRequest) -> MintRequest {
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
    use chancery_credential::Lineage;

    use super::*;

    fn state(random: u64, revision: u64) -> String {
        let lineage = Lineage {
            generation: 1,
            random,
        };
        let revision = Revision(revision);
        ConsistencyToken { lineage, revision }.to_string()
    }

    #[test]
    fn what_was_seen_is_asked_of_every_call_that_asks_for_nothing_else() {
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
    fn the_head_of_an_answer_is_carried_in_that_of_the_next_call() {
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
    fn a_late_answer_does_not_take_back_what_was_seen() {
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
