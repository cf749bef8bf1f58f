//! `CallService`: reports of calls, searches of all nodes' call logs, and the call policy.

mod attempts;
mod coverage;
mod enforcement_point;
mod gaps;
mod heads;
mod intake;
mod list;
mod local;
mod numbered;
mod own;
mod peers;
mod policy;
mod read;
mod report;
mod spending;
mod uses;
mod validation;

use std::{pin::Pin, sync::Arc, time::Duration};

use chancery_authority::State;
use chancery_credential::NodeNumber;
use chancery_server_listener::scheduler::FairScheduler;
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{self, call_service_server::CallService};
use futures::{Stream, StreamExt as _};
use tonic::{Request, Response, Status};

pub use self::local::LocalCalls;
pub(crate) use self::uses::Uses;
use self::{enforcement_point::EnforcementPoint, peers::Peers, policy::Policy};
use crate::federation::people::own_person;
use crate::split;

/// How often the call log is synced, gaps are stored, and failing peers are probed.
const MAINTAIN_EVERY: Duration = Duration::from_secs(1);

/// How long a node that shuts down tries to store its gaps, before it syncs the log regardless.
const LAST_GAPS_TIMEOUT: Duration = Duration::from_secs(3);

/// The `CallService` of a node.
pub struct Calls {
    replica: Replica,
    scheduler: FairScheduler,
    /// The scheduler for call reports. It is separate so that no mint waits for a permit held by a
    /// report.
    report_turns: FairScheduler,
    local: Arc<LocalCalls>,
    peers: Peers,
    policy: Policy,
    enforcement_point: EnforcementPoint,
    pub(crate) uses: Arc<Uses>,
    stragglers: read::Stragglers,
    /// Locked while the ledger's files are written. The value is the node from which the files were
    /// last copied.
    ledger_files: tokio::sync::Mutex<Option<NodeNumber>>,
    /// Agents search one at a time, so that they cannot crowd out an operator's search.
    agents_search: tokio::sync::Mutex<()>,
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
            enforcement_point: EnforcementPoint::default(),
            uses: Arc::default(),
            stragglers: read::Stragglers::default(),
            ledger_files: tokio::sync::Mutex::default(),
            agents_search: tokio::sync::Mutex::default(),
        }
    }

    /// Publishes the call policy, maintains the call log, stores gaps and probes failing peers.
    /// Never returns.
    pub async fn run(self: Arc<Self>) {
        let maintain_log = || {
            // One node's wrong clock must not make its calls expire.
            let now_ms = self.replica.consensus.read_state(State::wall_clock_ms);
            self.local.maintain(now_ms)
        };
        tokio::join!(
            self.policy.follow(),
            self.store_queue_regularly(),
            repeat(maintain_log),
            repeat(|| self.store_attempts()),
            repeat(|| self.store_gaps()),
            repeat(|| self.peers.probe()),
            self.commit_heads(),
            self.keep_ledger(),
        );
    }

    /// Stores the queued records and the remaining gaps, and closes the call log. Call this after
    /// the last report has been handled.
    pub async fn close(&self) {
        let storing = async {
            self.store_queue(true).await;
            self.store_attempts().await;
            // Run twice, because the first round may only retry gaps from an earlier attempt.
            for _ in 0..2 {
                self.store_gaps().await;
            }
        };
        let _ = tokio::time::timeout(LAST_GAPS_TIMEOUT, storing).await;
        self.local.close().await;
        self.commit_head(None).await;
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
        let stored = self.report(&caller, report::widen(report)).await?;
        Ok(Response::new(v1::ReportCallsResponse {
            copies: stored.copies,
            refused_audiences: stored.refused_audiences,
        }))
    }

    async fn list_calls(
        &self,
        request: Request<v1::ListCallsRequest>,
    ) -> Result<Response<v1::ListCallsResponse>, Status> {
        let (caller, request) = split(request)?;
        let page = self
            .list(&caller, request, v1::CallFilter::default())
            .await?;
        Ok(Response::new(chancery_calls::without_details(page)))
    }

    async fn record_calls(
        &self,
        request: Request<v1::RecordCallsRequest>,
    ) -> Result<Response<v1::RecordCallsResponse>, Status> {
        let (caller, request) = split(request)?;
        self.report(&caller, request).await.map(Response::new)
    }

    async fn search_calls(
        &self,
        request: Request<v1::SearchCallsRequest>,
    ) -> Result<Response<v1::SearchCallsResponse>, Status> {
        let (caller, request) = split(request)?;
        let (query, filter) = (
            request.query.unwrap_or_default(),
            request.filter.unwrap_or_default(),
        );
        if let Some(agent) = caller.identity.agent() {
            return self
                .list_own(&caller, agent, query)
                .await
                .map(Response::new);
        }
        if let Some(person) = caller.identity.person() {
            return self
                .list_for(&caller, person, query, filter)
                .await
                .map(Response::new);
        }
        self.list(&caller, query, filter).await.map(Response::new)
    }

    async fn read_call_logs(
        &self,
        request: Request<v1::ReadCallLogsRequest>,
    ) -> Result<Response<v1::ReadCallLogsResponse>, Status> {
        let (caller, request) = split(request)?;
        self.read_logs(&request, list::member_timeout(&caller))
            .await
            .map(Response::new)
    }

    async fn list_spending(
        &self,
        request: Request<v1::ListSpendingRequest>,
    ) -> Result<Response<v1::ListSpendingResponse>, Status> {
        let (caller, mut request) = split(request)?;
        if let Some(person) = own_person(&caller, request.person())? {
            request.person = Some(person.to_string());
        }
        self.spending(request).await.map(Response::new)
    }

    async fn watch_call_policy(
        &self,
        request: Request<v1::WatchCallPolicyRequest>,
    ) -> Result<Response<Self::WatchCallPolicyStream>, Status> {
        let (caller, _) = split(request)?;
        let watching = self.uses.watch_call_policy(&caller.identity);
        let policies = self.policy.watch()?.inspect(move |_| {
            let _held = &watching;
        });
        Ok(Response::new(Box::pin(policies)))
    }

    async fn list_coverage(
        &self,
        request: Request<v1::ListCoverageRequest>,
    ) -> Result<Response<v1::ListCoverageResponse>, Status> {
        let message = request.into_inner();
        let subject = parse::subject(message.subject)?;
        let audiences = message
            .audiences
            .iter()
            .map(|it| parse::field("audiences", it));
        let audiences = audiences.collect::<Result<_, _>>()?;
        self.coverage(&subject, audiences).await.map(Response::new)
    }
}
