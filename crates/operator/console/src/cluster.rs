//! The API calls with which pages read from the cluster.

use std::time::Duration;

use chancery_admin::{connection::Registry, held_call};
use chancery_client::{Client, RetryPolicy, api, reasons};
use chancery_connection::digest;

use crate::{grant, problem::Problem, text::grouped};

/// The timeout for a page's API calls. It is short, so that a page shows an error instead of
/// hanging.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for one attempt to read the call log, for which a node waits for its peers.
const CALL_LOG_TIMEOUT: Duration = Duration::from_secs(4);
/// The largest page of most lists.
const PAGE_SIZE: u32 = 1_000;
/// The number of operators and services that are read.
const MAX_PRINCIPALS: usize = 10_000;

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

    pub(crate) async fn who_am_i(&self) -> Result<api::WhoAmIResponse, Problem> {
        Ok(self.reads.send(api::WhoAmIRequest::default()).await?)
    }

    pub(crate) async fn findings(&self, closed: bool) -> Result<Vec<api::Finding>, Problem> {
        let request = api::ListFindingsRequest {
            closed,
            ..api::ListFindingsRequest::default()
        };
        Ok(self.reads.send(request).await?.findings)
    }

    pub(crate) async fn activity(
        &self,
        request: api::ListActivityRequest,
    ) -> Result<api::ListActivityResponse, Problem> {
        Ok(self.reads.send(request).await?)
    }

    /// Fetches one agent's activity, including the audiences, grants, keys and networks it used.
    pub(crate) async fn activity_of(&self, agent: &str) -> Result<api::AgentActivity, Problem> {
        let request = api::ListActivityRequest {
            agent: agent.to_owned(),
            ..api::ListActivityRequest::default()
        };
        let found = self.activity(request).await?.agents.into_iter().next();
        found.ok_or_else(|| Problem {
            reason: reasons::AGENT_UNKNOWN.to_owned(),
            ..Problem::new(format!("No agent `{agent}` is registered."), "")
        })
    }

    pub(crate) async fn agents(
        &self,
        request: api::ListRequest,
    ) -> Result<api::ListResponse, Problem> {
        Ok(self.reads.send(request).await?)
    }

    pub(crate) async fn agent(&self, id: &str) -> Result<api::Agent, Problem> {
        let request = api::GetRequest {
            id: id.to_owned(),
            ..api::GetRequest::default()
        };
        let found = self.reads.send(request).await?;
        Ok(found.agent.unwrap_or_default())
    }

    pub(crate) async fn runs_for(&self, person: &str) -> Result<Vec<api::Instance>, Problem> {
        let request = api::ListInstancesRequest {
            person: Some(person.to_owned()),
            page_size: 256,
            ..api::ListInstancesRequest::default()
        };
        Ok(self.reads.send(request).await?.instances)
    }

    /// Some of an agent's instances from the number `first` on. Those that have lapsed come last.
    pub(crate) async fn instances(
        &self,
        agent: &str,
        first: u64,
        count: u32,
    ) -> Result<api::ListInstancesResponse, Problem> {
        let request = api::ListInstancesRequest {
            agent: agent.to_owned(),
            page_size: count,
            page_token: if first > 1 {
                (first - 1).to_string()
            } else {
                String::new()
            },
            ..api::ListInstancesRequest::default()
        };
        let mut listed = self.reads.send(request).await?;
        listed
            .instances
            .sort_by_cached_key(chancery_admin::people::has_lapsed);
        Ok(listed)
    }

    pub(crate) async fn owners(&self, after: &str) -> Result<api::ListOwnersResponse, Problem> {
        let request = api::ListOwnersRequest {
            page_size: PAGE_SIZE,
            page_token: after.to_owned(),
            ..api::ListOwnersRequest::default()
        };
        Ok(self.reads.send(request).await?)
    }

    /// Looks up the tenant called `name`. `None` if there is no such tenant, or if listing the
    /// owners fails.
    pub(crate) async fn tenant(&self, name: &str) -> Option<api::Owner> {
        // Owners are listed in name order, starting after a given name. Start after a prefix of
        // `name`, to skip most of the owners that sort before it.
        let mut after = name
            .get(..name.len().checked_sub(1)?)?
            .trim_end_matches(|it: char| !it.is_ascii_alphanumeric())
            .to_owned();
        loop {
            let page = self.owners(&after).await.ok()?;
            if let Some(found) = page.owners.into_iter().find(|it| *it.name >= *name) {
                return Some(found).filter(|it| it.name == name && it.tenant());
            }
            after = Some(page.next_page_token).filter(|it| !it.is_empty())?;
        }
    }

    pub(crate) async fn audiences(&self) -> Result<Vec<api::AudienceSettings>, Problem> {
        Ok(self
            .reads
            .send(api::ListAudiencesRequest::default())
            .await?
            .audiences)
    }

    pub(crate) async fn history(
        &self,
        request: api::ListHistoryRequest,
    ) -> Result<api::ListHistoryResponse, Problem> {
        let mut page = self.reads.send(request).await?;
        for entry in &mut page.entries {
            entry.details = grant::retype(&entry.details);
        }
        Ok(page)
    }

    pub(crate) async fn calls(
        &self,
        request: api::ListCallsRequest,
        filter: api::CallFilter,
    ) -> Result<api::SearchCallsResponse, Problem> {
        let client = self.reads.with_retry(RetryPolicy {
            try_timeout: CALL_LOG_TIMEOUT,
            ..RetryPolicy::default()
        });
        Ok(digest::search(&client, request, filter).await?)
    }

    /// Spending totals.
    pub(crate) async fn spending(
        &self,
        request: api::ListSpendingRequest,
    ) -> Result<api::ListSpendingResponse, Problem> {
        Ok(self.reads.send(request).await?)
    }

    /// The connections and gateways.
    pub(crate) async fn connections(&self) -> Result<api::ListConnectionsResponse, Problem> {
        let request = api::ListConnectionsRequest::default();
        Ok(self.reads.send(request).await?)
    }

    /// Empty if it cannot be read. Calls then have no descriptions, links or offers.
    pub(crate) async fn registry(&self) -> Registry {
        let registry = Registry::read(&self.reads, String::new()).await;
        registry.unwrap_or_default()
    }

    pub(crate) async fn accounts(&self) -> Result<Vec<api::Account>, Problem> {
        Ok(self
            .reads
            .send(api::ListAccountsRequest::default())
            .await?
            .accounts)
    }

    pub(crate) async fn budgets(
        &self,
        request: api::ListBudgetsRequest,
    ) -> Result<api::ListBudgetStatusesResponse, Problem> {
        Ok(self.reads.budget_page(request).await?)
    }

    pub(crate) async fn grant_set(&self, name: &str) -> Result<api::GrantSet, Problem> {
        let request = api::GetGrantSetRequest {
            name: name.to_owned(),
            ..api::GetGrantSetRequest::default()
        };
        let found = self.reads.send(request).await?;
        Ok(found.grant_set.unwrap_or_default())
    }

    pub(crate) async fn pending(&self) -> Result<Vec<api::PendingCommand>, Problem> {
        let request = api::ListPendingRequest::default();
        Ok(self.reads.send(request).await?.commands)
    }

    pub(crate) async fn held_calls(
        &self,
        with_answered: bool,
    ) -> Result<Vec<api::HeldCall>, Problem> {
        Ok(held_call::list(&self.reads, with_answered).await?)
    }

    pub(crate) async fn held_call(
        &self,
        number: u64,
    ) -> Result<(api::HeldCall, held_call::Preview), Problem> {
        Ok(held_call::get(&self.reads, number).await?)
    }

    pub(crate) async fn identity_providers(&self) -> Result<Vec<api::PlatformStatus>, Problem> {
        let request = api::ListPlatformsRequest::default();
        Ok(self.reads.send(request).await?.platforms)
    }

    /// Lists the operators and services. Also returns a note if the list was truncated.
    pub(crate) async fn principals(
        &self,
    ) -> Result<(Vec<api::Principal>, Option<String>), Problem> {
        let mut request = api::ListPrincipalsRequest {
            page_size: PAGE_SIZE,
            ..api::ListPrincipalsRequest::default()
        };
        let mut principals = Vec::new();
        while principals.len() < MAX_PRINCIPALS {
            let page = self.reads.send(request.clone()).await?;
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
