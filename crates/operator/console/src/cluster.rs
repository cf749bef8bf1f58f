//! The API calls with which pages read from the cluster.

use std::time::Duration;

use chancery_client::{Client, Error, RetryPolicy, reasons, v1};
use chancery_connection::digest;

use crate::{problem::Problem, text::grouped};

/// The timeout for a page's API calls. It is short, so that a page shows an error instead of
/// hanging.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one attempt to read the call log, for which a node waits for its peers.
const CALL_LOG_TIMEOUT: Duration = Duration::from_secs(4);
/// The largest page of most lists.
const PAGE_SIZE: u32 = 1_000;
/// The number of operators and services that are read.
const MAX_PRINCIPALS: usize = 10_000;

/// Whether the node runs a release that lacks the method.
fn is_unknown_method(error: &Error) -> bool {
    let Error::Refused(refusal) = error else {
        return false;
    };
    refusal.reason == "METHOD_NOT_IN_TABLE" || refusal.code == tonic::Code::Unimplemented
}

/// The console's API clients, which authenticate as the operator.
#[derive(Debug, Clone)]
pub(crate) struct Cluster {
    reads: Client,
    pub(crate) commands: Client,
}

impl Cluster {
    pub(crate) fn new(client: Client) -> Self {
        let policy = RetryPolicy {
            deadline: TIMEOUT,
            ..RetryPolicy::default()
        };
        Self {
            reads: client.with_retry(policy),
            commands: client,
        }
    }

    pub(crate) async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, Problem> {
        Ok(self.reads.who_am_i(v1::WhoAmIRequest {}).await?)
    }

    pub(crate) async fn findings(&self, closed: bool) -> Result<Vec<v1::Finding>, Problem> {
        let request = v1::ListFindingsRequest {
            closed,
            ..v1::ListFindingsRequest::default()
        };
        Ok(self.reads.list_findings(request).await?.findings)
    }

    pub(crate) async fn activity(
        &self,
        request: v1::ListActivityRequest,
    ) -> Result<v1::ListActivityResponse, Problem> {
        Ok(self.reads.list_activity(request).await?)
    }

    /// Fetches one agent's activity, including the audiences, grants, keys and networks it used.
    pub(crate) async fn activity_of(&self, agent: &str) -> Result<v1::AgentActivity, Problem> {
        let request = v1::ListActivityRequest {
            agent: agent.to_owned(),
            ..v1::ListActivityRequest::default()
        };
        let found = self.activity(request).await?.agents.into_iter().next();
        found.ok_or_else(|| Problem {
            reason: reasons::AGENT_UNKNOWN.to_owned(),
            ..Problem::new(format!("No agent `{agent}` is registered."), "")
        })
    }

    pub(crate) async fn agents(
        &self,
        request: v1::ListRequest,
    ) -> Result<v1::ListResponse, Problem> {
        Ok(self.reads.list_agents(request).await?)
    }

    pub(crate) async fn agent(&self, id: &str) -> Result<v1::Agent, Problem> {
        let request = v1::GetRequest {
            id: id.to_owned(),
            ..v1::GetRequest::default()
        };
        let found = self.reads.get_agent(request).await?;
        Ok(found.agent.unwrap_or_default())
    }

    pub(crate) async fn instances(
        &self,
        agent: &str,
    ) -> Result<v1::ListInstancesResponse, Problem> {
        let request = v1::ListInstancesRequest {
            agent: agent.to_owned(),
            page_size: 20,
            ..v1::ListInstancesRequest::default()
        };
        Ok(self.reads.list_instances(request).await?)
    }

    pub(crate) async fn owners(&self, after: &str) -> Result<v1::ListOwnersResponse, Problem> {
        let request = v1::ListOwnersRequest {
            page_size: PAGE_SIZE,
            page_token: after.to_owned(),
            ..v1::ListOwnersRequest::default()
        };
        Ok(self.reads.list_owners(request).await?)
    }

    pub(crate) async fn history(
        &self,
        request: v1::ListHistoryRequest,
    ) -> Result<v1::ListHistoryResponse, Problem> {
        Ok(self.reads.list_history(request).await?)
    }

    pub(crate) async fn calls(
        &self,
        request: v1::ListCallsRequest,
        filter: v1::CallFilter,
    ) -> Result<v1::SearchCallsResponse, Problem> {
        let client = self.reads.with_retry(RetryPolicy {
            try_timeout: CALL_LOG_TIMEOUT,
            ..RetryPolicy::default()
        });
        match digest::search(&client, request, filter).await {
            Err(error) if is_unknown_method(&error) => Err(Problem::new(
                "The node that answered runs a release without a call log.",
                "Upgrade all nodes to see calls.",
            )),
            answer => Ok(answer?),
        }
    }

    /// Spending totals. A cluster that is too old to keep any returns none.
    pub(crate) async fn spending(
        &self,
        request: v1::ListSpendingRequest,
    ) -> Result<v1::ListSpendingResponse, Problem> {
        match self.reads.list_spending(request).await {
            Err(error)
                if is_unknown_method(&error) || error.reason() == Some("VERSION_TOO_LOW") =>
            {
                Ok(v1::ListSpendingResponse::default())
            }
            answer => Ok(answer?),
        }
    }

    /// The connections and gateways. `None` if the node runs a release without them.
    pub(crate) async fn connections(&self) -> Result<Option<v1::ListConnectionsResponse>, Problem> {
        let request = v1::ListConnectionsRequest::default();
        match self.reads.list_connections(request).await {
            Err(error) if is_unknown_method(&error) => Ok(None),
            answer => Ok(Some(answer?)),
        }
    }

    pub(crate) async fn accounts(&self) -> Result<Vec<v1::Account>, Problem> {
        match self
            .reads
            .list_accounts(v1::ListAccountsRequest::default())
            .await
        {
            Err(error) if is_unknown_method(&error) => Ok(Vec::new()),
            answer => Ok(answer?.accounts),
        }
    }

    pub(crate) async fn budgets(
        &self,
        request: v1::ListBudgetsRequest,
    ) -> Result<v1::ListBudgetStatusesResponse, Problem> {
        match self.reads.budget_page(request).await {
            Err(error) if is_unknown_method(&error) => Err(Problem::new(
                "The node that answered runs a release without budgets.",
                "Upgrade all nodes to use them.",
            )),
            answer => Ok(answer?),
        }
    }

    pub(crate) async fn grant_set(&self, name: &str) -> Result<v1::GrantSet, Problem> {
        let request = v1::GetGrantSetRequest {
            name: name.to_owned(),
            ..v1::GetGrantSetRequest::default()
        };
        let found = self.reads.get_grant_set(request).await?;
        Ok(found.grant_set.unwrap_or_default())
    }

    pub(crate) async fn pending(&self) -> Result<Vec<v1::PendingCommand>, Problem> {
        let request = v1::ListPendingRequest::default();
        Ok(self.reads.list_pending(request).await?.commands)
    }

    pub(crate) async fn identity_providers(&self) -> Result<Vec<v1::PlatformStatus>, Problem> {
        let request = v1::ListPlatformsRequest::default();
        Ok(self.reads.list_platforms(request).await?.platforms)
    }

    /// Lists the operators and services. Also returns a note if the list was truncated.
    pub(crate) async fn principals(&self) -> Result<(Vec<v1::Principal>, Option<String>), Problem> {
        let mut request = v1::ListPrincipalsRequest {
            page_size: PAGE_SIZE,
            ..v1::ListPrincipalsRequest::default()
        };
        let mut principals = Vec::new();
        while principals.len() < MAX_PRINCIPALS {
            let page = self.reads.list_principals(request.clone()).await?;
            principals.extend(page.principals);
            if page.next_page_token.is_empty() {
                return Ok((principals, None));
            }
            request.page_token = page.next_page_token;
        }
        let read = grouped(principals.len() as u64);
        let note = format!("Only the first {read} operators and services were read.");
        Ok((principals, Some(note)))
    }
}
