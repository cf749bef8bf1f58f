//! Lets services that run without the workload agent (the sidecar that checks tokens) call its
//! stateless HTTP routes on a node instead.
//!
//! The sidecar's answer is wrapped in a response with status 200, even if it rejects the token. The
//! node blocks clients that cause too many error responses, so an attacker could otherwise get a
//! service blocked by sending it bad tokens.

use std::{collections::BTreeSet, sync::Arc};

use axum::{
    Json,
    extract::{Request, State},
    response::{IntoResponse as _, Response},
};
use chancery_check_api::{
    CallReport, ClaimsBody, EndedQuestion, Problem, Stated, ThrottleQuestion, VerifyParameters,
    problem, problem_for, readable, unprocessable,
};
use chancery_credential::{Audience, DpopError, Revision};
use chancery_enforcement::{
    BindingCheck, Ended, Entry, IncomingCall, RecordCall, Rejected, check_not_revoked, ids_of,
};
use chancery_machine::SystemClock;
use chancery_revocation::{Clock as _, SignedToken};
use chancery_server_listener::caller::{
    refuse,
    route::{CALLS_PATH, ENDED_PATH, LEASE_PATH, THROTTLE_PATH},
};
use chancery_wire::reasons::{self, ReasonCode};
use http::HeaderMap;
use serde::Serialize;
use serde_json::{Map, Value, json};
use tonic::{Code, Status};

use super::{
    access::Access,
    checking_client::CheckingClient,
    lease::{Lease, LeaseRequest, Reuse},
    ticks::next_tick,
};
use crate::oauth::{
    MAX_FORM_BYTES, OauthContext, request::OauthRequest, used_assertions::NotTaken,
};

/// Why a request has no successful answer.
enum Failure {
    /// An error that the workload agent would also return. It is sent inside a response with status
    /// 200.
    Answer(Box<Problem>),
    /// The node refuses the service itself, or cannot answer.
    Refusal(Status),
    /// The token or call under check was rejected. The HTTP status is still 200, and the body has
    /// the rejection.
    Rejected(Rejected),
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self::Answer(Box::new(problem))
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Refusal(status)
    }
}

impl From<Rejected> for Failure {
    fn from(rejected: Rejected) -> Self {
        Self::Rejected(rejected)
    }
}

pub(crate) async fn serve(State(context): State<Arc<OauthContext>>, request: Request) -> Response {
    let uri = request.uri().clone();
    let (mut request, body) = match OauthRequest::with_body(request, &context).await {
        Ok(read) => read,
        Err(refusal) => return refusal,
    };
    let answer = async {
        let client = CheckingClient::of(&mut request).await?;
        let service = Service {
            context: &context,
            client,
            lease: LeaseRequest::of(&context, &request.headers),
        };
        if uri.query().is_some_and(|it| !it.is_empty()) {
            return Err(unprocessable("send every requirement in the body, not in a query").into());
        }
        let body = match body {
            // The body is too long. That is not the service's fault, because the body contains
            // headers that the service's own caller chose. So wrap the error in a response with
            // status 200, which does not count toward blocking the service for too many errors.
            Err(status) if status.code() == Code::InvalidArgument => {
                let problem = Problem::bad_request("invalid_request", "the request is too large");
                return Err(problem.about_token(None).into());
            }
            other => other?,
        };
        match uri.path() {
            ENDED_PATH => service.ended(EndedQuestion::of(&body)?).await,
            CALLS_PATH => service.calls(&body).await,
            THROTTLE_PATH => service.throttle(ThrottleQuestion::of(&body)?).await,
            LEASE_PATH => service.renew_lease().await,
            _ => service.verify(&body, &request.headers).await,
        }
    };
    let answer = match answer.await {
        Ok(answer) => Ok(Json(answer).into_response()),
        Err(Failure::Answer(problem)) => Ok(Json(problem.to_message()).into_response()),
        Err(Failure::Rejected(rejected)) => {
            Ok(Json(problem(&rejected).to_message()).into_response())
        }
        Err(Failure::Refusal(status)) => Err(status),
    };
    request.answer(answer)
}

/// A successful answer of the workload agent, with what a node adds to it.
#[derive(Default, Serialize)]
struct Answer {
    status: u16,
    headers: Map<String, Value>,
    body: Value,
    #[serde(skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<Lease>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reuse: Option<Reuse>,
}

impl Answer {
    fn with_body(body: &impl Serialize, revision: Revision, lease: Option<Lease>) -> Self {
        Self {
            status: 200,
            body: json!(body),
            revision: Some(revision.0),
            lease,
            ..Self::default()
        }
    }

    fn without_body() -> Self {
        Self {
            status: 204,
            ..Self::default()
        }
    }
}

/// An authenticated caller of these routes: a service, or an agent that serves an audience.
struct Service<'a> {
    context: &'a OauthContext,
    client: CheckingClient,
    /// Present if the service reuses verdicts.
    lease: Option<LeaseRequest<'a>>,
}

impl Service<'_> {
    /// Checks that the client serves the audience, and then waits for the client's turn in the fair
    /// scheduler.
    async fn begin(&self, audience: &Audience) -> Result<Access, Status> {
        let access = self.access_to(audience).await?;
        self.take_turn().await;
        Ok(access)
    }

    async fn take_turn(&self) {
        let (context, identity) = (self.context, &self.client.identity);
        drop((context.scheduler.take_one(identity, &context.shedding)).await);
    }

    async fn access_to(&self, audience: &Audience) -> Result<Access, Status> {
        let (context, identity) = (self.context, &self.client.identity);
        // The audience may just have been assigned to the client through another node. So if the
        // lookup fails, `find` waits for this node to catch up and tries again.
        let access = (context.replica).find(|| self.client.access_to(context, audience));
        let Some(access @ Access::Serves(_)) = access.await? else {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::OTHER_AUDIENCE,
                format!("{identity} does not serve the audience `{audience}`"),
                "use the profile of a service with this audience, or name the agent with \
                 `chancery audience put URL --agent NAME`",
            ));
        };
        Ok(access.ignoring_call_setting())
    }

    /// Like `begin`, for a request that names no audience.
    async fn begin_for_any_audience(&self) -> Result<(), Status> {
        let first = || self.client.first_audience(self.context);
        let Some(audience) = self.context.replica.find(first).await? else {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::OTHER_AUDIENCE,
                format!("{} serves no audience", self.client.identity),
                "use the profile of a service, or name the agent with `chancery audience put URL \
                 --agent NAME`",
            ));
        };
        self.begin(&audience).await.map(drop)
    }

    async fn grant_lease(&self) -> Result<Option<Lease>, Status> {
        match &self.lease {
            Some(request) => request.grant().await.map(Some),
            None => Ok(None),
        }
    }

    async fn renew_lease(&self) -> Result<Answer, Failure> {
        let request = (self.lease.as_ref())
            .ok_or_else(|| unprocessable("send your position in the header `Chancery-Lease`"))?;
        self.begin_for_any_audience().await?;
        Ok(Answer {
            lease: Some(request.renew().await?),
            ..Answer::without_body()
        })
    }

    async fn verify(&self, body: &[u8], headers: &HeaderMap) -> Result<Answer, Failure> {
        let question = VerifyParameters::parse(body)?;
        let stated = Stated::read(headers).map_err(unprocessable)?;
        if question.follows() {
            return Err(unprocessable("a node cannot `follow` a token: poll /v1/ended").into());
        }
        let (audience, call) = (&question.expected.audience, question.call(stated));
        let access = self.begin(audience).await?;
        let calls = &self.context.calls;
        calls.uses.verified_directly(&self.client.identity);
        let token = match readable(question.token()) {
            Ok(token) => token,
            Err(problem) => {
                if call.record != RecordCall::Recheck {
                    let entry = Entry::at(SystemClock::wall_ms(), call.method, call.tool);
                    let reason = question
                        .token()
                        .map_or(reasons::NO_TOKEN, |_| reasons::MALFORMED);
                    self.record(audience, None, entry.refused(reason)).await;
                }
                return Err(problem.into());
            }
        };
        let lease = self.grant_lease().await?;
        // A verdict must be at least as new as its lease, and so must the service's declarations.
        let access = match lease {
            Some(_) => self.access_to(audience).await?,
            None => access,
        };
        match self.decide(access, token, &question, &call).await {
            Ok((signed, revision)) => {
                let claims = signed.claims();
                let answer = Answer {
                    reuse: (self.lease.as_ref()).map(|request| request.reuse(claims, &call)),
                    ..Answer::with_body(&ClaimsBody::of(claims), revision, lease)
                };
                (access.record(calls, audience, Some(claims), &call, None)).await;
                Ok(answer)
            }
            Err(Failure::Rejected(rejected)) => {
                let signed = self.context.checker.signed_for(token, audience);
                let claims = signed.as_ref().map(|signed| &**signed.claims());
                let call = match claims {
                    Some(_) => call,
                    None => call.anonymous(),
                };
                (access.record(calls, audience, claims, &call, Some(&rejected))).await;
                Err(problem_for(&rejected, question.used_dpop()).into())
            }
            Err(failure) => Err(failure),
        }
    }

    /// Decides whether the service may serve a call that presents `token`. Returns the verified
    /// token, and the revision at which it was checked.
    async fn decide(
        &self,
        access: Access,
        token: &str,
        question: &VerifyParameters<'_>,
        call: &IncomingCall<'_>,
    ) -> Result<(Arc<SignedToken>, Revision), Failure> {
        let (context, expected) = (self.context, &question.expected);
        let presented = question.presented().for_token(token);
        let (mut possession, proof) = presented.possession(token, || SystemClock.now().wall)?;
        possession.redeems = true;
        let validate =
            || (context.checker).validate(token, Some(expected.audience.clone()), Some(possession));
        let (signed, standing) = validate().await?.map_err(Rejected::Refused)?;
        let service = || self.client.identity.to_string();
        match proof.map(|it| context.used_proofs.take(&service(), &it)) {
            None | Some(Ok(())) => {}
            Some(Err(NotTaken::Replayed)) => {
                return Err(Rejected::InvalidProof(DpopError::Replayed).into());
            }
            Some(Err(NotTaken::OverShare)) => {
                let why =
                    "the service has used up its share of this node's replay cache for DPoP proofs";
                return Err(refuse(
                    Code::Unavailable,
                    ReasonCode::TOO_MANY_PROOFS,
                    why,
                    "try another node",
                )
                .into());
            }
        }
        let (calls, identity) = (&context.calls, &self.client.identity);
        let (claims, binding) = (signed.claims(), BindingCheck::Validated);
        let allowed = access.decide(calls, identity, claims, &expected.scopes, call, binding)?;
        if allowed.must_redeem {
            let mut attempt = [0; 32];
            getrandom::fill(&mut attempt).map_err(|it| Status::internal(it.to_string()))?;
            if context.tokens.redeem_valid(&signed, attempt).await?? {
                validate().await?.map_err(Rejected::Refused)?;
            }
        }
        Ok((signed, standing.revision))
    }

    /// Answers whether the service must stop the work that a token authorized.
    ///
    /// The token's signature is not verified, because the work can outlast the signing key. A
    /// forged token gains nothing, since the answer authorizes no call.
    async fn ended(&self, question: EndedQuestion) -> Result<Answer, Failure> {
        self.begin(&question.resource).await?;
        let lease = self.grant_lease().await?;
        let (replica, checker) = (&self.context.replica, &self.context.checker);
        let presented = checker.signed_tokens.read(&question.token).ok();
        let claims =
            (presented.as_ref().map(|it| it.claims())).filter(|it| it.aud == question.resource);
        let examined = question.revision.map(Revision).max(claims.map(|it| it.rev));
        let examined = examined.unwrap_or_default();
        replica.catch_up_to(examined).await?;
        let view = replica.consensus.view();
        let check = || {
            let revision = view.revision();
            // When a signing key expires, nodes forget which of its tokens were revoked. So a token
            // with an unknown key may have been revoked, and is reported as stale. The exception is
            // a service that passes the revision of its previous poll, because its earlier polls
            // would have shown the revocation.
            let is_known =
                |claims| ids_of(claims).all(|id| view.signing_key(id.issuer()).is_some());
            let claims = claims.filter(|it| question.revision.is_some() || is_known(it));
            let claims = claims.filter(|_| revision >= examined).ok_or(Ended::Stale);
            (
                claims
                    .and_then(|it| check_not_revoked(it, view, examined))
                    .err(),
                revision,
            )
        };
        let ((ended, revision), _) = replica.read(check)?;
        Ok(Answer::with_body(
            &json!({ "ended": ended.map(|it| it.code()) }),
            revision,
            lease,
        ))
    }

    async fn calls(&self, body: &[u8]) -> Result<Answer, Failure> {
        let report = CallReport::parse(body)?;
        // No caller waits for a report of hits. But a full one may have a backlog behind it.
        if report.number.is_some() && body.len() < MAX_FORM_BYTES / 4 * 3 {
            next_tick().await;
        }
        // Check every audience before recording anything. The service resends a refused report, so
        // recording part of it would create duplicates.
        let audiences = report.tokens.iter().map(|(audience, ..)| audience);
        for audience in BTreeSet::from_iter(audiences) {
            self.begin(audience).await?;
        }
        if let Some(number) = report.number {
            self.begin_for_any_audience().await?;
            let (calls, checker) = (&self.context.calls, &self.context.checker);
            (calls.store_numbered(&self.client.identity, &report, number, checker)).await?;
            return Ok(Answer::without_body());
        }
        for (audience, token, calls) in &report.tokens {
            let signed = self.context.checker.signed_for(token, audience);
            for calls in calls.iter().filter(|it| it.count > 0) {
                let entry = Entry::reported(calls, SystemClock::wall_ms());
                self.record(audience, signed.as_deref(), entry).await;
            }
        }
        if report.dropped > 0 && self.client.first_audience(self.context).is_some() {
            self.context.calls.record_dropped(report.dropped);
        }
        Ok(Answer::without_body())
    }

    async fn throttle(&self, question: ThrottleQuestion) -> Result<Answer, Failure> {
        let (audience, count) = (&question.resource, question.count);
        self.begin(audience).await?;
        let signed = self.context.checker.signed_for(&question.token, audience);
        let signed = signed.ok_or(Rejected::Unsure)?;
        if let Err(rejected) = self.context.calls.throttle(signed.claims(), count) {
            let entry = Entry::at(SystemClock::wall_ms(), "", "").rejected(&rejected);
            (self.record(audience, Some(&signed), Entry { count, ..entry })).await;
            return Err(rejected.into());
        }
        Ok(Answer::without_body())
    }

    async fn record(&self, audience: &Audience, token: Option<&SignedToken>, entry: Entry<'_>) {
        let entry = if token.is_some() {
            entry
        } else {
            entry.anonymous()
        };
        let claims = token.map(|it| &**it.claims());
        self.context.calls.record(audience, claims, entry).await;
    }
}
