//! The agent as which `connection test` calls, so that the call is checked and recorded like any other.

use chancery_client::{Client, reasons, v1};
use chancery_connection::account::now_ms;

use crate::{
    Failure, Notes,
    agent::{add_owner, own_name},
    caller::agent_id,
    grant::Grant,
    write::WriteRequest,
};

/// The registration expires by itself if the command is killed.
const LIFETIME_SECONDS: u64 = 600;

pub struct TemporaryAgent {
    pub id: String,
    reason: String,
}

impl TemporaryAgent {
    pub async fn register(client: &Client, grant: &str, reason: &str) -> Result<Self, Failure> {
        let reason = if reason.is_empty() {
            "connection test"
        } else {
            reason
        };
        let registered = Self::try_register(client, grant, reason).await;
        registered.map_err(|failure| match &*failure.reason {
            reasons::SECOND_PERSON_NEEDED => failure.next(
                "the test registers a temporary agent. Decline that with `chancery approve NUMBER \
                 --decline`, and test with an existing agent: add --agent AGENT --call",
            ),
            reasons::ROLE_MISSING => failure.next(
                "the test registers a temporary agent. To use an existing one, add --agent AGENT --call",
            ),
            _ => failure,
        })
    }

    async fn try_register(client: &Client, grant: &str, reason: &str) -> Result<Self, Failure> {
        let suffix = getrandom::u32().map_err(Failure::local)?;
        let id = agent_id(client, &format!("connection-test-{suffix:08x}")).await?;
        let owner = own_name(client).await?;
        add_owner(&WriteRequest::step(reason)?, client, &owner).await?;
        let write = WriteRequest::step(reason)?;
        let request = v1::RegisterRequest {
            agent: Some(v1::AgentSpec {
                id: id.clone(),
                owners: vec![owner],
                grants: vec![grant.parse::<Grant>().map_err(Failure::usage)?.0],
                expires_at: now_ms() / 1_000 + LIFETIME_SECONDS,
                description: "temporary agent of `chancery connection test`".to_owned(),
                ..v1::AgentSpec::default()
            }),
            ..Default::default()
        };
        write.send(client.send(request)).await?;
        let reason = reason.to_owned();
        Ok(Self { id, reason })
    }

    pub async fn remove(self, client: &Client, notes: Notes) {
        let removal = async {
            let write = WriteRequest::step_for_nodes(&self.reason)?;
            let request = v1::RemoveRequest {
                id: self.id.clone(),
                ..Default::default()
            };
            write.send(client.send(request)).await
        };
        if let Err(failure) = removal.await {
            notes.note_always(&format!(
                "the temporary agent {} was not removed, and expires in ten minutes: {}",
                self.id, failure.message
            ));
        }
    }
}
