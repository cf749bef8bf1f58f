//! Decides whether to serve a call, and records the decision. Every enforcement point uses this.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use chancery_credential::{Audience, Claims, SpiffeId};
use chancery_revocation::{ExpectationsRef, Reason, SignedToken};
use chancery_wire::{reasons, v1};

use super::{Accepted, Expectations, IncomingCall, Presented, RecordCall, Rejected, Verifier};
use crate::calls::{CallReporting, Calls, Entry, now_ms};

impl Verifier {
    /// Decides whether to serve a call, and reports it to the call log. In addition to what
    /// [`verify_presented`](Self::verify_presented) does, this checks tool limits, throttles the
    /// agents in the token, and redeems a single-use token. If [`Presented::transaction`] is set,
    /// ordinary tokens are still accepted unless [`IncomingCall::require`] says otherwise.
    ///
    /// ```no_run
    /// # use chancery_client::*;
    /// # async fn f(verifier: Verifier, shop: Expectations, token: &str, body: &[u8]) -> Result<(), Rejected> {
    /// let transfer = Transaction::of("POST", "https://pay.example/transfers", body);
    /// let presented = Presented { transaction: Some(&transfer), ..Presented::default() };
    /// let require = RequiredToken::SingleUse;
    /// let call = IncomingCall { method: "POST", require, ..IncomingCall::default() };
    /// verifier.admit(token, &shop, &presented, &call).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Rejected`]: do not serve the call.
    pub async fn admit(
        &self,
        token: &str,
        expected: &Expectations,
        presented: &Presented<'_>,
        call: &IncomingCall<'_>,
    ) -> Result<Accepted, Rejected> {
        self.calls().start();
        let decision = self.decide(token, expected, *presented, call).await;
        let audience = &expected.audience;
        match (&decision, call.record) {
            (Ok(accepted), RecordCall::Now) => {
                let entry = Entry::at(now_ms(), call.method, call.tool);
                self.calls().record(audience, Some(&**accepted), entry);
            }
            (Err(rejected), RecordCall::Now | RecordCall::IfRefused) => {
                let entry = Entry::at(now_ms(), call.method, call.tool).rejected(rejected);
                let signed = match rejected {
                    // The signature is known to be invalid, so do not verify it again.
                    Rejected::Refused(Reason::BadSignature) => None,
                    _ => self.signed(token, audience),
                };
                self.record_entry(audience, signed.as_deref(), entry);
            }
            _ => {}
        }
        decision
    }

    async fn decide(
        &self,
        token: &str,
        expected: &Expectations,
        presented: Presented<'_>,
        call: &IncomingCall<'_>,
    ) -> Result<Accepted, Rejected> {
        let presented = presented.for_token(token);
        let accepted = self
            .verify_request(token, expected, &presented, true)
            .await?;
        let throttle = || self.throttle_claims(&accepted);
        if accepted
            .decide(&expected.scopes, call, throttle)?
            .must_redeem
        {
            self.redeem(token, &expected.audience, &presented).await?;
        }
        Ok(accepted)
    }

    async fn redeem(
        &self,
        token: &str,
        audience: &Audience,
        presented: &Presented<'_>,
    ) -> Result<(), Rejected> {
        let request = v1::RedeemRequest {
            token: token.to_owned(),
            audience: audience.as_str().to_owned(),
            transaction: presented.transaction.map(|sent| v1::Transaction {
                method: sent.method.clone(),
                target: sent.target.clone(),
                body_sha256: sent.body_sha256.to_vec(),
                single_use: true,
            }),
            certificate_sha256: (presented.certificate)
                .map_or_else(Vec::new, |it| it.as_bytes().to_vec()),
            key_proof: presented.key_proof.map(|sent| v1::KeyProof {
                proof: sent.proof.to_owned(),
                method: sent.method.to_owned(),
                url: sent.url.to_owned(),
            }),
            attempt: Vec::new(),
        };
        let client = self.0.client.as_ref().ok_or(Rejected::Unsure)?;
        // Boxed, because few calls need this large future.
        let answer = Box::pin(client.redeem_admitted(request))
            .await
            .map_err(|error| {
                tracing::warn!(%error, "cannot redeem a single-use token");
                Rejected::Unsure
            })?;
        match answer.verdict() {
            v1::verify_response::Verdict::Valid => Ok(()),
            _ => Err(Rejected::NotRedeemed(answer.reason)),
        }
    }

    /// Counts a call against the throttles of a credential's agents and their templates.
    /// [`admit`](Self::admit) does this for a token; use it for an agent that authenticated with a
    /// certificate.
    ///
    /// # Errors
    /// [`Rejected::Throttled`].
    pub fn throttle_claims(&self, claims: &Claims) -> Result<(), Rejected> {
        self.calls().start();
        let taken = (self.calls().throttles).take_for(claims, 1, || self.0.clock.now());
        taken.map_err(|retry_after| Rejected::Throttled { retry_after })
    }

    /// Counts one call against the throttles of the given agents, without those of their templates.
    ///
    /// # Errors
    /// [`Rejected::Throttled`].
    pub fn throttle<'a>(
        &self,
        agents: impl IntoIterator<Item = &'a SpiffeId>,
    ) -> Result<(), Rejected> {
        self.calls().start();
        let taken = (self.calls().throttles).take(agents.into_iter(), 1, || self.0.clock.now());
        taken.map_err(|retry_after| Rejected::Throttled { retry_after })
    }

    /// Counts `count` further calls within an admitted request, such as the messages of a WebSocket,
    /// against the throttles of the agents in its token. The token may have expired since. A refusal
    /// is recorded.
    ///
    /// # Errors
    /// [`Rejected::Throttled`] if not all of the calls are allowed, or [`Rejected::Unsure`] if the
    /// token's signature cannot be verified for `audience`.
    pub fn throttle_token(
        &self,
        audience: &Audience,
        token: &str,
        count: u32,
    ) -> Result<(), Rejected> {
        self.calls().start();
        if self.calls().throttles.is_empty() {
            return Ok(());
        }
        let signed = self.signed(token, audience).ok_or(Rejected::Unsure)?;
        let claims = signed.claims();
        let taken = (self.calls().throttles).take_for(claims, count, || self.0.clock.now());
        taken.map_err(|retry_after| {
            let rejected = Rejected::Throttled { retry_after };
            let entry = Entry {
                count,
                ..Entry::at(now_ms(), "", "").rejected(&rejected)
            };
            self.record_entry(audience, Some(&signed), entry);
            rejected
        })
    }

    /// Reports one call that [`admit`](Self::admit) accepted and did not record
    /// ([`RecordCall::IfRefused`]). `refusal` is the reason code if you refused the call after all.
    /// The token is not verified again.
    pub fn record(&self, accepted: &Accepted, method: &str, tool: &str, refusal: Option<&str>) {
        self.calls().start();
        let entry = Entry::at(now_ms(), method, tool);
        let entry = refusal.map_or(entry, |reason| entry.refused(reason));
        self.calls().record(&accepted.aud, Some(&**accepted), entry);
    }

    /// For gateways: like [`record`](Self::record), with details that a node accepts.
    #[doc(hidden)]
    pub fn record_detailed(&self, token: &Accepted, call: &v1::DetailedCall) {
        self.calls()
            .record(&token.aud, Some(&**token), detailed(call));
    }

    /// For gateways: stores a pending record on a majority of the voters, and returns whether the call
    /// may be made.
    #[doc(hidden)]
    pub async fn record_in_advance(&self, token: &Accepted, call: &v1::DetailedCall) -> bool {
        self.calls().record_in_advance(token, detailed(call)).await
    }

    /// For gateways: the call log shows a gap whenever this process ends without
    /// [`flush_calls`](Self::flush_calls), even if it has recorded nothing lately.
    #[doc(hidden)]
    pub fn keep_reporting_open(&self) {
        self.calls().stay_open();
    }

    /// Reports calls that [`admit`](Self::admit) did not record. They name an agent only if `token`
    /// is for `audience` and its signature verifies; it may have expired since. A `time_ms` of 0
    /// means now.
    pub fn record_calls(&self, audience: &Audience, token: Option<&str>, calls: &[v1::CallCount]) {
        self.calls().start();
        let signed = token.and_then(|token| self.signed(token, audience));
        let now = now_ms();
        for calls in calls.iter().filter(|calls| calls.count > 0) {
            self.record_entry(audience, signed.as_deref(), Entry::reported(calls, now));
        }
    }

    /// Reports a request that was refused for a missing token (`is_absent`) or a malformed one.
    pub fn record_unreadable(&self, audience: &Audience, method: &str, is_absent: bool) {
        self.calls().start();
        let reason = if is_absent {
            reasons::NO_TOKEN
        } else {
            reasons::MALFORMED
        };
        self.record_entry(
            audience,
            None,
            Entry::at(now_ms(), method, "").refused(reason),
        );
    }

    /// Reports that this many calls could not be recorded. They appear as a gap in the call log.
    pub fn record_dropped_calls(&self, count: u64) {
        self.calls().start();
        self.calls().record_dropped(count);
    }

    /// Sets how calls are reported, and starts to follow the cluster's throttles.
    pub fn set_call_reporting(&self, reporting: CallReporting) {
        self.calls().set_reporting(reporting);
        self.calls().start();
    }

    /// Waits until the calls recorded so far have been reported. Call it before the process exits,
    /// with a timeout: it waits for as long as no node answers.
    pub async fn flush_calls(&self) {
        self.calls().flush().await;
    }

    pub(crate) fn calls(&self) -> &Arc<Calls> {
        &self.0.shared.calls
    }

    fn record_entry(&self, audience: &Audience, token: Option<&SignedToken>, entry: Entry<'_>) {
        // Nodes accept reports only for the service's own audiences. As they do, record a call for
        // any other under the first of those.
        if let Some(current) = self.0.shared.current.load().as_ref()
            && !current.serves(audience)
        {
            let own = current.service.iter().flat_map(|it| &it.audiences);
            if let Some(first) = own.flat_map(|it| it.parse::<Audience>()).next() {
                self.calls().record(&first, None, entry.anonymous());
            }
            return;
        }
        match token {
            Some(token) => self.calls().record(audience, Some(token.claims()), entry),
            None => self.calls().record(audience, None, entry.anonymous()),
        }
    }

    /// The token, if it is for `audience` and its signature verifies.
    pub(super) fn signed(&self, token: &str, audience: &Audience) -> Option<Arc<SignedToken>> {
        let current = self.0.shared.current.load_full()?;
        let expected = ExpectationsRef {
            issuer: &current.issuer,
            audience: Some(audience),
            limits: current.limits,
        };
        let signed = (self.0.signatures).signed(token, expected, &current.view, &self.0.clock);
        signed.filter(|token| token.claims().aud == *audience)
    }
}

fn detailed(call: &v1::DetailedCall) -> Entry<'_> {
    Entry {
        outcome: call.outcome(),
        reason: &call.reason,
        details: call.details.as_ref(),
        ..Entry::at(call.time_ms, &call.method, &call.tool)
    }
}

/// A request that [`Protect`](crate::Protect) has admitted. If its handler checks tool calls, those
/// are recorded in place of the request.
#[derive(Debug)]
pub(crate) struct OpenRequest {
    pub(crate) calls: Arc<Calls>,
    pub(crate) method: http::Method,
    pub(crate) is_recorded: AtomicBool,
}

impl OpenRequest {
    /// Records a decision about the request, in place of the request's own record.
    pub(crate) fn record(&self, token: &Claims, tool: &str, refusal: Option<&str>) {
        self.is_recorded.store(true, Ordering::Relaxed);
        let entry = Entry::at(now_ms(), self.method.as_str(), tool);
        let entry = refusal.map_or(entry, |reason| entry.refused(reason));
        self.calls.record(&token.aud, Some(token), entry);
    }
}
