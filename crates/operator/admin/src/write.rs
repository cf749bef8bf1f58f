//! What every write command carries: a reason for the audit log, and a request ID that makes
//! retries idempotent.

mod gateways;

use std::{
    str::FromStr,
    sync::OnceLock,
    time::{Duration, Instant},
};

use chancery_client::{
    Call, Client, Command, Error, Idempotence, draw_request_id, reasons::ReasonCode, v1,
    verifier_wait,
};
use serde::Serialize;

use crate::{
    Failure, Kind, Reporter,
    coverage::{NotCovered, not_covered_after},
};

pub use self::gateways::{GatewayWait, await_steps, present_state};

/// How long a command waits for its change to take effect.
#[derive(Debug, Clone, Copy, Default)]
pub struct WaitOptions {
    /// The stage to wait for. By default, it depends on the command.
    pub until: Option<Stage>,
    /// The timeout in seconds; by default [`WriteRequest::DEFAULT_WAIT`].
    pub at_most: Option<u16>,
}

/// The user's options for a write. They are kept apart from `WriteRequest` because request IDs
/// expire, so each request must be created just before it is sent.
#[derive(Debug, Clone, Default)]
pub struct WriteOptions {
    pub reason: String,
    /// The ID of an earlier attempt that this one retries.
    pub request_id: Option<RequestId>,
    pub waits: WaitOptions,
    /// Whether this is one step of a multi-step command, which the user retries as a whole.
    pub is_step: bool,
}

impl WriteOptions {
    pub fn step(reason: &str) -> Self {
        Self {
            reason: reason.to_owned(),
            is_step: true,
            ..Self::default()
        }
    }

    pub fn request(&self) -> Result<WriteRequest, Failure> {
        let mut write = WriteRequest::new(&self.reason, self.request_id.as_ref(), self.waits)?;
        write.is_step = self.is_step;
        Ok(write)
    }
}

/// The stage of a change that a command waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The change is durable, but some nodes may not enforce it yet
    Committed,
    /// All nodes enforce the change
    Nodes,
    /// All nodes and all gateways enforce the change
    Gateways,
    /// All nodes and all subscribed verifiers enforce the change
    Verifiers,
}

impl Stage {
    pub const fn wire(self) -> v1::Wait {
        match self {
            Self::Committed => v1::Wait::Committed,
            // Waiting for gateways uses a separate RPC, `AwaitGateways`.
            Self::Nodes | Self::Gateways => v1::Wait::Nodes,
            Self::Verifiers => v1::Wait::Verifiers,
        }
    }
}

/// The request ID, audit reason and wait options of one write to the cluster.
#[derive(Debug, Clone)]
pub struct WriteRequest {
    meta: v1::CommandMeta,
    id: RequestId,
    idempotence: Idempotence,
    until: Option<Stage>,
    within: Duration,
    /// Whether the user has limited the wait. If not, it outlasts an unreachable verifier.
    is_limited: bool,
    begun: Instant,
    /// Whether this is one step of a multi-step command, which the user retries as a whole.
    is_step: bool,
    /// Whether the request suspends, revokes or removes something.
    pub is_stop: bool,
    /// The client that sent the request, which is reused to wait for enforcement.
    client: OnceLock<Client>,
}

impl WriteRequest {
    /// How long a command waits without `--at-most`.
    pub const DEFAULT_WAIT: Duration = Duration::from_secs(8);

    /// The stage to wait for after the response `committed`: the requested one, or the cluster's
    /// choice.
    pub(crate) fn awaited(&self, committed: &v1::Committed) -> v1::Wait {
        match (self.meta.wait(), committed.wait()) {
            // The command's own response was lost.
            (v1::Wait::Unspecified, v1::Wait::Unspecified) if self.is_stop => v1::Wait::Verifiers,
            (v1::Wait::Unspecified, chosen) => chosen,
            (requested, _) => requested,
        }
    }

    /// Like [`Self::step`], for a step that waits only for the nodes, whatever it revokes.
    pub fn step_for_nodes(reason: &str) -> Result<Self, Failure> {
        let mut options = WriteOptions::step(reason);
        options.waits.until = Some(Stage::Nodes);
        options.request()
    }

    /// Creates a request for one step of a multi-step command, with the default wait options.
    pub fn step(reason: &str) -> Result<Self, Failure> {
        WriteOptions::step(reason).request()
    }

    /// Creates a request. `repeated` is the ID of an earlier attempt that this request retries.
    pub fn new(
        reason: &str,
        repeated: Option<&RequestId>,
        waits: WaitOptions,
    ) -> Result<Self, Failure> {
        let within = (waits.at_most).map_or(Self::DEFAULT_WAIT, |seconds| {
            Duration::from_secs(seconds.into())
        });
        // With `--request-id`, an earlier copy of the command may still be on its way.
        let (id, idempotence) = match repeated {
            Some(id) => (id.clone(), Idempotence::Repeated),
            None => (RequestId(draw_request_id()?), Idempotence::Repeatable),
        };
        let meta = v1::CommandMeta {
            request_id: Some(id.0.clone()),
            reason: reason.to_owned(),
            wait: waits
                .until
                .map_or(v1::Wait::Unspecified, Stage::wire)
                .into(),
            wait_at_most: within.try_into().ok(),
            is_from_files: false,
        };
        Ok(Self {
            meta,
            id,
            idempotence,
            until: waits.until,
            within,
            is_limited: waits.at_most.is_some(),
            begun: Instant::now(),
            is_step: false,
            is_stop: false,
            client: OnceLock::new(),
        })
    }

    /// Marks the request as one that makes the registry match files, so that a later change of the
    /// files may undo it.
    #[must_use]
    pub fn declared_in_files(mut self) -> Self {
        self.meta.is_from_files = true;
        self
    }

    /// Whether this request retries an earlier one, whose ID was given with `--request-id`.
    pub fn is_repeated(&self) -> bool {
        self.idempotence == Idempotence::Repeated
    }

    /// Truncates the reason to `most` bytes. The audit log may truncate it further.
    pub fn shorten_reason(&mut self, most: usize) {
        let reason = &mut self.meta.reason;
        reason.truncate(reason.floor_char_boundary(most));
    }

    /// Sets the call's idempotence, and remembers its client for [`Self::committed`].
    pub fn prepare<T: Default + Send>(&self, call: Call<T>) -> Call<T> {
        self.client.get_or_init(|| call.client().clone());
        call.idempotence(self.idempotence)
    }

    /// The request ID, audit reason and wait options that [`Self::send`] puts in the message.
    pub fn meta(&self) -> Option<v1::CommandMeta> {
        Some(self.meta.clone())
    }

    /// Gives a command this request's ID, audit reason and wait options.
    pub(crate) fn attach<T: Default + Send>(&self, command: Command<T>) -> Call<T> {
        command
            .request_id(self.id.0.clone())
            .reason(&self.meta.reason)
            .declared_in_files(self.meta.is_from_files)
            .wait(self.meta.wait())
            .wait_at_most(self.within)
            .into()
    }

    /// Sends the command with [`Self::meta`], to any node, until it is answered or the timeout is
    /// over.
    pub async fn send<T: Default + Send + 'static>(
        &self,
        command: Command<T>,
    ) -> Result<T, Failure> {
        let answer = self.prepare(self.attach(command)).await;
        answer.map_err(|error| self.failure(error))
    }

    /// Waits until a committed change reaches the requested stage, or until the timeout. Fails if a
    /// gateway, or an awaited verifier, may not enforce the change by then.
    pub async fn committed(
        &self,
        committed: Option<v1::Committed>,
    ) -> Result<CommittedView, Failure> {
        let committed = committed.ok_or_else(|| Failure::unexpected("commitment"))?;
        let mut gateways = self.gateway_wait(&committed).may_remove_caller();
        gateways.within(self.time_left()).await?;
        self.stage_reached(committed, &gateways).await
    }

    /// Creates the tracker for gateway enforcement. It is already complete if this command need not
    /// wait for gateways.
    pub fn gateway_wait(&self, committed: &v1::Committed) -> GatewayWait<'_> {
        let reported = committed.enforcement.clone().unwrap_or_default();
        let is_wanted = match self.until {
            Some(stage) => matches!(stage, Stage::Gateways | Stage::Verifiers),
            // The cluster waits for the nodes if the command changes something that exists.
            None => {
                self.is_stop
                    || reported.state() == v1::EnforcementState::Enforced
                    || !reported.waiting_for.is_empty()
            }
        };
        let client = (self.client.get()).filter(|_| is_wanted && reported.may_have_gateways);
        GatewayWait::new(client, &committed.consistency_token)
    }

    /// The time left to wait for enforcement, out of `--at-most` or its default.
    pub fn time_left(&self) -> Duration {
        self.within.saturating_sub(self.begun.elapsed())
    }

    /// Waits, up to the timeout, for the requested enforcement by nodes or verifiers, and returns
    /// the stage reached. Call it after waiting for gateways.
    pub async fn stage_reached(
        &self,
        mut committed: v1::Committed,
        gateways: &GatewayWait<'_>,
    ) -> Result<CommittedView, Failure> {
        let reported = committed.enforcement.clone().unwrap_or_default();
        let wait = self.awaited(&committed);
        let is_settled = match wait {
            v1::Wait::Unspecified | v1::Wait::Committed => true,
            v1::Wait::Nodes => reported.state() == v1::EnforcementState::Enforced,
            v1::Wait::Verifiers => reported.verifiers || !reported.services_ahead.is_empty(),
        };
        let mut left = self.time_left();
        if wait == v1::Wait::Verifiers && !self.is_limited {
            left = left.max(verifier_wait(&reported));
        }
        if let (false, false, Some(client)) = (is_settled, left.is_zero(), self.client.get()) {
            let token = &committed.consistency_token;
            match client.await_enforced(token, wait, left).await {
                Ok(enforcement) => committed.enforcement = Some(enforcement),
                // The change is committed, although its present stage is unknown.
                Err(Error::Unavailable { .. } | Error::Unknown { .. }) => {}
                // The command may have removed its own caller.
                Err(_) if wait == v1::Wait::Verifiers => {}
                Err(error) => return Err(error.into()),
            }
        }
        let mut view = CommittedView::of(Some(committed.clone()))?.with_gateways(gateways);
        match wait {
            v1::Wait::Verifiers => {
                self.check_no_service_is_ahead(&committed).await?;
                view = view.with_verifiers()?;
                if let Some(client) = self.client.get() {
                    view.not_covered = not_covered_after(client, &committed).await;
                }
            }
            v1::Wait::Nodes => view = view.with_nodes(),
            v1::Wait::Unspecified | v1::Wait::Committed => {}
        }
        check_all_ended(&committed.not_ended)?;
        for effect in &view.side_effects {
            view.reached = format!("{}; {effect}", view.reached);
        }
        Ok(view)
    }

    /// Fails if the change cannot reach all verifiers, because a service has seen revisions that
    /// the cluster has lost, as after a revert to a snapshot.
    async fn check_no_service_is_ahead(&self, committed: &v1::Committed) -> Result<(), Failure> {
        let mut reported = committed.enforcement.clone().unwrap_or_default();
        // If verifiers have not confirmed the change, ask the node which services have seen
        // revisions that the cluster has lost.
        if !reported.verifiers
            && reported.services_ahead.is_empty()
            && let Some(client) = self.client.get()
        {
            let asked = client.send(v1::AwaitEnforcedRequest {
                consistency_token: committed.consistency_token.clone(),
                wait: v1::Wait::Committed.into(),
                wait_at_most: Duration::from_secs(1).try_into().ok(),
            });
            if let Ok(Ok(answer)) = tokio::time::timeout(Duration::from_secs(1), asked).await {
                reported = answer.enforcement.unwrap_or_default();
            }
        }
        if reported.services_ahead.is_empty() {
            return Ok(());
        }
        Err(Failure::needs_attention(format_args!(
            "the change is committed (consistency token {}), but it cannot reach these services, \
             which have seen revisions that the cluster has lost: {}",
            committed.consistency_token,
            reported.services_ahead.join(", ")
        ))
        .next(
            "the nodes were probably reverted to a snapshot: run `chancery doctor`, and then \
             `chancery recover`",
        ))
    }

    /// What to do when the outcome of the command is unknown.
    pub fn how_to_repeat(&self) -> String {
        if self.is_step {
            return "run the command again; steps that are already complete are not affected"
                .to_owned();
        }
        format!(
            "retry the command with `--request-id {}` within a minute; it will not be applied \
             twice",
            self.id.text()
        )
    }

    /// Converts a write's error to a `Failure`. An unknown outcome gets retry instructions, because
    /// the command may have been applied.
    pub fn failure(&self, error: Error) -> Failure {
        match error {
            Error::Unknown { last } => Failure::new(
                Kind::Unknown,
                format!("the command may or may not have been applied. Last error: {last}"),
            )
            .next(self.how_to_repeat()),
            error => error.into(),
        }
    }
}

/// A request id: `<milliseconds since 1970>-<32 hex digits>`.
#[derive(Debug, Clone)]
pub struct RequestId(v1::RequestId);

impl RequestId {
    pub fn text(&self) -> String {
        format!("{}-{}", self.0.time_ms, hex::encode(&self.0.random))
    }
}

impl FromStr for RequestId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = || {
            "expected the request ID that the earlier command printed, in the form \
                 `<milliseconds>-<32 hex digits>`"
        };
        let (time_ms, random) = text.split_once('-').ok_or_else(form)?;
        let time_ms = time_ms.parse().map_err(|_| form())?;
        let random = hex::decode(random).ok().filter(|random| random.len() == 16);
        Ok(Self(v1::RequestId {
            time_ms,
            random: random.ok_or_else(form)?,
        }))
    }
}

/// How far a committed change is enforced. Every write command prints it.
#[derive(Debug, Serialize)]
pub struct CommittedView {
    /// `enforced` once all nodes enforce the change, before that `committed`; or `unknown`.
    pub state: &'static str,
    /// A human-readable form of `state`, with the progress of the awaited nodes or verifiers.
    pub reached: String,
    /// Nodes whose read leases expired before they reported the change as applied.
    pub waited_out: Vec<u64>,
    /// Nodes that enforcement still waits for.
    pub waiting_for: Vec<u64>,
    /// The longest time that enforcement on the nodes can still take, milliseconds; absent when
    /// unknown.
    pub at_most_ms: Option<u64>,
    /// True once no gateway forwards anything that the change forbids. Absent if the cluster has no
    /// gateways, or the command did not wait for them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub gateways: bool,
    /// Whether every subscribed verifier has applied the change, or rejects every token.
    pub verifiers: bool,
    /// The longest time that enforcement at the verifiers can still take, milliseconds; absent when
    /// unknown.
    pub verifiers_at_most_ms: Option<u64>,
    /// Identifies this change's revision. Pass it to `--at-least-as-fresh` to read the change.
    pub consistency_token: String,
    /// If the command revoked tokens and waited for verifiers: those that may still accept revoked tokens, because it
    /// cannot wait for them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub not_covered: Option<Vec<NotCovered>>,
    /// What else the change ended, such as instances or pending changes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub side_effects: Vec<String>,
}

impl CommittedView {
    pub fn of(committed: Option<v1::Committed>) -> Result<Self, Failure> {
        let committed = committed.ok_or_else(|| Failure::unexpected("commitment"))?;
        let enforcement = committed.enforcement.unwrap_or_default();
        let state = match enforcement.state() {
            v1::EnforcementState::Enforced => "enforced",
            v1::EnforcementState::Committed => "committed",
            v1::EnforcementState::Unknown => "unknown",
        };
        Ok(Self {
            state,
            reached: state.to_owned(),
            at_most_ms: milliseconds(enforcement.at_most),
            gateways: false,
            verifiers: enforcement.verifiers,
            verifiers_at_most_ms: milliseconds(enforcement.verifiers_at_most),
            waited_out: enforcement.waited_out,
            waiting_for: enforcement.waiting_for,
            consistency_token: committed.consistency_token,
            not_covered: None,
            side_effects: committed.side_effects,
        })
    }

    /// Marks the change as enforced if all gateways enforce it, which implies that all nodes do.
    pub fn with_gateways(mut self, gateways: &GatewayWait<'_>) -> Self {
        if gateways.is_enforced() {
            (self.state, self.gateways) = ("enforced", true);
            "enforced, at all gateways too".clone_into(&mut self.reached);
            self.waiting_for.clear();
            self.at_most_ms = Some(0);
        }
        self
    }

    /// Notes in `reached` if the wait timed out before every node enforced the change.
    fn with_nodes(mut self) -> Self {
        if self.state != "enforced" {
            let more = self.at_most_ms.map_or_else(String::new, at_most);
            self.reached = format!("{}, not yet enforced by every node{more}", self.state);
        }
        self
    }

    /// Notes in `reached` that all verifiers enforce the change, and fails if that is not known.
    pub(crate) fn with_verifiers(mut self) -> Result<Self, Failure> {
        if self.verifiers {
            self.reached = match self.gateways {
                true => format!("{}, and by all verifiers", self.reached),
                false => format!("{}, by all verifiers too", self.state),
            };
            return Ok(self);
        }
        let enforcers = match self.state {
            "enforced" => "a subscribed verifier",
            _ => "a node or a subscribed verifier",
        };
        let failure = Failure::needs_attention(format_args!(
            "the change is committed (consistency token {}), but {enforcers} may not enforce it \
             yet{}",
            self.consistency_token,
            self.verifiers_at_most_ms.map_or_else(String::new, at_most)
        ));
        Err(failure.with_reason(ReasonCode::VERIFIERS_NOT_CONFIRMED).next(
            "the change stands, and a verifier that misses it rejects all tokens after that time. \
             Repeat a suspension or a revocation to wait for confirmation",
        ))
    }
}

/// Reports what else a step of a command has ended.
pub fn note_side_effects(committed: Option<&v1::Committed>, notes: &dyn Reporter) {
    for effect in committed.into_iter().flat_map(|it| &it.side_effects) {
        notes.note_always(&format!("this change {effect}"));
    }
}

/// Fails if a committed change left dependants, which [`v1::Committed::not_ended`] names.
pub fn check_all_ended(not_ended: &str) -> Result<(), Failure> {
    if not_ended.is_empty() {
        return Ok(());
    }
    let failure = Failure::needs_attention(format_args!(
        "the change is committed, but it did not end {not_ended}, because the cluster is not fully \
         upgraded"
    ));
    Err(failure.with_reason(ReasonCode::DEPENDANTS_NOT_ENDED).next(
        "suspend the affected agents or people if they must stop now, and run `chancery cluster \
         upgrade`, after which such a change ends them",
    ))
}

fn at_most(ms: u64) -> String {
    format!(": at most {}.{} s more", ms / 1_000, ms % 1_000 / 100)
}

fn milliseconds(duration: Option<impl TryInto<Duration>>) -> Option<u64> {
    let duration: Duration = duration?.try_into().ok()?;
    u64::try_from(duration.as_millis()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAITS: WaitOptions = WaitOptions {
        until: None,
        at_most: None,
    };

    #[tokio::test]
    async fn the_result_reports_when_a_node_does_not_enforce_the_change_yet() {
        let committed = v1::Committed {
            enforcement: Some(v1::Enforcement {
                state: v1::EnforcementState::Committed.into(),
                waiting_for: vec![3],
                at_most: Duration::from_millis(1_250).try_into().ok(),
                ..v1::Enforcement::default()
            }),
            wait: v1::Wait::Nodes.into(),
            ..v1::Committed::default()
        };
        let write = WriteRequest::new("", None, WAITS).unwrap();
        let view = write.committed(Some(committed)).await.unwrap();
        assert_eq!(view.state, "committed");
        assert_eq!(
            view.reached,
            "committed, not yet enforced by every node: at most 1.2 s more"
        );
    }

    #[tokio::test]
    async fn a_command_fails_if_an_awaited_verifier_has_not_confirmed_it() {
        let committed = v1::Committed {
            enforcement: Some(v1::Enforcement {
                state: v1::EnforcementState::Enforced.into(),
                ..v1::Enforcement::default()
            }),
            wait: v1::Wait::Verifiers.into(),
            ..v1::Committed::default()
        };
        let write = WriteRequest::new("", None, WAITS).unwrap();
        let failure = write.committed(Some(committed)).await.unwrap_err();
        assert_eq!(failure.kind, Kind::NeedsAttention);
        assert_eq!(failure.reason, "VERIFIERS_NOT_CONFIRMED");
    }

    #[tokio::test]
    async fn gateways_are_awaited_only_if_the_response_says_that_some_may_exist() {
        let write = WriteRequest::new("", None, WAITS).unwrap();
        let unused = Client::new(chancery_client::Config {
            endpoints: vec!["127.0.0.1:1".to_owned()],
            root: chancery_client::Identity::generate()
                .unwrap()
                .certificate_pem(),
            identity: None,
            retry: chancery_client::RetryPolicy::default(),
        });
        write.client.set(unused.unwrap()).unwrap();
        for may_have_gateways in [false, true] {
            let committed = v1::Committed {
                enforcement: Some(v1::Enforcement {
                    state: v1::EnforcementState::Enforced.into(),
                    may_have_gateways,
                    ..v1::Enforcement::default()
                }),
                ..v1::Committed::default()
            };
            assert_eq!(write.gateway_wait(&committed).is_over(), !may_have_gateways);
        }
    }

    #[test]
    fn an_unknown_outcome_gives_the_request_id_for_a_retry() {
        let write = WriteRequest::new("test", None, WAITS).unwrap();
        let failure = write.failure(Error::Unknown {
            last: "n1: reset".to_owned(),
        });
        assert_eq!(failure.kind, Kind::Unknown);
        let id = failure.next.split("--request-id ").nth(1).unwrap();
        let id: RequestId = id.split('`').next().unwrap().parse().unwrap();
        let again = WriteRequest::new("test", Some(&id), WAITS).unwrap();
        assert_eq!(again.meta.request_id, write.meta.request_id);
    }

    #[test]
    fn malformed_request_ids_are_rejected() {
        for bad in ["", "1", "1-ab", "x-00000000000000000000000000000000"] {
            assert!(bad.parse::<RequestId>().is_err(), "{bad}");
        }
    }
}
