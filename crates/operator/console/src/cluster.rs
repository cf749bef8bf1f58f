//! The API calls with which pages read from the cluster.

use std::time::Duration;

use chancery_admin::{connection::Registry, held_call};
use chancery_client::{Client, RetryPolicy, reasons, v1};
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

    pub(crate) async fn who_am_i(&self) -> Result<v1::WhoAmIResponse, Problem> {
        Ok(self.reads.send(v1::WhoAmIRequest::default()).await?)
    }

    pub(crate) async fn findings(&self, closed: bool) -> Result<Vec<v1::Finding>, Problem> {
        let request = v1::ListFindingsRequest {
            closed,
            ..v1::ListFindingsRequest::default()
        };
        Ok(self.reads.send(request).await?.findings)
    }

    pub(crate) async fn activity(
        &self,
        request: v1::ListActivityRequest,
    ) -> Result<v1::ListActivityResponse, Problem> {
        Ok(self.reads.send(request).await?)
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
        Ok(self.reads.send(request).await?)
    }

    pub(crate) async fn agent(&self, id: &str) -> Result<v1::Agent, Problem> {
        let request = v1::GetRequest {
            id: id.to_owned(),
            ..v1::GetRequest::default()
        };
        let found = self.reads.send(request).await?;
        Ok(found.agent.unwrap_or_default())
    }

    pub(crate) async fn runs_for(&self, person: &str) -> Result<Vec<v1::Instance>, Problem> {
        let request = v1::ListInstancesRequest {
            person: Some(person.to_owned()),
            page_size: 256,
            ..v1::ListInstancesRequest::default()
        };
        Ok(self.reads.send(request).await?.instances)
    }

    /// Some of an agent's instances from the number `first` on. Those that have lapsed come last.
    pub(crate) async fn instances(
        &self,
        agent: &str,
        first: u64,
        count: u32,
    ) -> Result<v1::ListInstancesResponse, Problem> {
        let request = v1::ListInstancesRequest {
            agent: agent.to_owned(),
            page_size: count,
            page_token: if first > 1 {
                (first - 1).to_string()
            } else {
                String::new()
            },
            ..v1::ListInstancesRequest::default()
        };
        let mut listed = self.reads.send(request).await?;
        listed
            .instances
            .sort_by_cached_key(chancery_admin::people::has_lapsed);
        Ok(listed)
    }

    pub(crate) async fn owners(&self, after: &str) -> Result<v1::ListOwnersResponse, Problem> {
        let request = v1::ListOwnersRequest {
            page_size: PAGE_SIZE,
            page_token: after.to_owned(),
            ..v1::ListOwnersRequest::default()
        };
        Ok(self.reads.send(request).await?)
    }

    /// Looks up the tenant called `name`. `None` if there is no such tenant, or if listing the
    /// owners fails.
    pub(crate) async fn tenant(&self, name: &str) -> Option<v1::Owner> {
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

    pub(crate) async fn audiences(&self) -> Result<Vec<v1::AudienceSettings>, Problem> {
        Ok(self
            .reads
            .send(v1::ListAudiencesRequest::default())
            .await?
            .audiences)
    }

    pub(crate) async fn history(
        &self,
        request: v1::ListHistoryRequest,
    ) -> Result<v1::ListHistoryResponse, Problem> {
        let mut page = self.reads.send(request).await?;
        for entry in &mut page.entries {
            entry.details = grant::retype(&entry.details);
        }
        Ok(page)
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
        Ok(digest::search(&client, request, filter).await?)
    }

    /// Spending totals.
    pub(crate) async fn spending(
        &self,
        request: v1::ListSpendingRequest,
    ) -> Result<v1::ListSpendingResponse, Problem> {
        Ok(self.reads.send(request).await?)
    }

    /// The connections and gateways.
    pub(crate) async fn connections(&self) -> Result<v1::ListConnectionsResponse, Problem> {
        let request = v1::ListConnectionsRequest::default();
        Ok(self.reads.send(request).await?)
    }

    /// Empty if it cannot be read. Calls then have no descriptions, links or offers.
    pub(crate) async fn registry(&self) -> Registry {
        let registry = Registry::read(&self.reads, String::new()).await;
        registry.unwrap_or_default()
    }

    pub(crate) async fn accounts(&self) -> Result<Vec<v1::Account>, Problem> {
        Ok(self
            .reads
            .send(v1::ListAccountsRequest::default())
            .await?
            .accounts)
    }

    pub(crate) async fn budgets(
        &self,
        request: v1::ListBudgetsRequest,
    ) -> Result<v1::ListBudgetStatusesResponse, Problem> {
        Ok(self.reads.budget_page(request).await?)
    }

    pub(crate) async fn grant_set(&self, name: &str) -> Result<v1::GrantSet, Problem> {
        let request = v1::GetGrantSetRequest {
            name: name.to_owned(),
            ..v1::GetGrantSetRequest::default()
        };
        let found = self.reads.send(request).await?;
        Ok(found.grant_set.unwrap_or_default())
    }

    pub(crate) async fn pending(&self) -> Result<Vec<v1::PendingCommand>, Problem> {
        let request = v1::ListPendingRequest::default();
        Ok(self.reads.send(request).await?.commands)
    }

    pub(crate) async fn held_calls(
        &self,
        with_answered: bool,
    ) -> Result<Vec<v1::HeldCall>, Problem> {
        Ok(held_call::list(&self.reads, with_answered).await?)
    }

    pub(crate) async fn held_call(
        &self,
        number: u64,
    ) -> Result<(v1::HeldCall, held_call::Preview), Problem> {
        Ok(held_call::get(&self.reads, number).await?)
    }

    pub(crate) async fn identity_providers(&self) -> Result<Vec<v1::PlatformStatus>, Problem> {
        let request = v1::ListPlatformsRequest::default();
        Ok(self.reads.send(request).await?.platforms)
    }

    /// Lists the operators and services. Also returns a note if the list was truncated.
    pub(crate) async fn principals(&self) -> Result<(Vec<v1::Principal>, Option<String>), Problem> {
        let mut request = v1::ListPrincipalsRequest {
            page_size: PAGE_SIZE,
            ..v1::ListPrincipalsRequest::default()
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
