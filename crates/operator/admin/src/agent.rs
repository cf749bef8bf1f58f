//! Reads, compares and replaces agents' registrations.

use chancery_client::{Client, reasons, v1};
use chancery_credential::KeyThumbprint;
use prost::Message;

use crate::{
    Failure,
    caller::{agent_id, who_am_i},
    write::WriteRequest,
};

/// The limits of one batch registration: the number of agents, and the message size in bytes.
pub const MAX_AGENTS: usize = 256;

pub const MAX_BYTES: usize = 64 << 10;

/// Normalizes a registration for comparison: sorts its lists, and replaces keys with thumbprints.
pub fn normalized(mut spec: v1::AgentSpec) -> v1::AgentSpec {
    let sort = |words: &mut Vec<String>| {
        words.sort_unstable();
        words.dedup();
    };
    let keys = std::mem::take(&mut spec.public_keys);
    let thumbprints = keys
        .iter()
        .map(|key| KeyThumbprint::of_spki(key).to_string());
    spec.key_thumbprints.extend(thumbprints);
    sort(&mut spec.key_thumbprints);
    sort(&mut spec.owners);
    sort(&mut spec.grant_sets);
    for grant in &mut spec.grants {
        sort(&mut grant.scopes);
        crate::grant::sort_arguments(grant);
    }
    spec.grants.sort_by_cached_key(Message::encode_to_vec);
    spec.grants.dedup();
    let limits = spec.limits.get_or_insert_default();
    limits.people_only.take_if(|it| !*it);
    limits.any_tenant.take_if(|it| !*it);
    spec
}

/// Reads one agent.
pub async fn get_agent(
    client: &Client,
    id: &str,
    min_revision: String,
) -> Result<v1::Agent, Failure> {
    let request = v1::GetRequest {
        id: agent_id(client, id).await?,
        min_revision,
        ..Default::default()
    };
    let answer = client.send(request).await?;
    answer.agent.ok_or_else(|| Failure::unexpected("agent"))
}

/// The name of the operator who is calling.
pub async fn own_name(client: &Client) -> Result<String, Failure> {
    let who = who_am_i(client).await?;
    let name = who.principal.strip_prefix("operator:");
    name.map(ToOwned::to_owned).ok_or_else(|| {
        Failure::usage(format_args!("{} is not an operator", who.principal))
            .next("use the profile of an operator who has the registrar role")
    })
}

/// Registers the owner if it is missing. Returns true if it was created.
pub async fn add_owner(write: &WriteRequest, client: &Client, name: &str) -> Result<bool, Failure> {
    let request = v1::AddOwnerRequest {
        name: name.to_owned(),
        ..Default::default()
    };
    let added = write.send(client.send(request)).await;
    match added {
        Err(failure) if failure.reason != reasons::OWNER_EXISTS => Err(failure),
        added => Ok(added.is_ok()),
    }
}

/// Replaces an agent's registration, unless it has changed since the revision `changed_at`.
pub async fn update(
    client: &Client,
    write: &WriteRequest,
    spec: v1::AgentSpec,
    changed_at: u64,
    keeps_tokens: bool,
) -> Result<v1::UpdateResponse, Failure> {
    let request = v1::UpdateRequest {
        agent: Some(spec),
        keep_held: keeps_tokens,
        changed_at,
        ..Default::default()
    };
    write.send(client.send(request)).await
}

/// Whether an agent is registered.
pub async fn exists(client: &Client, name: &str) -> Result<bool, Failure> {
    match get_agent(client, name, String::new()).await {
        Err(failure) if failure.reason == reasons::AGENT_UNKNOWN => Ok(false),
        found => found.map(|_| true),
    }
}
