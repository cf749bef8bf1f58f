//! `CallService`: reports of calls, searches of all nodes' call logs, and the call policy.

mod gaps;
mod intake;
mod list;
mod local;
mod peers;
mod policy;
mod report;
mod validation;

use std::{pin::Pin, sync::Arc, time::Duration};

use chancery_authority::State;
use chancery_server_listener::scheduler::FairScheduler;
use chancery_server_replica::Replica;
use chancery_wire::v1::{self, call_service_server::CallService};
use futures::Stream;
use tonic::{Request, Response, Status};

pub use self::local::LocalCalls;
use self::{peers::Peers, policy::Policy};
use crate::split;

/// How often the call log is synced, gaps are stored, and failing peers are probed.
const MAINTAIN_EVERY: Duration = Duration::from_secs(1);

/// The `CallService` of a node.
pub struct Calls {
    replica: Replica,
    scheduler: FairScheduler,
    /// The scheduler for call reports. It is separate so that no mint waits for a permit held by a
    /// low-priority thread.
    report_turns: FairScheduler,
    local: Arc<LocalCalls>,
    peers: Peers,
    policy: Policy,
}

impl Calls {
    /// The service, with reports handled by this many threads. It needs [`run`](Self::run) to be
    /// running.
    #[must_use]
    pub fn new(
        replica: Replica,
        scheduler: FairScheduler,
        report_threads: usize,
        local: Arc<LocalCalls>,
    ) -> Self {
        Self {
            peers: Peers::new(replica.consensus.clone()),
            policy: Policy::new(replica.clone()),
            replica,
            scheduler,
            report_turns: FairScheduler::new(report_threads),
            local,
        }
    }

    /// Publishes the call policy, maintains the call log, stores gaps and probes failing peers.
    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        let maintain_log = || {
            // One node's wrong clock must not make its calls expire.
            let now_ms = self.replica.consensus.read_state(State::calendar_ms);
            self.local.maintain(now_ms)
        };
        tokio::join!(
            self.policy.follow(),
            repeat(maintain_log),
            repeat(|| self.store_gaps()),
            repeat(|| self.peers.probe()),
        );
    }

    /// Stores the remaining gaps and closes the log, after the last report.
    pub async fn close(&self) {
        // Run twice, because the first round may only retry gaps from an earlier attempt.
        for _ in 0..2 {
            self.store_gaps().await;
        }
        self.local.close().await;
    }
}

async fn repeat<F: Future<Output = ()>>(work: impl Fn() -> F) {
    loop {
        tokio::time::sleep(MAINTAIN_EVERY).await;
        work().await;
    }
}

#[tonic::async_trait]
impl CallService for Calls {
    type WatchCallPolicyStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchCallPolicyResponse, Status>> + Send>>;

    async fn report_calls(
        &self,
        request: Request<v1::ReportCallsRequest>,
    ) -> Result<Response<v1::ReportCallsResponse>, Status> {
        let (caller, report) = split(request)?;
        self.report(&caller, report).await.map(Response::new)
    }

    async fn list_calls(
        &self,
        request: Request<v1::ListCallsRequest>,
    ) -> Result<Response<v1::ListCallsResponse>, Status> {
        let (caller, request) = split(request)?;
        self.list(&caller, request).await.map(Response::new)
    }

    async fn watch_call_policy(
        &self,
        _: Request<v1::WatchCallPolicyRequest>,
    ) -> Result<Response<Self::WatchCallPolicyStream>, Status> {
        Ok(Response::new(Box::pin(self.policy.watch()?)))
    }
}
