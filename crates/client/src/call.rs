//! Runs one call, with the retries and failover that its policy allows.

use std::{
    future::Future,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, Ordering},
    },
    time::Duration,
};

use chancery_revocation::BootTime;
use tonic::{Response, Status};

use crate::{
    clock::SystemClock,
    delivery::Delivery,
    endpoints::{Endpoints, Node},
    error::{Error, Refusal, reason_of},
    pin::OTHER_CLUSTER,
    retry::{Failure, RetryPolicy, classify},
};

/// An attempt that the call's deadline ends sooner than this says nothing about its connection.
const MIN_SILENCE: Duration = Duration::from_millis(100);

/// Whether a call may be sent again when its outcome is unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Idempotence {
    /// Safe to retry: reads, mints, and commands that carry a request id.
    Repeatable,
    /// A command that reuses the request id of an earlier call with an unknown outcome
    /// ([`Error::Unknown`]). The earlier call may still be in flight, so the outcome stays unknown
    /// until a node responds.
    Repeated,
    /// Not idempotent. The call is retried only if it is certain that nothing was executed.
    Once,
}

/// One attempt of a call.
#[derive(Debug, Clone, Default)]
pub(crate) struct Try {
    /// The number of earlier attempts.
    pub(crate) previous: u32,
    pub(crate) delivery: Delivery,
}

/// Tries `call` on the preferred node, then on the others, until a response is final or the
/// deadline has passed. Returns the response with the node that gave it.
pub(crate) async fn call<T, F, Fut>(
    endpoints: &Arc<Endpoints>,
    policy: RetryPolicy,
    idempotence: Idempotence,
    call: F,
) -> Result<(Arc<Node>, T), Error>
where
    F: Fn(Arc<Node>, Try) -> Fut,
    Fut: Future<Output = Result<Response<T>, Status>>,
{
    let tries = Tries {
        unknown: AtomicBool::new(idempotence == Idempotence::Repeated),
        ..Tries::default()
    };
    let is_tracking = endpoints.track_membership();
    endpoints.counters.call_began();
    let outcome = tokio::time::timeout(
        policy.deadline,
        tries.run(endpoints, policy, idempotence, call),
    )
    .await;
    let answer = outcome.unwrap_or_else(|_| {
        tries.interrupt(endpoints);
        Err(tries.deadline_error())
    });
    if let Err(Error::Unavailable { .. } | Error::Unknown { .. }) = &answer {
        endpoints.counters.gave_up();
    } else if is_tracking {
        endpoints.membership.first_poll().await;
    }
    answer
}

/// The results of the attempts so far.
#[derive(Default)]
struct Tries {
    last: parking_lot::Mutex<Option<String>>,
    refusal: parking_lot::Mutex<Option<Refusal>>,
    unknown: AtomicBool,
    in_flight: parking_lot::Mutex<Option<InFlight>>,
    begun: AtomicU32,
}

/// The attempt that is waiting for its response.
struct InFlight {
    node: Arc<Node>,
    began: BootTime,
    delivery: Delivery,
}

impl Tries {
    async fn run<T, F, Fut>(
        &self,
        endpoints: &Endpoints,
        policy: RetryPolicy,
        idempotence: Idempotence,
        call: F,
    ) -> Result<(Arc<Node>, T), Error>
    where
        F: Fn(Arc<Node>, Try) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let began = SystemClock::boot();
        let before = u32::from(idempotence == Idempotence::Repeated);
        let mut rounds = 0;
        // Whether any node has replied with a reason code other than `OTHER_CLUSTER`.
        let mut is_reached = false;
        'rounds: loop {
            let mut other_cluster = None;
            for _ in 0..endpoints.len() {
                let Some(node) = endpoints.preferred() else {
                    break;
                };
                let number = self.begun.fetch_add(1, Ordering::Relaxed);
                endpoints.counters.try_began(number);
                let delivery = Delivery::default();
                let try_began = SystemClock::boot();
                *self.in_flight.lock() = Some(InFlight {
                    node: node.clone(),
                    began: try_began,
                    delivery: delivery.clone(),
                });
                let this = Try {
                    previous: before + number,
                    delivery: delivery.clone(),
                };
                let outcome = within(policy.try_timeout, call(node.clone(), this)).await;
                *self.in_flight.lock() = None;
                let status = match outcome {
                    Ok(response) => {
                        endpoints.record_success();
                        return Ok((node, response.into_inner()));
                    }
                    Err(status) => status,
                };
                let failure = failure_of(&status, &delivery);
                if failure == Failure::Final {
                    return Err(Error::Refused(Refusal::of(&status)));
                }
                endpoints.counters.try_failed(number);
                self.record(&node.address, &status, failure);
                match reason_of(&status).as_deref() {
                    Some(OTHER_CLUSTER) => {
                        other_cluster = Some((node.address.clone(), status.clone()))
                    }
                    reason => is_reached |= reason.is_some(),
                }
                if failure == Failure::RateLimited {
                    let refusal = Refusal::of(&status);
                    let retry_after = refusal.retry_after.unwrap_or(policy.pause_max);
                    let passed = SystemClock::boot().since(began).unwrap_or_default();
                    let left = policy.deadline.saturating_sub(passed);
                    let Some(wait) = RetryPolicy::retry_wait(retry_after, left, jitter()) else {
                        return Err(Error::Refused(refusal));
                    };
                    tokio::time::sleep(wait).await;
                    // Stay with this node: it is healthy, and every node applies the same rate
                    // limit.
                    continue 'rounds;
                }
                endpoints.avoid(&node, SystemClock::boot());
                endpoints.reconnect_if_only(&node, try_began);
                if number == 0 && reason_of(&status).is_none() {
                    endpoints.prefetch_addresses();
                }
                if failure == Failure::Unknown && idempotence == Idempotence::Once {
                    return Err(self.deadline_error());
                }
            }
            // Waiting does not help if the only nodes that answer are those of another cluster.
            if let Some((address, status)) = other_cluster
                && !is_reached
                && !self.unknown.load(Ordering::Relaxed)
            {
                let mut refusal = Refusal::of(&status);
                refusal.message = format!("{address}: {}", refusal.message);
                return Err(Error::Refused(refusal));
            }
            tokio::time::sleep(policy.pause_after(rounds, jitter())).await;
            rounds += 1;
        }
    }

    fn record(&self, address: &str, status: &Status, failure: Failure) {
        *self.last.lock() = Some(format!("{address}: {}", status.message()));
        // A status without a reason comes from the transport, not from a node.
        let refusal = Refusal::of(status);
        if !refusal.reason.is_empty() {
            *self.refusal.lock() = Some(refusal);
        }
        if failure == Failure::Unknown {
            self.unknown.store(true, Ordering::Relaxed);
        }
    }

    /// Withdraws the attempt in flight at the deadline. If it was sent, the outcome becomes
    /// unknown.
    fn interrupt(&self, endpoints: &Endpoints) {
        let Some(InFlight {
            node,
            began,
            delivery,
        }) = self.in_flight.lock().take()
        else {
            return;
        };
        // Callers whose deadline is shorter than an attempt must also get away from a frozen node.
        if SystemClock::elapsed(began) >= MIN_SILENCE {
            endpoints.reconnect_if_only(&node, began);
        }
        if self.begun.load(Ordering::Relaxed) == 1 {
            endpoints.counters.try_failed(0);
        }
        if !delivery.withdraw() {
            self.unknown.store(true, Ordering::Relaxed);
        }
    }

    fn deadline_error(&self) -> Error {
        let last = self
            .last
            .lock()
            .clone()
            .unwrap_or_else(|| "no node responded".to_owned());
        if self.unknown.load(Ordering::Relaxed) {
            Error::Unknown { last }
        } else {
            let refusal = self.refusal.lock().take().map(Box::new);
            Error::Unavailable { last, refusal }
        }
    }
}

fn failure_of(status: &Status, delivery: &Delivery) -> Failure {
    if never_sent(status) {
        return Failure::NotDone;
    }
    match classify(status, reason_of(status).as_deref()) {
        Failure::Unknown if delivery.withdraw() => Failure::NotDone,
        failure => failure,
    }
}

/// Whether there was no connection to send the request on.
fn never_sent(status: &Status) -> bool {
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        if error.is::<tonic::ConnectError>() {
            return true;
        }
        source = error.source();
    }
    false
}

async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match tokio::time::timeout(limit, call).await {
        Ok(outcome) => outcome,
        Err(_) => Err(Status::deadline_exceeded(format!(
            "no answer within {limit:?}"
        ))),
    }
}

/// A random byte for backoff jitter. If the RNG fails, the backoff simply has no jitter.
pub(crate) fn jitter() -> u8 {
    let mut byte = [128];
    let _ = getrandom::fill(&mut byte);
    let [byte] = byte;
    byte
}
