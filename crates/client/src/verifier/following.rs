//! Runs the subscription to the cluster, with failover between nodes. It provides the clock, the
//! streams and the backoff for [`Follower`].

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use arc_swap::ArcSwapOption;
use chancery_credential::{Audience, Revision};
use chancery_revocation::{BootTime, Clock, Limits, View};
use chancery_wire::{
    reasons,
    v1::{self, revocation_service_client::RevocationServiceClient},
};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

use super::{
    followed::MonitoredTokens,
    follower::{FeedError, Follower, GOODBYE},
    pauses::Pauses,
};
use crate::{
    call::jitter,
    calls::{Calls, PolicyGate},
    clock::SystemClock,
    endpoints::{Endpoints, Node},
    error::Refusal,
    retry::RetryPolicy,
};

/// The clocks of the machine, or those of a simulation.
pub(super) type SharedClock = Arc<dyn Clock + Send + Sync>;

/// How long a node may be silent while it still has to send the view. Then another node is
/// followed.
const START_SILENCE: Duration = Duration::from_secs(2);
/// How long a message waits for the policies that it requires. Then another node is followed.
const POLICY_TIMEOUT: Duration = Duration::from_secs(2);
/// The feed loop's longest sleep. It is short because Tokio's clock, unlike `CLOCK_BOOTTIME`, stops
/// while the machine is suspended.
const MAX_SLEEP: Duration = Duration::from_secs(1);

/// The view that tokens are validated against now, with the cluster's issuer and limits.
pub(super) struct CurrentView {
    pub(super) view: Arc<View>,
    pub(super) issuer: String,
    pub(super) limits: Limits,
    /// The registration of the verifier's service; `None` for an operator or a gateway.
    pub(super) service: Option<v1::ServiceTerms>,
}

impl CurrentView {
    /// Whether the verifier may accept tokens for `audience`.
    pub(super) fn serves(&self, audience: &Audience) -> bool {
        let is_listed = |own: &String| own == audience.as_str();
        (self.service.as_ref()).is_none_or(|service| service.audiences.iter().any(is_listed))
    }
}

/// What the task that follows the cluster shares with the calls that verify tokens.
pub(super) struct Shared {
    pub(super) current: ArcSwapOption<CurrentView>,
    /// When the last ping that was answered had been sent.
    pub(super) answered: watch::Sender<Option<BootTime>>,
    /// The start time of the latest call that is waiting for the view to be confirmed fresh.
    proof_wanted: Mutex<Option<BootTime>>,
    proof_requested: Notify,
    /// Why the last stream ended.
    pub(super) last_error: Mutex<String>,
    /// The most recent refusal from a node. Cleared when any node answers a ping.
    pub(super) refusal: Mutex<Option<Refusal>>,
    pub(super) pauses: Pauses,
    /// How many streams ended because of something that no correct node sends.
    pub(super) broken_feeds: AtomicU64,
    /// The accepted tokens that are monitored for revocation.
    pub(super) followed: MonitoredTokens,
    pub(super) calls: Arc<Calls>,
    /// Holds the view back until connection changes have arrived. Only gateways enable it.
    pub(super) connections_gate: PolicyGate,
    is_closed: AtomicBool,
    /// Whether a node has answered the ping that says that this verifier is closed.
    pub(super) said_goodbye: watch::Sender<bool>,
}

impl Shared {
    pub(super) fn new() -> Self {
        Self {
            current: ArcSwapOption::empty(),
            answered: watch::Sender::new(None),
            proof_wanted: Mutex::new(None),
            proof_requested: Notify::new(),
            last_error: Mutex::new("no node was asked yet".to_owned()),
            refusal: Mutex::new(None),
            pauses: Pauses::default(),
            broken_feeds: AtomicU64::new(0),
            followed: MonitoredTokens::default(),
            calls: Arc::default(),
            connections_gate: PolicyGate::default(),
            is_closed: AtomicBool::new(false),
            said_goodbye: watch::Sender::new(false),
        }
    }

    /// Makes the current view and all later ones permanently stale, and ends all monitored tokens.
    pub(super) fn close(&self) {
        // Either this sees a view that is being published, or `publish` sees the flag.
        self.is_closed.store(true, Ordering::SeqCst);
        if let Some(view) = self.view() {
            view.withdraw();
        }
        self.followed.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Returns a description of the gRPC status that ended a stream. If the status is a node's
    /// refusal, also stores it in `refusal`.
    fn record_status(&self, status: &Status) -> String {
        let refusal = Refusal::of(status);
        let why = refusal.to_string();
        if !refusal.reason.is_empty() {
            let previous = self.refusal.lock().replace(refusal.clone());
            let is_quota = [reasons::TOO_MANY_CONNECTIONS, reasons::TOO_MANY_IN_FLIGHT]
                .contains(&&*refusal.reason);
            if is_quota && previous.is_none_or(|it| it.reason != refusal.reason) {
                tracing::warn!(why, "a node refuses this verifier because of a quota");
            }
        }
        why
    }

    pub(super) fn view(&self) -> Option<Arc<View>> {
        let current = self.current.load();
        current.as_ref().map(|current| current.view.clone())
    }

    /// Requests a proof of freshness that begins after `since`. One ping serves all requests.
    pub(super) fn request_proof(&self, since: BootTime) {
        let mut wanted = self.proof_wanted.lock();
        *wanted = (*wanted).max(Some(since));
        self.proof_requested.notify_one();
    }

    fn proof_wanted(&self) -> Option<BootTime> {
        *self.proof_wanted.lock()
    }

    /// Waits for the policies that a message requires, and returns whether they arrived in time.
    async fn has_policies(&self, required: Option<v1::PolicyRevisions>) -> bool {
        let Some((required, view)) = required.zip(self.view()) else {
            return true;
        };
        let both = futures::future::join(
            (self.calls.throttles_gate).require(view.cluster_id(), Revision(required.throttles)),
            (self.connections_gate).require(view.cluster_id(), Revision(required.connections)),
        );
        tokio::time::timeout(POLICY_TIMEOUT, both).await.is_ok()
    }

    /// The revision of the newest policy in effect.
    fn policy_revision(&self) -> Revision {
        self.view().map_or(Revision(0), |view| {
            let throttles = self.calls.throttles_gate.applied(view.cluster_id());
            throttles.max(self.connections_gate.applied(view.cluster_id()))
        })
    }

    fn publish(&self, follower: &Follower) {
        let Some((view, terms)) = follower.view_and_terms() else {
            return;
        };
        let is_current = self.current.load().as_ref().is_some_and(|current| {
            Arc::ptr_eq(&current.view, view)
                && current.limits == terms.limits
                && current.issuer == terms.issuer
                && current.service == terms.service
        });
        if !is_current {
            let previous = self.current.swap(Some(Arc::new(CurrentView {
                view: view.clone(),
                issuer: terms.issuer.clone(),
                limits: terms.limits,
                service: terms.service.clone(),
            })));
            if previous.is_some_and(|previous| previous.service != terms.service) {
                self.calls.throttles_added.send_replace(());
            }
            if self.is_closed() {
                view.withdraw();
            }
        }
    }
}

/// Looks up the nodes' names in advance, because a failover cannot wait for a slow name server.
pub(super) async fn keep_addresses_current(endpoints: &Endpoints) {
    loop {
        endpoints.prefetch_addresses();
        tokio::time::sleep(chancery_dial::REFRESH_INTERVAL).await;
    }
}

/// Follows the cluster until the future is dropped.
pub(super) async fn follow(
    shared: Arc<Shared>,
    endpoints: Arc<Endpoints>,
    retry: RetryPolicy,
    max_age_ms: u64,
    clock: SharedClock,
) {
    let mut follower = Follower::new(max_age_ms);
    let mut rounds = 0;
    endpoints.node_chosen().await;
    loop {
        let Some(node) = endpoints.preferred() else {
            return;
        };
        let (before, began) = (*shared.answered.borrow(), SystemClock::boot());
        let why = tokio::select! {
            biased;
            why = stream(&shared, &mut follower, &node, retry, &clock) => why,
            never = shared.calls.follow_policy(&node.channel) => match never {},
        };
        follower.end();
        shared.publish(&follower);
        // Attempts that keep failing are logged ever more rarely.
        if rounds == 0 || u32::is_power_of_two(rounds) {
            tracing::info!(node = node.address, %why, "the revocation stream ended; switching to another node");
        }
        *shared.last_error.lock() = format!("{}: {why}", node.address);
        shared.pauses.record_failure(endpoints.len());
        endpoints.avoid(&node, clock.now().boot);
        if *shared.answered.borrow() == before {
            rounds += 1;
            endpoints.reconnect_if_only(&node, began);
        } else {
            rounds = 0;
            endpoints.record_success();
            // The stream worked, so a slow handshake did not cause its failure.
            endpoints.reconnect_if_only(&node, SystemClock::boot());
        }
        tokio::time::sleep(retry.pause_after(rounds, jitter())).await;
    }
}

/// Follows one stream to its end, and returns why it ended.
async fn stream(
    shared: &Shared,
    follower: &mut Follower,
    node: &Node,
    retry: RetryPolicy,
    clock: &SharedClock,
) -> String {
    let (sender, mut feed) = match open(shared, follower.begin(), node, retry).await {
        Ok(opened) => opened,
        Err(why) => return why,
    };
    let mut last_message = clock.now().boot;
    let mut is_goodbye = false;
    let mut throttles = shared.calls.throttles_gate.changes();
    let mut connections = shared.connections_gate.changes();
    loop {
        let now = clock.now().boot;
        if follower.is_ping_overdue(now) {
            return "the node did not answer a ping in time".to_owned();
        }
        let silent = now.since(last_message).unwrap_or(Duration::ZERO);
        if !follower.is_live() && silent >= START_SILENCE {
            return "the node sent nothing for too long".to_owned();
        }
        let wanted = shared.proof_wanted();
        follower.set_acknowledge(shared.followed.acknowledge());
        follower.report_soon(shared.policy_revision());
        if let Some(ping) = follower.ping(now, wanted) {
            is_goodbye = ping.revision == GOODBYE;
            let request = v1::WatchRequest {
                ping: Some(ping),
                ..v1::WatchRequest::default()
            };
            if sender.try_send(request).is_err() {
                return "a ping could not be sent to the node".to_owned();
            }
        }
        let idle = follower.next_action_in(now, wanted).min(MAX_SLEEP);
        tokio::select! {
            message = feed.message() => {
                let v1::WatchResponse { event, policy, members_version, .. } = match message {
                    Ok(Some(message)) => message,
                    Ok(None) => return "the node closed the revocation stream".to_owned(),
                    Err(status) => return shared.record_status(&status),
                };
                node.announcements.receive(members_version);
                if !shared.has_policies(policy).await {
                    return "the latest throttles, connections or budgets did not arrive".to_owned();
                }
                last_message = clock.now().boot;
                // Skip events from a newer protocol version, which this SDK cannot read.
                let Some(event) = event else {
                    continue;
                };
                match follower.receive(event) {
                    Ok(answered) => {
                        shared.publish(follower);
                        if let Some(view) = shared.view() {
                            shared.followed.examine(&view, &follower.take_affected());
                        }
                        if let Some(answered) = answered {
                            *shared.refusal.lock() = None;
                            shared.answered.send_replace(Some(answered.sent));
                            shared.said_goodbye.send_replace(is_goodbye);
                        }
                    }
                    Err(broken) => {
                        shared.publish(follower);
                        if !matches!(broken, FeedError::OtherClusterId | FeedError::StartAgain) {
                            shared.broken_feeds.fetch_add(1, Ordering::Relaxed);
                        }
                        return broken.to_string();
                    }
                }
            }
            () = tokio::time::sleep(idle) => {}
            () = shared.proof_requested.notified() => {}
            () = shared.followed.released.notified() => {}
            _ = throttles.changed() => {}
            _ = connections.changed() => {}
        }
    }
}

type OpenFeed = (mpsc::Sender<v1::WatchRequest>, Streaming<v1::WatchResponse>);

async fn open(
    shared: &Shared,
    first: v1::WatchRequest,
    node: &Node,
    retry: RetryPolicy,
) -> Result<OpenFeed, String> {
    // Capacity for the opening request and one outstanding ping.
    let (sender, requests) = mpsc::channel(2);
    sender
        .try_send(first)
        .map_err(|_| "the request to open the revocation stream could not be queued".to_owned())?;
    let mut client = RevocationServiceClient::new(node.channel.clone());
    let opening = client.watch(ReceiverStream::new(requests));
    match tokio::time::timeout(retry.try_timeout, opening).await {
        Ok(Ok(feed)) => Ok((sender, feed.into_inner())),
        Ok(Err(status)) => Err(shared.record_status(&status)),
        Err(_) => Err(format!("no answer within {:?}", retry.try_timeout)),
    }
}

#[cfg(test)]
mod tests;
