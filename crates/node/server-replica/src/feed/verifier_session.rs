//! The messages of a watch other than changes: the cluster settings that apply to the verifier
//! (`Terms`), and the answers to its pings.
//!
//! ```text
//!  ping ─► row (until receipt + V·κ) ─► freshness, revision ─► changes up to it ─► clock ─► pong
//! ```
//!
//! One ping is answered at a time. The next is read no sooner than [`PAUSE`] after the answer, so
//! further pings wait in the connection of the verifier that sent them. All of this happens only
//! while the watcher reads: if it stops reading, the node stops reading its pings.

use std::{pin::Pin, sync::Arc, time::Duration};

use chancery_authority::{Settings, State};
use chancery_consensus::GATEWAY_MAX_AGE_MS;
use chancery_credential::Revision;
use chancery_machine::SystemClock;
use chancery_revocation::{BootTime, Serving};
use chancery_server_listener::caller::{QuotaKey, refuse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, watch_response::Event},
};
use tokio::{sync::watch, time::Sleep};
use tonic::{Code, Status, Streaming};

use super::{RevocationFeed, updates::Wake};
use crate::{
    consistency::stale,
    feed::subscriptions::{RowId, VerifierLimitReached, Watcher},
    parse,
};

/// The time between a pong and the reading of the next ping: at most a hundred pings a second.
const PAUSE: Duration = Duration::from_millis(10);
/// How long to wait for a read lease before looking again whether there is one.
const LEASE_WAIT: Duration = Duration::from_secs(2);

/// The session of one verifier, on the stream of its watch.
pub(super) struct VerifierSession {
    context: Arc<RevocationFeed>,
    watcher: Watcher,
    /// The verifier max age (V) that was requested; 0 for the cluster's default.
    requested_ms: u64,
    pings: Pings,
    settings: watch::Receiver<()>,
    /// The terms that were sent last.
    terms: v1::Terms,
    /// The settings, or the registration of the service, may have changed since `terms` were read.
    may_be_outdated: bool,
    row: Option<RowId>,
    /// The revision that the watcher last reported as applied.
    applied: Revision,
    pending: Option<PendingPing>,
}

/// A ping that is not answered yet.
struct PendingPing {
    sent: u64,
    received: BootTime,
    answer: Option<AnswerSource>,
}

/// The state revision and max age on which a pong is based. The pong is sent after every change up
/// to that revision.
struct AnswerSource {
    from: Serving,
    /// The verifier max age (V) that the row was made with, milliseconds.
    max_age_ms: u64,
}

impl VerifierSession {
    /// Begins the session of a watcher whose first message requested a max age of `requested_ms`.
    /// Returns the terms, which are sent first.
    ///
    /// # Errors
    /// When this node knows no settings yet.
    pub(super) fn begin(
        context: Arc<RevocationFeed>,
        watcher: QuotaKey,
        requested_ms: u64,
        requests: Streaming<v1::WatchRequest>,
    ) -> Result<(Self, v1::WatchResponse), Status> {
        let consensus = &context.replica.consensus;
        let watcher = Watcher {
            is_gateway: consensus.read_state(|state| is_gateway(state, &watcher)),
            key: watcher,
        };
        // Subscribed before the settings are read, so that no change between the two is missed.
        let settings = context.subscriptions.settings_changed();
        let terms = terms(&context, requested_ms, &watcher)?;
        let response = v1::WatchResponse {
            event: Some(Event::Terms(terms.clone())),
            ..v1::WatchResponse::default()
        };
        let verifier_session = Self {
            context,
            watcher,
            requested_ms,
            pings: Pings::new(requests),
            settings,
            terms,
            may_be_outdated: false,
            row: None,
            applied: Revision(0),
            pending: None,
        };
        Ok((verifier_session, response))
    }

    /// The revision up to which changes are sent before the pending ping is answered.
    pub(super) fn pong_revision(&self) -> Option<Revision> {
        let answer = self.pending.as_ref()?.answer.as_ref()?;
        Some(answer.from.revision())
    }

    /// Waits until there is something to send to a watcher that was sent every change up to `sent`,
    /// or until readers see a later revision with an urgent change.
    ///
    /// # Errors
    /// The reason why the stream ends.
    pub(super) async fn wait(&mut self, sent: Revision) -> Result<Wake, Status> {
        loop {
            if let Some(terms) = self.new_terms()? {
                return Ok(Wake::Event(Event::Terms(terms)));
            }
            self.prepare()?;
            match self.pong_revision() {
                Some(through) if through > sent => return Ok(Wake::Changes),
                Some(_) => {
                    if let Some(pong) = self.pong() {
                        return Ok(Wake::Event(Event::Pong(pong)));
                    }
                }
                None => {}
            }
            let is_pending = self.pending.is_some();
            let consensus = &self.context.replica.consensus;
            let urgent_change = async {
                let urgent = self.context.recent.next_urgent(sent).await;
                consensus
                    .wait_past(Revision(urgent.0.saturating_sub(1)))
                    .await;
            };
            tokio::select! {
                ping = self.pings.next(), if !is_pending => self.receive(ping?)?,
                // The ping cannot be answered until this node has proved that its state is recent.
                _ = consensus.next_read_lease(LEASE_WAIT), if is_pending => {}
                () = urgent_change => return Ok(Wake::Changes),
                _ = self.settings.changed() => self.may_be_outdated = true,
            }
        }
    }

    /// The terms, if they differ from those that were sent last.
    fn new_terms(&mut self) -> Result<Option<v1::Terms>, Status> {
        if !self.may_be_outdated && !self.settings.has_changed().unwrap_or(false) {
            return Ok(None);
        }
        self.may_be_outdated = false;
        self.settings.mark_unchanged();
        let mut terms = terms(&self.context, self.requested_ms, &self.watcher)?;
        let token = std::mem::take(&mut terms.consistency_token);
        let is_same = v1::Terms {
            consistency_token: self.terms.consistency_token.clone(),
            ..terms.clone()
        } == self.terms;
        terms.consistency_token = token;
        if is_same {
            return Ok(None);
        }
        self.terms = terms.clone();
        Ok(Some(terms))
    }

    fn receive(&mut self, ping: v1::Ping) -> Result<(), Status> {
        let received = SystemClock::boot();
        let applied = Revision(ping.revision);
        if applied < self.applied {
            let why = format!(
                "revision {applied} is lower than {}, which the verifier reported earlier",
                self.applied
            );
            return Err(parse::invalid("ping.revision", why));
        }
        self.applied = applied;
        if let Some(row) = self.row {
            self.context
                .subscriptions
                .set_applied(row, &self.watcher, applied, received);
        }
        self.pending = Some(PendingPing {
            sent: ping.sent,
            received,
            answer: None,
        });
        Ok(())
    }

    /// Records the verifier's lease for the pending ping, and only then reads the state for the
    /// pong. Does nothing while this node has no read lease.
    fn prepare(&mut self) -> Result<(), Status> {
        let Some(pending) = self
            .pending
            .as_mut()
            .filter(|pending| pending.answer.is_none())
        else {
            return Ok(());
        };
        let view = self.context.replica.consensus.view();
        if view.begin().finish(&SystemClock).is_err() {
            return Ok(());
        }
        let settings = settings(&self.context)?;
        let max_age_ms = granted(&settings, self.requested_ms, self.watcher.is_gateway);
        let lasts = settings.times_kappa(max_age_ms);
        let row = self.context.subscriptions.begin_answer(
            self.row,
            &self.watcher,
            self.applied,
            pending.received.plus(Duration::from_millis(lasts)),
            SystemClock::boot(),
        );
        let row = row.map_err(|full| too_many_verifiers(&full))?;
        self.row = Some(row.ok_or_else(stale)?);
        let from = view.begin();
        pending.answer = Some(AnswerSource { from, max_age_ms });
        Ok(())
    }

    /// Answers the pending ping, unless the state that it is answered from is no longer fresh.
    fn pong(&mut self) -> Option<v1::Pong> {
        let pending = self.pending.as_mut()?;
        let answer = pending.answer.take()?;
        let current = answer.from.finish(&SystemClock).ok()?;
        let age_us = current.age.as_nanos().div_ceil(1_000);
        let pong = v1::Pong {
            sent: pending.sent,
            revision: current.revision.0,
            age_us: u64::try_from(age_us).unwrap_or(u64::MAX),
            max_age_ms: answer.max_age_ms.min(self.terms.max_age_ms),
        };
        self.pending = None;
        self.pings.pause();
        Some(pong)
    }
}

/// The pings of a watcher: all that it sends after its first message.
struct Pings {
    /// `None` once the watcher has ended its side of the stream.
    requests: Option<Streaming<v1::WatchRequest>>,
    /// No ping is read before this has passed.
    pause: Option<Pin<Box<Sleep>>>,
}

impl Pings {
    const fn new(requests: Streaming<v1::WatchRequest>) -> Self {
        Self {
            requests: Some(requests),
            pause: None,
        }
    }

    fn pause(&mut self) {
        self.pause = Some(Box::pin(tokio::time::sleep(PAUSE)));
    }

    /// The next ping, or the error that ended the requests. Can be dropped while it waits, and no
    /// ping is lost.
    async fn next(&mut self) -> Result<v1::Ping, Status> {
        if let Some(pause) = &mut self.pause {
            pause.await;
            self.pause = None;
        }
        let Some(requests) = &mut self.requests else {
            return std::future::pending().await;
        };
        match requests.message().await? {
            Some(request) => ping(request),
            None => {
                self.requests = None;
                std::future::pending().await
            }
        }
    }
}

fn ping(request: v1::WatchRequest) -> Result<v1::Ping, Status> {
    if request.max_age_ms != 0 || !request.since.is_empty() {
        let why = "only the first message of a watch may set these fields";
        return Err(parse::invalid("max_age_ms, since", why));
    }
    parse::required("ping", request.ping)
}

fn settings(context: &RevocationFeed) -> Result<Arc<Settings>, Status> {
    context.replica.settings().ok_or_else(stale)
}

/// Whether the watcher is a gateway, or may be one that was removed after it authenticated.
fn is_gateway(state: &State, watcher: &QuotaKey) -> bool {
    let QuotaKey::Service(name) = watcher else {
        return false;
    };
    state.gateway(name).is_some()
        || (state.service(name).is_none() && state.gateway_removed_at().is_some())
}

/// The verifier max age (V): the one that was requested, as far as the cluster allows it.
fn granted(settings: &Settings, requested_ms: u64, is_gateway: bool) -> u64 {
    let max_age_ms = match requested_ms {
        0 => settings.v_default_ms,
        requested => requested,
    };
    let allowed = max_age_ms.min(settings.v_max_ms);
    if is_gateway {
        allowed.min(GATEWAY_MAX_AGE_MS)
    } else {
        allowed
    }
}

fn terms(
    context: &RevocationFeed,
    requested_ms: u64,
    watcher: &Watcher,
) -> Result<v1::Terms, Status> {
    let settings = settings(context)?;
    Ok(v1::Terms {
        service: (context.replica.consensus).read_state(|state| service_terms(state, watcher)),
        max_age_ms: granted(&settings, requested_ms, watcher.is_gateway),
        rho_percent: u32::try_from(settings.rho_percent).unwrap_or(u32::MAX),
        leeway_s: settings.leeway_s,
        ttl_cap_s: settings.ttl_cap_s,
        issuer: settings.issuer_url.clone(),
        trust_domain: settings.trust_domain.to_string(),
        consistency_token: context
            .replica
            .token_for(context.replica.consensus.view().revision()),
    })
}

/// The registration of a watcher that is a service. A removed service has no audiences.
fn service_terms(state: &State, watcher: &Watcher) -> Option<v1::ServiceTerms> {
    let (QuotaKey::Service(name), false) = (&watcher.key, watcher.is_gateway) else {
        return None;
    };
    let terms = state.service(name).map(|service| v1::ServiceTerms {
        audiences: service.audiences.iter().map(ToString::to_string).collect(),
        checks_tool_limits: service.introspection.checks.unwrap_or_default().tool_limits,
    });
    Some(terms.unwrap_or_default())
}

fn too_many_verifiers(full: &VerifierLimitReached) -> Status {
    refuse(
        Code::ResourceExhausted,
        ReasonCode::TOO_MANY_VERIFIERS,
        full.to_string(),
        "subscribe at another node, or try again later; verifiers of one process can share \
         one subscription",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_granted_max_age_is_capped_by_the_current_settings() {
        let mut settings = Settings::new(
            "example.org".parse().expect("a trust domain"),
            "https://chancery.example.org",
        );
        (settings.v_default_ms, settings.v_max_ms) = (5_000, 20_000);
        assert_eq!(granted(&settings, 0, false), 5_000);
        assert_eq!(granted(&settings, 12_000, false), 12_000);
        assert_eq!(granted(&settings, 12_000, true), 5_000, "a gateway");
        settings.v_max_ms = 8_000;
        assert_eq!(granted(&settings, 12_000, false), 8_000);
        settings.v_max_ms = 3_000;
        assert_eq!(granted(&settings, 0, false), 3_000);
        assert_eq!(granted(&settings, 0, true), 3_000);
    }

    #[test]
    fn watch_messages_after_the_first_must_contain_only_a_ping() {
        let sent = v1::Ping {
            sent: 5,
            revision: 7,
        };
        let request = v1::WatchRequest {
            ping: Some(sent),
            ..v1::WatchRequest::default()
        };
        assert_eq!(ping(request.clone()).expect("a ping"), sent);
        let begins_again = v1::WatchRequest {
            since: "x".to_owned(),
            ..request
        };
        let nothing = v1::WatchRequest::default();
        for wrong in [begins_again, nothing] {
            let refused = ping(wrong).expect_err("it is no ping");
            assert_eq!(refused.code(), Code::InvalidArgument);
        }
    }

    #[test]
    fn the_too_many_verifiers_error_states_the_limit() {
        let status = too_many_verifiers(&VerifierLimitReached::Node(3));
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert!(
            status.message().contains(" 3 subscribed verifiers"),
            "{status}"
        );
    }
}
