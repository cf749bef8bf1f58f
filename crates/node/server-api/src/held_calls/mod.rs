//! `HeldCallService`: calls that gateways hold until a person approves them.

mod previews;

use std::{sync::Arc, time::Duration};

use chancery_authority::{
    Actor, CallAnswer, CallHeaders, CallSpec, CallState, Command, HeldCallRecord, Reason,
    Rejection, State,
};
use chancery_credential::{Revision, Subject, UnverifiedToken};
use chancery_server_listener::caller::Caller;
use chancery_server_replica::{Replica, command::rejected, parse};
use chancery_wire::v1::{self, held_call_service_server::HeldCallService};
use tonic::{Request, Response, Status};

pub use self::previews::Previews;
use self::previews::{MAX_PREVIEW_BYTES, Preview};
use crate::{
    gateways::gateway_key,
    page::{self, PAGE_BYTES},
    registry::instances::milliseconds,
    split,
};

const MAX_POLLED: usize = 512;
const MAX_TWINS: usize = 16;

/// The `HeldCallService` of a node.
#[derive(Clone)]
pub(crate) struct HeldCalls {
    pub replica: Replica,
    pub previews: Arc<Previews>,
}

#[tonic::async_trait]
impl HeldCallService for HeldCalls {
    async fn list_held_calls(
        &self,
        request: Request<v1::ListHeldCallsRequest>,
    ) -> Result<Response<v1::ListHeldCallsResponse>, Status> {
        let (caller, message) = split(request)?;
        if message.number != 0 {
            return self.get(&caller, &message).await.map(Response::new);
        }
        let (actor, size) = (caller.actor()?, parse::page_size(message.page_size)?);
        let after = parse::optional("page_token", &message.page_token)?.unwrap_or(Revision(0));
        let find = |state: &State| {
            let person = caller.identity.person().cloned().map(Subject::Agent);
            let own = person
                .iter()
                .flat_map(|it| state.held_calls_of(it))
                .filter(|it| it.number > after);
            let all = person.is_none().then(|| state.held_calls_after(after));
            let is_matching =
                |it: &&Arc<HeldCallRecord>| message.with_answered || it.state == CallState::Pending;
            let calls = own.chain(all.into_iter().flatten());
            page::find(calls, size, is_matching, |it| it.number.to_string())
                .map(|it| listed(state, &caller, &actor, it))
        };
        let (found, revision) = self.replica.read_after(&message.min_revision, find).await?;
        let (calls, next_page_token) =
            found.page(PAGE_BYTES, |it| it.number.to_string(), Clone::clone);
        Ok(Response::new(v1::ListHeldCallsResponse {
            consistency_token: self.replica.token_for(revision),
            calls,
            next_page_token,
            preview: None,
            preview_state: None,
        }))
    }

    async fn answer_held_call(
        &self,
        request: Request<v1::AnswerHeldCallRequest>,
    ) -> Result<Response<v1::AnswerHeldCallResponse>, Status> {
        let (caller, message) = split(request)?;
        let answer = match (message.approve, message.lasts) {
            (true, None) => CallAnswer::Once,
            (true, lasts) => CallAnswer::For(milliseconds("lasts", lasts, Duration::ZERO)?),
            (false, None) => CallAnswer::No,
            (false, Some(_)) => {
                return Err(parse::invalid("lasts", "only an approval has a duration"));
            }
        };
        let number = Revision(message.number);
        let command = Command::AnswerCall { number, answer };
        let done = self.replica.command(&caller, message.meta, command).await?;
        let is_claimed = |state: &State| {
            state
                .held_call(number)
                .is_some_and(|it| it.state == CallState::Claimed)
        };
        // Success must mean that a declined call is never sent.
        if answer == CallAnswer::No && self.replica.read_state(is_claimed).await?.0 {
            let about = format!(
                "{number} may already have been sent. Its approval is now withdrawn, so no later attempt will send it"
            );
            return Err(rejected(&Rejection::new(Reason::HeldCallChanged, about)));
        }
        Ok(Response::new(v1::AnswerHeldCallResponse {
            committed: Some(self.replica.committed(&done)),
        }))
    }

    async fn hold_call(
        &self,
        request: Request<v1::HoldCallRequest>,
    ) -> Result<Response<v1::HoldCallResponse>, Status> {
        let (caller, message) = split(request)?;
        gateway_key(&self.replica, &caller)?;
        let spec = read_spec(&message)?;
        let twins = message.twin_digests.iter().take(MAX_TWINS);
        // A digest of another length matches no call.
        let twins: Vec<[u8; 32]> = twins.filter_map(|it| it[..].try_into().ok()).collect();
        let find = |state: &State| {
            let call = request_for(state, &spec, &twins)?;
            let is_own = call.spec.digest == spec.digest;
            Some((with_earlier(state, call, call_message(state, call)), is_own))
        };
        let check = |state: &State| {
            find(state).map_or_else(
                || state.check_new_call(&spec).map(|()| None),
                |it| Ok(Some(it)),
            )
        };
        let (found, mut revision) = self.replica.read_state(check).await?;
        let mut call = found.map_err(|rejection| rejected(&rejection))?;
        if call.is_none() {
            let command = Command::HoldCall(Box::new(spec.clone()));
            self.replica.command(&caller, None, command).await?;
            (call, revision) = self.replica.find_in_state(find).await?;
        }
        let (call, is_own) = call.unwrap_or_default();
        if is_own && call.state() == v1::HeldCallState::Pending {
            let preview = Preview::new(message.preview_state(), message.preview);
            self.previews
                .keep(&self.replica.consensus, Revision(call.number), preview);
        }
        Ok(Response::new(v1::HoldCallResponse {
            consistency_token: self.replica.token_for(revision),
            call: Some(call),
        }))
    }

    async fn poll_held_calls(
        &self,
        request: Request<v1::PollHeldCallsRequest>,
    ) -> Result<Response<v1::PollHeldCallsResponse>, Status> {
        let (caller, message) = split(request)?;
        gateway_key(&self.replica, &caller)?;
        if message.numbers.len() > MAX_POLLED {
            return Err(parse::invalid(
                "numbers",
                format_args!("the list has more than {MAX_POLLED} entries"),
            ));
        }
        let read = |state: &State| {
            let of = |&number: &u64| match state.held_call(Revision(number)) {
                Some(call) => status_message(call),
                None => v1::HeldCall {
                    number,
                    ..v1::HeldCall::default()
                },
            };
            message.numbers.iter().map(of).collect()
        };
        let (calls, _) = self.replica.read_after(&message.min_revision, read).await?;
        Ok(Response::new(v1::PollHeldCallsResponse { calls }))
    }

    async fn claim_held_call(
        &self,
        request: Request<v1::ClaimHeldCallRequest>,
    ) -> Result<Response<v1::ClaimHeldCallResponse>, Status> {
        let (caller, message) = split(request)?;
        gateway_key(&self.replica, &caller)?;
        let (number, holder, release) = (Revision(message.number), message.holder, message.release);
        let command = match message.api_status.map(u16::try_from) {
            None => Command::ClaimCall {
                number,
                holder,
                release,
            },
            Some(Ok(status @ 100..=999)) => Command::ReportCall {
                number,
                holder,
                status,
            },
            Some(_) => return Err(parse::invalid("api_status", "expected 100 to 999")),
        };
        self.replica.command(&caller, None, command).await?;
        Ok(Response::new(v1::ClaimHeldCallResponse {}))
    }
}

impl HeldCalls {
    /// One call, with its preview if the caller may answer it.
    async fn get(
        &self,
        caller: &Caller,
        message: &v1::ListHeldCallsRequest,
    ) -> Result<v1::ListHeldCallsResponse, Status> {
        let (actor, number) = (caller.actor()?, Revision(message.number));
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let find = |state: &State| {
            let call = state.held_call(number)?;
            let may_answer = state
                .check_approver(&actor, caller.evidence.key(), call, CallAnswer::No)
                .is_ok();
            let has_preview = may_answer && call.state == CallState::Pending;
            (may_answer || caller.identity.person().is_none()).then(|| {
                (
                    with_earlier(state, call, listed(state, caller, &actor, call)),
                    has_preview,
                )
            })
        };
        let (found, revision) = self.replica.find_in_state(find).await?;
        let (call, has_preview) =
            found.ok_or_else(|| rejected(&Rejection::new(Reason::HeldCallUnknown, number)))?;
        let preview = match has_preview {
            true => self.previews.find(&self.replica.consensus, number).await,
            false => None,
        };
        Ok(v1::ListHeldCallsResponse {
            consistency_token: self.replica.token_for(revision),
            calls: vec![call],
            next_page_token: String::new(),
            preview_state: preview.as_ref().map(|it| it.state.into()),
            preview: preview.map(|it| it.text),
        })
    }
}

/// Finds the approval request that decides a held call. Identical calls that wait at the same time
/// can use each other's requests; `twins` are their digests.
///
/// Normally the result is the call's own request. If that is missing, pending, used or declined, a
/// twin's approved request takes precedence. If it is used or declined, a twin's pending request is
/// the second choice.
fn request_for<'a>(
    state: &'a State,
    spec: &CallSpec,
    twins: &[[u8; 32]],
) -> Option<&'a Arc<HeldCallRecord>> {
    let own = state.held_call_for(spec);
    let twin = |wanted| {
        let mut all = twins.iter().filter_map(|&digest| {
            state.held_call_for(&CallSpec {
                digest,
                ..spec.clone()
            })
        });
        all.find(|it| it.state == wanted)
    };
    match own.map(|it| it.state) {
        None | Some(CallState::Pending) => twin(CallState::Approved).or(own),
        Some(CallState::Claimed | CallState::Declined) => twin(CallState::Approved)
            .or_else(|| twin(CallState::Pending))
            .or(own),
        Some(_) => own,
    }
}

/// If `call` awaits approval, adds to `message` the caller's latest earlier call that differs from
/// it only in headers. Responses that list many held calls skip this, because the lookup scans all
/// of the run's calls.
fn with_earlier(state: &State, call: &HeldCallRecord, message: v1::HeldCall) -> v1::HeldCall {
    let earlier = (call.state == CallState::Pending).then(|| state.earlier_attempt(call));
    let earlier = earlier
        .flatten()
        .map(|(earlier, headers)| v1::EarlierAttempt {
            number: earlier.number.0,
            differing_headers: headers.into_iter().cloned().collect(),
            api_status: status_message(earlier).api_status,
            state: status_message(earlier).state,
        });
    v1::HeldCall { earlier, ..message }
}

/// The call in a request. The gateway has verified its token.
fn read_spec(message: &v1::HoldCallRequest) -> Result<CallSpec, Status> {
    let token =
        UnverifiedToken::parse(&message.token).map_err(|why| parse::invalid("token", why))?;
    let token = token.claims();
    let hash = |name, bytes: &[u8]| {
        bytes
            .try_into()
            .map_err(|_| parse::invalid(name, "expected 32 bytes"))
    };
    let preview = &message.preview;
    if preview.len() > MAX_PREVIEW_BYTES
        || preview.contains(|it: char| it.is_control() && it != '\n')
    {
        return Err(parse::invalid(
            "preview",
            "expected at most 960 KiB, and no control characters but line feeds",
        ));
    }
    let is_name = |it: &String| it.len() <= 64 && it.bytes().all(|it| it.is_ascii_graphic());
    let hashes = message
        .header_hashes
        .clone()
        .into_iter()
        .filter(|it| is_name(&it.0));
    let headers = message.content_hash.map(|rest| CallHeaders {
        rest,
        hashes: hashes.collect(),
    });
    Ok(CallSpec {
        subject: token.sub.clone(),
        actors: token.act.clone(),
        owners: token.own.clone(),
        sets: token.set.clone(),
        connection: parse::field("token", token.aud.connection_name().unwrap_or_default())?,
        digest: hash("digest", &message.digest)?,
        scope: hash("scope", &message.scope)?,
        summary: message.summary.clone(),
        effect: message.effect.clone(),
        supersedes: message.supersedes,
        headers,
    })
}

fn status_message(call: &HeldCallRecord) -> v1::HeldCall {
    let state = match call.state {
        CallState::Pending => v1::HeldCallState::Pending,
        CallState::Approved => v1::HeldCallState::Approved,
        CallState::Claimed => v1::HeldCallState::Claimed,
        CallState::ApprovedForATime => v1::HeldCallState::ApprovedForATime,
        CallState::Declined => v1::HeldCallState::Declined,
        CallState::Superseded => v1::HeldCallState::Superseded,
    };
    v1::HeldCall {
        number: call.number.0,
        state: state.into(),
        answered_by: call
            .answered_by
            .as_ref()
            .map(Actor::to_string)
            .unwrap_or_default(),
        reason: call.reason.clone(),
        api_status: (call.status != 0).then_some(call.status.into()),
        ..v1::HeldCall::default()
    }
}

fn call_message(state: &State, call: &HeldCallRecord) -> v1::HeldCall {
    let spec = &call.spec;
    let person =
        Some(&spec.subject).filter(|it| !spec.actors.is_empty() && state.agent(it).is_none());
    let delegators = spec.parties().skip(1).filter(|it| Some(*it) != person);
    let instance = spec.instances().next();
    let origin = instance.and_then(|it| state.instance(it)?.origin.as_ref());
    let ends_in = Duration::from_millis(state.held_call_left_ms(call));
    v1::HeldCall {
        agent: spec.agent().to_string(),
        person: person.map(ToString::to_string).unwrap_or_default(),
        delegators: delegators.map(ToString::to_string).collect(),
        tenant: spec.tenant(state).map(ToString::to_string),
        instance: instance.map_or(0, |it| it.0),
        started_by: origin.map(|it| it.actor.to_string()).unwrap_or_default(),
        connection: spec.connection.to_string(),
        summary: spec.summary.clone(),
        effect: spec.effect.clone(),
        asked_ms: call.asked_ms,
        ends_in: ends_in.try_into().ok(),
        ..status_message(call)
    }
}

fn listed(state: &State, caller: &Caller, actor: &Actor, call: &HeldCallRecord) -> v1::HeldCall {
    let checked = state.check_approver(actor, caller.evidence.key(), call, CallAnswer::Once);
    v1::HeldCall {
        cannot_approve: checked.err().map(|it| it.to_string()).unwrap_or_default(),
        ..call_message(state, call)
    }
}
