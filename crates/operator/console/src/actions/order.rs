//! The actions that an operator can take, and the description that is shown before each.

use std::{
    ops::ControlFlow,
    time::{Duration, Instant},
};

use chancery_admin::{
    actions::allow::granted,
    coverage::{Guarantee, NotCovered, not_covered},
    throttle,
    write::WriteRequest,
};
use chancery_client::{
    Client, Error, RetryPolicy, meta,
    v1::{self, subject::Subject},
};

use super::{Progress, access};
use crate::{
    fields::Fields,
    grant,
    problem::Problem,
    text::{grouped, short, span},
};

const HOUR_S: u64 = 3_600;
/// The throttle durations on offer, in seconds. The first is the default.
pub(crate) const THROTTLE_DURATIONS_S: [u64; 4] =
    [HOUR_S, 8 * HOUR_S, 48 * HOUR_S, 7 * 24 * HOUR_S];
/// The durations on offer for the approval of a call, in seconds.
pub(crate) const APPROVAL_DURATIONS_S: [u64; 4] = [300, 900, HOUR_S, 4 * HOUR_S];
/// How long to wait for all nodes and verifiers to enforce a suspension.
const ENFORCED_WITHIN: Duration = Duration::from_secs(20);
/// How long one request waits for the gateways. It is below the client's timeout for an attempt.
const GATEWAY_POLL: Duration = Duration::from_secs(1);

/// An action that an operator can submit.
#[derive(Debug, Clone)]
pub(crate) enum OperatorAction {
    Slow {
        agent: String,
        seconds: u64,
    },
    LiftThrottle {
        agent: String,
    },
    Suspend {
        agent: String,
    },
    Resume {
        agent: String,
    },
    /// Adds a grant, which is written as it is typed.
    Allow {
        agent: String,
        grant: String,
    },
    /// Raises a budget to the limit that the operator typed.
    Raise {
        key: v1::BudgetKey,
        limit: String,
    },
    /// Closes a finding, and has it not raised again for a week.
    Safe {
        finding: u64,
    },
    /// Executes a change that waits for two-person approval.
    Approve {
        pending: u64,
    },
    Decline {
        pending: u64,
    },
    /// Approves a held call for this many seconds, or once if that is 0.
    ApproveCall {
        call: u64,
        seconds: u64,
    },
    DeclineCall {
        call: u64,
    },
}

impl OperatorAction {
    /// Parses the action from a link's or form's fields; `None` if they name no valid action.
    pub(crate) fn of(fields: &Fields) -> Option<Self> {
        let agent = fields.get("agent").to_owned();
        let pending = fields.get("pending").parse().ok();
        let call = fields.get("call").parse().ok().filter(|it| *it != 0);
        let order = match fields.get("action") {
            "slow" => {
                let seconds = fields.get("seconds").parse().unwrap_or(HOUR_S);
                Self::Slow { agent, seconds }
            }
            "lift-throttle" => Self::LiftThrottle { agent },
            "suspend" => Self::Suspend { agent },
            "resume" => Self::Resume { agent },
            "allow" => {
                // The page shows what the text means, which a link cannot disguise.
                let grant = grant::typed(&granted(&fields.get("grant").parse().ok()?));
                Self::Allow { agent, grant }
            }
            "raise" => {
                let limit = fields.get("limit").to_owned();
                return access::key_of(fields.get("budget")).map(|key| Self::Raise { key, limit });
            }
            "safe" => {
                let finding = fields.get("finding").parse().ok()?;
                return Some(Self::Safe { finding });
            }
            "approve" => return pending.map(|pending| Self::Approve { pending }),
            "decline" => return pending.map(|pending| Self::Decline { pending }),
            "approve-call" => {
                let seconds = fields.get("lasts").parse().unwrap_or(0);
                return call.map(|call| Self::ApproveCall { call, seconds });
            }
            "decline-call" => return call.map(|call| Self::DeclineCall { call }),
            _ => return None,
        };
        (!order.agent().is_empty()).then_some(order)
    }

    /// The ID of the agent that the action targets; empty for any other target.
    pub(crate) fn agent(&self) -> &str {
        match self {
            Self::Slow { agent, .. }
            | Self::LiftThrottle { agent }
            | Self::Suspend { agent }
            | Self::Resume { agent }
            | Self::Allow { agent, .. } => agent,
            Self::Raise { .. }
            | Self::Safe { .. }
            | Self::Approve { .. }
            | Self::Decline { .. }
            | Self::ApproveCall { .. }
            | Self::DeclineCall { .. } => "",
        }
    }

    /// For an approve or decline action, the number that identifies the pending change.
    pub(crate) const fn pending(&self) -> Option<u64> {
        match self {
            Self::Approve { pending } | Self::Decline { pending } => Some(*pending),
            _ => None,
        }
    }

    /// The number of the held call that the action answers.
    pub(crate) const fn call(&self) -> Option<u64> {
        match self {
            Self::ApproveCall { call, .. } | Self::DeclineCall { call } => Some(*call),
            _ => None,
        }
    }

    /// The action's name in forms.
    pub(crate) const fn action(&self) -> &'static str {
        match self {
            Self::Slow { .. } => "slow",
            Self::LiftThrottle { .. } => "lift-throttle",
            Self::Suspend { .. } => "suspend",
            Self::Resume { .. } => "resume",
            Self::Allow { .. } => "allow",
            Self::Raise { .. } => "raise",
            Self::Safe { .. } => "safe",
            Self::Approve { .. } => "approve",
            Self::Decline { .. } => "decline",
            Self::ApproveCall { .. } => "approve-call",
            Self::DeclineCall { .. } => "decline-call",
        }
    }

    pub(crate) fn title(&self) -> String {
        match self {
            Self::Slow { agent, .. } => format!("Throttle {}", short(agent)),
            Self::LiftThrottle { agent } => format!("Lift the throttle of {}", short(agent)),
            Self::Suspend { agent } => format!("Suspend {}", short(agent)),
            Self::Resume { agent } => format!("Resume {}", short(agent)),
            Self::Allow { agent, .. } => format!("Add a grant to {}", short(agent)),
            Self::Raise { .. } => "Raise the budget".to_owned(),
            Self::Safe { finding } => format!("Close finding {finding} as safe"),
            Self::Approve { pending } => format!("Approve change {pending}"),
            Self::Decline { pending } => format!("Decline change {pending}"),
            Self::ApproveCall { call, .. } => format!("Approve call {call}"),
            Self::DeclineCall { call } => format!("Decline call {call}"),
        }
    }

    /// A description of the action's effect, for the confirmation page.
    pub(crate) const fn effect(&self) -> &'static str {
        match self {
            Self::Slow { .. } => {
                "The agent's tokens stay valid. For the duration below, the agent is limited to \
                 the rate of its busiest five minutes in the last four weeks: its mints at each \
                 node, and its calls at each enforcement point."
            }
            Self::LiftThrottle { .. } => {
                "The agent's throttles end, and their findings are closed. A suspension stays."
            }
            Self::Suspend { .. } => {
                "All of the agent's tokens are permanently revoked, and it cannot mint new ones \
                 until it is resumed. Work that it does on behalf of others fails almost \
                 immediately."
            }
            Self::Resume { .. } => {
                "The agent's suspension ends, so it can mint tokens again. Revoked tokens stay \
                 revoked."
            }
            Self::Allow { .. } => {
                "The agent gets this grant, in its current and later runs, until you remove it \
                 with “chancery disallow”. The refused call is not sent again."
            }
            Self::Raise { .. } => {
                "The new limit applies at once, and in later periods too. What is spent stays spent."
            }
            Self::Safe { .. } => {
                "The finding is closed. The same finding is not raised again for a week, unless \
                 the anomaly doubles in size. If the agent was throttled because of this finding, \
                 the throttle ends."
            }
            Self::Approve { .. } => "The change takes effect at once, exactly as it was sent.",
            Self::Decline { .. } => "The change is discarded. Its sender can send it again.",
            Self::ApproveCall { .. } => {
                "If you approve it once, the agent may send exactly this call, at most once. For a \
                 duration, its run may repeat the operation on the same resources with any content."
            }
            Self::DeclineCall { .. } => "The call is not sent, and the agent sees your reason.",
        }
    }

    /// Whether the action is retried indefinitely. Other actions time out, because a late success
    /// would surprise an operator who had given up.
    const fn is_stop(&self) -> bool {
        matches!(self, Self::Suspend { .. })
    }

    /// Executes the action, and returns its outcome. `waits` gets each retryable error, and returns
    /// the time elapsed so far.
    pub(crate) async fn send(
        &self,
        client: &Client,
        reason: &str,
        mut waits: impl FnMut(&Error) -> Duration,
    ) -> Result<Progress, Problem> {
        // Limit the retries: a node would later reject the request as too old, leaving the outcome
        // unknown.
        let longest = if self.is_stop() {
            Duration::MAX
        } else {
            Duration::from_secs(45)
        };
        let waits = |error: &Error| match waits(error) < longest {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        };
        let retrying = || {
            client.with_retry(RetryPolicy {
                deadline: longest,
                ..RetryPolicy::default()
            })
        };
        let meta = meta(reason)?;
        let done: Result<String, Problem> = match self {
            Self::Slow { agent, seconds } => {
                let request = v1::SlowAgentRequest {
                    meta,
                    agent: agent.clone(),
                    tokens: 0,
                    lasts: Duration::from_secs(*seconds).try_into().ok(),
                    ..Default::default()
                };
                let response = client.send(request).until_answered(waits);
                Ok(format!(
                    "{} is limited to {} tokens at each node, and as many calls at each enforcement \
                     point, per five minutes. The throttle lasts {}.",
                    short(agent),
                    grouped(response.await?.tokens),
                    span(*seconds)
                ))
            }
            Self::LiftThrottle { agent } => {
                throttle::lift(&retrying(), agent, || WriteRequest::step(reason)).await?;
                Ok(format!("{} is no longer throttled.", short(agent)))
            }
            Self::Suspend { agent } => {
                let request = v1::SuspendRequest {
                    meta,
                    subject: subject(agent),
                    ..Default::default()
                };
                let suspended = client.send(request).until_answered(waits).await?;
                let committed = suspended.committed.unwrap_or_default();
                let (enforcement, gateways, not_covered) = tokio::join!(
                    await_verifiers(client, &committed),
                    await_gateways(client, &committed),
                    not_covered(
                        client,
                        Subject::Agent(agent.clone()),
                        None,
                        Guarantee::Revocation
                    ),
                );
                if suspended.resumed {
                    return Ok(Progress::Warning(format!(
                        "{} is not suspended: it was resumed after this request was carried out.",
                        short(agent)
                    )));
                }
                if suspended.unknown {
                    return Ok(Progress::Warning(format!(
                        "No agent is registered as {}, and no person's account has that name, so \
                         nobody known was stopped. Names are case-sensitive. The suspension still \
                         applies to whoever has or gets this name.",
                        short(agent)
                    )));
                }
                return Ok(suspension_outcome(
                    agent,
                    &enforcement,
                    gateways,
                    &not_covered,
                ));
            }
            Self::Resume { agent } => {
                let request = v1::ResumeRequest {
                    meta,
                    subject: subject(agent),
                    guarded: true,
                    ..Default::default()
                };
                let resumed = client.send(request).until_answered(waits).await?;
                let committed = resumed.committed.unwrap_or_default();
                if let Some(warning) = consequences(&committed) {
                    return Ok(Progress::Warning(format!(
                        "{} is resumed. {warning}",
                        short(agent)
                    )));
                }
                Ok(match resumed.may_mint_anew {
                    true => format!("{} can get tokens again.", short(agent)),
                    false => format!(
                        "{} is resumed, but another suspension still blocks its mints. The \
                         agent's page lists that suspension.",
                        short(agent)
                    ),
                })
            }
            Self::Allow { agent, grant } => {
                return access::allow(&retrying(), agent, grant, reason).await;
            }
            Self::Raise { key, limit } => {
                return access::raise(&retrying(), key, limit, reason).await;
            }
            Self::Safe { finding } => {
                let request = v1::CloseFindingRequest {
                    meta,
                    number: *finding,
                    safe: true,
                    ..Default::default()
                };
                let closed = client.send(request).until_answered(waits);
                closed.await?;
                Ok(format!("Finding {finding} is closed as safe."))
            }
            Self::Approve { pending } => {
                let number = *pending;
                let approved = client.send(v1::ApproveRequest {
                    meta,
                    number,
                    ..Default::default()
                });
                let committed = approved.until_answered(waits).await?.committed;
                let committed = committed.unwrap_or_default();
                let warning = consequences(&committed);
                if committed.wait() == v1::Wait::Verifiers
                    && !committed.enforcement.is_some_and(|it| it.verifiers)
                {
                    return Ok(Progress::Warning(format!(
                        "Change {pending} is approved, but it is not confirmed that every \
                         subscribed service enforces it."
                    )));
                }
                if let Some(warning) = warning {
                    return Ok(Progress::Warning(format!(
                        "Change {pending} is approved. {warning}"
                    )));
                }
                Ok(format!(
                    "Change {pending} is approved and has been applied."
                ))
            }
            Self::Decline { pending } => {
                let number = *pending;
                let declined = client.send(v1::DeclineRequest {
                    meta,
                    number,
                    ..Default::default()
                });
                declined.until_answered(waits).await?;
                Ok(format!("Change {pending} is declined."))
            }
            Self::ApproveCall { call, .. } | Self::DeclineCall { call } => {
                let (approve, seconds) = match self {
                    Self::ApproveCall { seconds, .. } => (true, *seconds),
                    _ => (false, 0),
                };
                let lasts =
                    (seconds != 0).then(|| Duration::from_secs(seconds.min(u32::MAX.into())));
                let answered = client.send(v1::AnswerHeldCallRequest {
                    meta,
                    number: *call,
                    approve,
                    lasts: lasts.and_then(|it| it.try_into().ok()),
                });
                answered.until_answered(waits).await?;
                Ok(match (approve, seconds) {
                    (false, _) => format!("Call {call} is declined."),
                    (true, 0) => format!("Call {call} is approved once."),
                    (true, _) => format!("Call {call} is approved for {}.", span(seconds)),
                })
            }
        };
        done.map(Progress::Done)
    }
}

fn subject(agent: &str) -> Option<v1::Subject> {
    Some(v1::Subject {
        subject: Some(Subject::Agent(agent.to_owned())),
    })
}

/// A sentence about what else a change has ended, or has failed to end.
fn consequences(committed: &v1::Committed) -> Option<String> {
    if !committed.not_ended.is_empty() {
        return Some(format!(
            "This did not end {}, because the cluster is not fully upgraded.",
            committed.not_ended
        ));
    }
    let effects = committed.side_effects.join(", and ");
    (!effects.is_empty()).then(|| format!("This also {effects}."))
}

/// Waits for all nodes and subscribed verifiers to enforce a change, and returns how far it came.
async fn await_verifiers(client: &Client, committed: &v1::Committed) -> v1::Enforcement {
    let reported = committed.enforcement.clone().unwrap_or_default();
    if reported.verifiers || !reported.services_ahead.is_empty() {
        return reported;
    }
    let (token, wait) = (&committed.consistency_token, v1::Wait::Verifiers);
    let enforced = client.await_enforced(token, wait, ENFORCED_WITHIN).await;
    enforced.unwrap_or(reported)
}

/// Whether the gateways enforce a change.
#[derive(Debug, Clone, Copy)]
enum Gateways {
    /// The cluster has no gateways.
    Absent,
    Enforced,
    Unconfirmed,
}

async fn await_gateways(client: &Client, committed: &v1::Committed) -> Gateways {
    // A release without gateways leaves the field unset.
    if (committed.enforcement.as_ref()).is_some_and(|it| !it.may_have_gateways) {
        return Gateways::Absent;
    }
    let request = v1::AwaitGatewaysRequest {
        consistency_token: committed.consistency_token.clone(),
        wait_at_most: GATEWAY_POLL.try_into().ok(),
        ..Default::default()
    };
    let began = Instant::now();
    while began.elapsed() < ENFORCED_WITHIN {
        match client.send(request.clone()).await {
            Ok(answer) if !answer.has_gateways => return Gateways::Absent,
            Ok(answer) if answer.enforced => return Gateways::Enforced,
            Ok(_) | Err(Error::Unavailable { .. } | Error::Unknown { .. }) => {}
            Err(_) => break,
        }
    }
    Gateways::Unconfirmed
}

fn suspension_outcome(
    agent: &str,
    enforcement: &v1::Enforcement,
    gateways: Gateways,
    not_covered: &[NotCovered],
) -> Progress {
    let at_nodes = enforcement.state() == v1::EnforcementState::Enforced;
    let (is_confirmed, effect) = match (at_nodes, gateways, enforcement.verifiers) {
        (_, Gateways::Enforced, true) => (
            true,
            "No node accepts its tokens any more, and no gateway forwards its traffic. Subscribed \
             services refuse its tokens too.",
        ),
        (true, Gateways::Absent, true) => (
            true,
            "No node accepts its tokens any more. Subscribed services refuse them too.",
        ),
        (true, Gateways::Unconfirmed, _) => (
            false,
            "No node accepts its tokens any more, but it is not confirmed that the gateways have \
             closed its connections.",
        ),
        (true, _, false) => (
            false,
            "No node accepts its tokens any more, but it is not confirmed that every subscribed \
             service refuses them.",
        ),
        (false, ..) => (
            false,
            "Some nodes may accept its tokens for another moment.",
        ),
    };
    let exceptions = not_covered.iter().map(|it| format!(" ({})", it.sentence()));
    let exceptions = String::from_iter(exceptions);
    let text = format!("{} is suspended. {effect}{exceptions}", short(agent));
    match is_confirmed {
        true => Progress::Done(text),
        false => Progress::Warning(text),
    }
}

#[cfg(test)]
mod tests {
    use v1::EnforcementState::{Committed, Enforced};

    use super::*;

    #[test]
    fn a_suspension_is_done_only_when_nodes_gateways_and_verifiers_enforce_it() {
        for (state, gateways, verifiers, is_done) in [
            (Enforced, Gateways::Absent, true, true),
            (Enforced, Gateways::Enforced, true, true),
            (Enforced, Gateways::Enforced, false, false),
            (Enforced, Gateways::Absent, false, false),
            (Enforced, Gateways::Unconfirmed, true, false),
            (Committed, Gateways::Absent, false, false),
            (Committed, Gateways::Unconfirmed, false, false),
        ] {
            let enforcement = v1::Enforcement {
                state: state.into(),
                verifiers,
                ..v1::Enforcement::default()
            };
            let outcome = suspension_outcome("a", &enforcement, gateways, &[]);
            assert_eq!(matches!(outcome, Progress::Done(_)), is_done, "{outcome:?}");
        }
    }
}
