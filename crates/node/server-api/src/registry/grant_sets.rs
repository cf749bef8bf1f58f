//! `GrantSetService`: grants that many agents share.

use std::sync::Arc;

use chancery_authority::{Answer, Command, GrantSetRecord, State};
use chancery_credential::{GrantSetName, Subject};
use chancery_server_listener::{
    caller::{QuotaKey, refuse},
    scheduler::FairScheduler,
};
use chancery_server_replica::{Replica, parse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, grant_set_service_server::GrantSetService},
};
use tonic::{Code, Request, Response, Status};

use super::agent_messages;
use crate::{
    page::{self, PAGE_BYTES},
    split,
};

/// The `GrantSetService` of a node.
pub(crate) struct GrantSets {
    pub replica: Replica,
    pub scheduler: FairScheduler,
}

#[tonic::async_trait]
impl GrantSetService for GrantSets {
    async fn put(
        &self,
        request: Request<v1::PutGrantSetRequest>,
    ) -> Result<Response<v1::PutGrantSetResponse>, Status> {
        let (caller, message) = split(request)?;
        let name: GrantSetName = parse::field("name", &message.name)?;
        let command = Command::PutGrantSet {
            name: name.clone(),
            grants: agent_messages::grants("grants", &message.grants)?,
            keep_tokens: message.keep_held,
        };
        super::misleading_input::refuse(&self.replica, &command)?;
        let done = self.replica.command(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutGrantSetResponse {
            committed: Some(self.replica.committed(&done)),
            grant_set: self.current(&name),
            held_killed: matches!(done.answer, Answer::TokensRevoked(true)),
        }))
    }

    async fn get(
        &self,
        request: Request<v1::GetGrantSetRequest>,
    ) -> Result<Response<v1::GetGrantSetResponse>, Status> {
        let message = request.into_inner();
        let name: GrantSetName = parse::field("name", &message.name)?;
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let find = |state: &State| Some(GrantSetStatus::of(state, state.grant_set(&name)?));
        let (set, revision) = self.replica.find_in_state(find).await?;
        let set = set.ok_or_else(|| {
            refuse(
                Code::NotFound,
                ReasonCode::GRANT_SET_UNKNOWN,
                format!("grant set `{name}` does not exist"),
                "check the name; `chancery grant-set list` shows all grant sets",
            )
        })?;
        Ok(Response::new(v1::GetGrantSetResponse {
            consistency_token: self.replica.token_for(revision),
            grant_set: Some(set.message()),
        }))
    }

    async fn list(
        &self,
        request: Request<v1::ListGrantSetsRequest>,
    ) -> Result<Response<v1::ListGrantSetsResponse>, Status> {
        let (caller, message) = split(request)?;
        let size = parse::page_size(message.page_size)?;
        let after = parse::optional::<GrantSetName>("page_token", &message.page_token)?;
        let name = |set: &GrantSetStatus| set.record.name.to_string();
        let find = |state: &State| {
            let records = state.grant_sets_after(after.as_ref());
            let sets = records.map(|record| GrantSetStatus::of(state, record));
            page::find(sets, size, |_| true, name)
        };
        let (found, revision) = self.replica.read_after(&message.min_revision, find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let (grant_sets, next_page_token) = found.page(PAGE_BYTES, name, GrantSetStatus::message);
        Ok(Response::new(v1::ListGrantSetsResponse {
            consistency_token: self.replica.token_for(revision),
            grant_sets,
            next_page_token,
        }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveGrantSetRequest>,
    ) -> Result<Response<v1::RemoveGrantSetResponse>, Status> {
        let (caller, message) = split(request)?;
        let name: GrantSetName = parse::field("name", &message.name)?;
        let command = Command::RemoveGrantSet(name);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveGrantSetResponse { committed }))
    }

    async fn share(
        &self,
        request: Request<v1::ShareGrantSetRequest>,
    ) -> Result<Response<v1::ShareGrantSetResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::ShareGrantSet {
            name: parse::field("name", &message.name)?,
            owners: parse::list("owners", &message.owners)?,
        };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::ShareGrantSetResponse { committed }))
    }
}

impl GrantSets {
    fn current(&self, name: &GrantSetName) -> Option<v1::GrantSet> {
        let find = |state: &State| Some(GrantSetStatus::of(state, state.grant_set(name)?));
        let set = self.replica.consensus.read_state(find)?;
        Some(set.message())
    }
}

/// A grant set, whether it is suspended, and how many agents have it.
struct GrantSetStatus {
    record: Arc<GrantSetRecord>,
    suspended: bool,
    agents: u64,
}

impl GrantSetStatus {
    fn of(state: &State, record: &Arc<GrantSetRecord>) -> Self {
        Self {
            suspended: state.is_suspended(&Subject::GrantSet(record.name.clone())),
            agents: state.agents_under(&record.name),
            record: record.clone(),
        }
    }

    fn message(&self) -> v1::GrantSet {
        let grants = self.record.grants.iter();
        v1::GrantSet {
            name: self.record.name.to_string(),
            grants: grants.map(agent_messages::grant_message).collect(),
            suspended: self.suspended,
            changed_at: self.record.changed_at.0,
            agents: self.agents,
            shared_with: (self.record.shared_with.iter())
                .map(ToString::to_string)
                .collect(),
        }
    }
}
