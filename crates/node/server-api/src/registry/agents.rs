//! `AgentService`: the registry of agents.

use std::sync::Arc;

use chancery_authority::{
    AccessDenial, Actor, AgentRecord, Answer, Command, Principal, State, SuspendedBy,
};
use chancery_credential::{
    GrantSetName, InstanceNumber, KeyThumbprint, OwnerName, Revision, SpiffeId, Subject,
};
use chancery_server_listener::{
    caller::{QuotaKey, refuse},
    scheduler::FairScheduler,
};
use chancery_server_minting::tokens::{Mint, authorize};
use chancery_server_replica::{Replica, consistency::stale, feed::watch::wire_subject, parse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, agent_service_server::AgentService},
};
use tonic::{Code, Request, Response, Status};

use super::agent_messages;
use crate::{
    oauth,
    page::{self, PAGE_BYTES},
    revocation::checker::json_of,
    split,
    stream_refusal::refusal,
    tokens::{mint_refusal::mint_refusal, parse_request},
};

const MAX_KEYS_TO_FIND: usize = 1_000;

/// The `AgentService` of a node.
pub(crate) struct Agents {
    pub replica: Replica,
    pub scheduler: FairScheduler,
}

#[tonic::async_trait]
impl AgentService for Agents {
    async fn register(
        &self,
        request: Request<v1::RegisterRequest>,
    ) -> Result<Response<v1::RegisterResponse>, Status> {
        let (caller, message) = split(request)?;
        let spec = agent_messages::spec("agent", message.agent)?;
        let id = spec.id.clone();
        let command = Command::RegisterAgent(spec);
        super::misleading_input::refuse(&self.replica, &command)?;
        let done = self.replica.command(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RegisterResponse {
            committed: Some(self.replica.committed(&done)),
            agent: self
                .replica
                .consensus
                .read_state(|state| agent_message(state, &id)),
        }))
    }

    async fn batch_register(
        &self,
        request: Request<v1::BatchRegisterRequest>,
    ) -> Result<Response<v1::BatchRegisterResponse>, Status> {
        let (caller, message) = split(request)?;
        let specs = agent_messages::specs("agents", &message.agents)?;
        let command = Command::RegisterAgents(specs);
        super::misleading_input::refuse(&self.replica, &command)?;
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::BatchRegisterResponse { committed }))
    }

    async fn get(
        &self,
        request: Request<v1::GetRequest>,
    ) -> Result<Response<v1::GetResponse>, Status> {
        let message = request.into_inner();
        let id: SpiffeId = parse::field("id", &message.id)?;
        self.replica
            .wait_for_min_revision(&message.min_revision)
            .await?;
        let (agent, revision) = self
            .replica
            .find_in_state(|state| agent_message(state, &id))
            .await?;
        let agent = agent.ok_or_else(|| not_registered(&id))?;
        Ok(Response::new(v1::GetResponse {
            consistency_token: self.replica.token_for(revision),
            agent: Some(agent),
        }))
    }

    async fn keep_public_key(
        &self,
        request: Request<v1::KeepPublicKeyRequest>,
    ) -> Result<Response<v1::KeepPublicKeyResponse>, Status> {
        let (caller, message) = split(request)?;
        let key = parse::public_key(&message.public_key);
        let key = key.map_err(|why| parse::invalid("public_key", why))?;
        if let Some(why) = oauth::unfit(&message.public_key) {
            return Err(parse::invalid("public_key", why));
        }
        let owner = self.replica.consensus.directory().principal(&key);
        if matches!(&owner, Some(Principal::Agent(agent)) if agent.instance.is_some()) {
            let why = "the key belongs to an instance, and instances authenticate with a client \
                certificate, not with client assertions";
            return Err(parse::invalid("public_key", why));
        }
        let command = Command::KeepPublicKey(message.public_key.into());
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::KeepPublicKeyResponse { committed }))
    }

    async fn can(
        &self,
        request: Request<v1::CanRequest>,
    ) -> Result<Response<v1::CanResponse>, Status> {
        let message = request.into_inner();
        let id: SpiffeId = parse::field("agent", &message.agent)?;
        let mut wanted = parse::required("request", message.request)?;
        wanted.dpop_proof.clear();
        self.replica
            .wait_for_min_revision(&wanted.min_revision)
            .await?;
        let wanted = parse_request(&self.replica, &wanted)?;
        let entry = |state: &State| state.agent_entry(&id);
        let (entry, revision) = self.replica.find_in_state(entry).await?;
        let mut answer = v1::CanResponse {
            consistency_token: self.replica.token_for(revision),
            ..v1::CanResponse::default()
        };
        let Some(entry) = entry else {
            if !(self.replica.consensus).read_state(|state| state.has_recently_expired(&id)) {
                return Err(not_registered(&id));
            }
            answer.refusal = Some(refusal(&refuse(
                Code::PermissionDenied,
                AccessDenial::Expired.code(),
                format!("the registration of agent `{id}` has expired"),
                "register the agent again",
            )));
            return Ok(Response::new(answer));
        };
        let directory = self.replica.consensus.directory();
        let settings = directory.settings().ok_or_else(stale)?;
        let now_s = self.replica.now_s();
        let mint = Mint {
            requested: &wanted,
            agent: &entry,
            delegator: None,
            directory,
            settings: &settings,
            now: now_s,
        };
        let allowed = authorize(&wanted, &entry, directory, &settings, now_s);
        match allowed.and_then(|it| Ok((mint.preview(&it)?, it))) {
            Ok(((extra, omitted), allowed)) => {
                (answer.extra_claims, answer.onward_omitted) = (json_of(&extra), omitted);
                answer.allowed = true;
                answer.grant = allowed.grant.to_string();
                answer.grant_set = allowed.set.map(|set| set.to_string()).unwrap_or_default();
            }
            Err(why) => answer.refusal = Some(refusal(&mint_refusal(&why.into()))),
        }
        Ok(Response::new(answer))
    }

    async fn find_removed_keys(
        &self,
        request: Request<v1::FindRemovedKeysRequest>,
    ) -> Result<Response<v1::FindRemovedKeysResponse>, Status> {
        let wanted = request.into_inner().key_thumbprints;
        if wanted.len() > MAX_KEYS_TO_FIND {
            let why = format_args!("the list has more than {MAX_KEYS_TO_FIND} entries");
            return Err(parse::invalid("key_thumbprints", why));
        }
        let wanted = wanted
            .iter()
            .map(|key| parse::field("key_thumbprints", key));
        let wanted: Vec<KeyThumbprint> = wanted.collect::<Result<_, _>>()?;
        let find = |state: &State| {
            let removed = |key| {
                Some(v1::RemovedKey {
                    agent: state.removed_key_of(key)?.to_string(),
                    key_thumbprint: key.to_string(),
                })
            };
            wanted.iter().filter_map(removed).collect()
        };
        let (keys, _) = self.replica.read_state(find).await?;
        Ok(Response::new(v1::FindRemovedKeysResponse { keys }))
    }

    async fn list(
        &self,
        request: Request<v1::ListRequest>,
    ) -> Result<Response<v1::ListResponse>, Status> {
        let (caller, message) = split(request)?;
        let size = parse::page_size(message.page_size)?;
        let after = parse::optional::<SpiffeId>("page_token", &message.page_token)?;
        let owner = parse::optional::<OwnerName>("owner", &message.owner)?;
        let set = parse::optional::<GrantSetName>("grant_set", &message.grant_set)?;
        let is_matching = |record: &AgentRecord| {
            owner
                .as_ref()
                .is_none_or(|owner| record.terms.owners.contains(owner))
                && set
                    .as_ref()
                    .is_none_or(|set| record.terms.grant_sets.contains(set))
        };
        let find = |state: &State| {
            let records = state.agents_after(after.as_ref()).cloned();
            let name = |record: &Arc<AgentRecord>| record.id.to_string();
            page::find(records, size, |record| is_matching(record), name)
                .map(|record| AgentStatus::of(state, record))
        };
        let (found, revision) = self.replica.read_after(&message.min_revision, find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let name = |status: &AgentStatus| status.record.id.to_string();
        let (agents, next_page_token) = found.page(PAGE_BYTES, name, AgentStatus::message);
        Ok(Response::new(v1::ListResponse {
            consistency_token: self.replica.token_for(revision),
            agents,
            next_page_token,
        }))
    }

    async fn update(
        &self,
        request: Request<v1::UpdateRequest>,
    ) -> Result<Response<v1::UpdateResponse>, Status> {
        let (caller, message) = split(request)?;
        let spec =
            agent_messages::updated_spec(&self.replica, parse::required("agent", message.agent)?)?;
        let id = spec.id.clone();
        let changed_at = Some(Revision(message.changed_at)).filter(|at| at.0 > 0);
        let consensus = &self.replica.consensus;
        let previous = consensus.read_state(|state| state.agent(&id).cloned());
        let is_kept = |subject: &Subject| match subject {
            Subject::Owner(owner) => spec.terms.owners.contains(owner),
            Subject::GrantSet(set) => spec.terms.grant_sets.contains(set),
            Subject::Agent(_) | Subject::Everything => true,
        };
        let subjects = previous.iter().flat_map(|previous| previous.subjects());
        let mut left: Vec<_> = subjects.filter(|subject| !is_kept(subject)).collect();
        let command = Command::UpdateAgent {
            spec,
            keep_tokens: message.keep_held,
            changed_at,
        };
        super::misleading_input::refuse(&self.replica, &command)?;
        let done = self.replica.command(&caller, message.meta, command).await?;
        consensus.read_state(|state| left.retain(|subject| state.is_suspended(subject)));
        Ok(Response::new(v1::UpdateResponse {
            committed: Some(self.replica.committed(&done)),
            agent: self
                .replica
                .consensus
                .read_state(|state| agent_message(state, &id)),
            held_killed: matches!(done.answer, Answer::TokensRevoked(true)),
            no_longer_suspended_by: left.iter().map(wire_subject).collect(),
        }))
    }

    async fn suspend(
        &self,
        request: Request<v1::SuspendRequest>,
    ) -> Result<Response<v1::SuspendResponse>, Status> {
        let (caller, message) = split(request)?;
        let subject = parse::subject(message.subject.clone())?;
        let command = Command::Suspend(subject.clone());
        let done = self.replica.command(&caller, message.meta, command).await?;
        let is_known = self.replica.consensus.read_state(|state| match &subject {
            Subject::Agent(id) => {
                state.agent(id).is_some()
                    || state.has_recently_expired(id)
                    || state.has_account_named(id)
            }
            Subject::Owner(name) => state.owner(name).is_some(),
            Subject::GrantSet(name) => {
                let instance = InstanceNumber::from_set_name(name);
                state.grant_set(name).is_some()
                    || instance.is_some_and(|number| state.current_instance(number).is_some())
            }
            Subject::Everything => true,
        });
        let derived_agents = match &subject {
            Subject::Agent(id) => {
                (self.replica.consensus).read_state(|state| state.derived_from(id))
            }
            _ => 0,
        };
        // An instance that has ended only loses its tokens, and gets no suspension.
        let has_ended = !is_known && matches!(&subject, Subject::GrantSet(it) if it.is_reserved());
        let is_lifted =
            |state: &State| state.revision() > done.revision && !state.is_suspended(&subject);
        Ok(Response::new(v1::SuspendResponse {
            resumed: self.replica.consensus.read_state(is_lifted) && !has_ended,
            derived_agents,
            unknown: !is_known,
            committed: Some(self.replica.committed(&done)),
        }))
    }

    async fn resume(
        &self,
        request: Request<v1::ResumeRequest>,
    ) -> Result<Response<v1::ResumeResponse>, Status> {
        let (caller, message) = split(request)?;
        let subject = parse::subject(message.subject.clone())?;
        let by = |state: &State| state.suspension(&subject).map(|record| record.by.clone());
        let lifted = self.replica.consensus.read_state(by);
        let (was_not_suspended, lifted) = (lifted.is_none(), lifted.unwrap_or_default());
        if message.guarded {
            check_not_shared(&caller.actor()?, &lifted)?;
            (self.replica.consensus).read_state(|state| check_keys_are_final(state, &subject))?;
            if !was_not_suspended {
                check_not_throttled(&self.replica, &subject)?;
            }
        }
        let command = Command::Resume(subject.clone());
        let done = self.replica.command(&caller, message.meta, command).await?;
        // A repeated request gets its first response, which a later suspension may have outdated.
        let is_suspended =
            (self.replica.consensus).read_state(|state| state.is_suspended(&subject));
        let lifted = lifted.into_iter().map(|by| v1::SuspendedBy {
            actor: by.actor.to_string(),
            reason: by.reason,
        });
        Ok(Response::new(v1::ResumeResponse {
            lifted: lifted.collect(),
            was_not_suspended,
            committed: Some(self.replica.committed(&done)),
            may_mint_anew: !is_suspended && matches!(done.answer, Answer::MayMintAnew(true)),
        }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemoveRequest>,
    ) -> Result<Response<v1::RemoveResponse>, Status> {
        let (caller, message) = split(request)?;
        let id: SpiffeId = parse::field("id", &message.id)?;
        let consensus = &self.replica.consensus;
        let previous = consensus.read_state(|state| state.agent(&id).cloned());
        let command = Command::RemoveAgent(id.clone());
        let done = self.replica.command(&caller, message.meta, command).await?;
        let suspensions = previous.map_or_else(Vec::new, |previous| {
            consensus.read_state(|state| AgentStatus::of(state, previous).suspensions)
        });
        let may_return =
            |state: &State| !state.is_removed(&id) && state.templates_for(&id).count() > 0;
        Ok(Response::new(v1::RemoveResponse {
            may_return: consensus.read_state(may_return),
            committed: Some(self.replica.committed(&done)),
            suspensions: suspensions.iter().map(wire_subject).collect(),
        }))
    }
}

/// Refuses to resume a subject that both the caller and another actor have suspended.
fn check_not_shared(caller: &Actor, by: &[SuspendedBy]) -> Result<(), Status> {
    let (own, others): (Vec<_>, Vec<_>) = by.iter().partition(|by| by.actor == *caller);
    if own.is_empty() || others.is_empty() {
        return Ok(());
    }
    let others = others
        .iter()
        .map(|by| format!("{} ({:?})", by.actor, by.reason));
    let others = others.collect::<Vec<_>>().join(", ");
    Err(refuse(
        Code::FailedPrecondition,
        ReasonCode::SUSPENDED_BY_OTHERS,
        format!(
            "resuming would lift not only your suspension, but also the suspension by {others}"
        ),
        "check with the other operators first, then run `chancery resume` with --force",
    ))
}

/// Refuses to resume a suspended agent that is also throttled. The caller may mean only the throttle,
/// and not know of the suspension.
fn check_not_throttled(replica: &Replica, subject: &Subject) -> Result<(), Status> {
    let Subject::Agent(id) = subject else {
        return Ok(());
    };
    let now_ms = replica.consensus.read_state(State::wall_clock_ms);
    if replica
        .consensus
        .directory()
        .throttled(id, now_ms)
        .is_none()
    {
        return Ok(());
    }
    Err(refuse(
        Code::FailedPrecondition,
        ReasonCode::THROTTLED_AND_SUSPENDED,
        format!("agent `{id}` is both throttled and suspended, and resuming would lift both"),
        format!(
            "to lift only the throttle, run `chancery slow {id} --off`; to lift both, run `chancery \
             resume` with --force"
        ),
    ))
}

/// Refuses to resume an agent while the removal of one of its keys, which may be stolen, is
/// pending.
fn check_keys_are_final(state: &State, subject: &Subject) -> Result<(), Status> {
    let removes_key = |command: &Command| match command {
        Command::UpdateAgent { spec, .. } => state.agent(&spec.id).is_some_and(|agent| {
            (*subject == Subject::Everything || agent.subjects().any(|it| it == *subject))
                && agent.keys.iter().any(|key| !spec.keys.contains(key))
        }),
        _ => false,
    };
    let mut pending = state
        .all_pending()
        .filter(|record| !record.has_ended(state.wall_clock_ms()));
    match pending
        .find(|record| removes_key(&record.command))
        .filter(|_| state.is_suspended(subject))
    {
        Some(pending) => Err(refuse(
            Code::FailedPrecondition,
            ReasonCode::KEY_REMOVAL_PENDING,
            format!(
                "pending change {} removes a key, and resuming now would let that key mint tokens \
                 again",
                pending.number
            ),
            "have that change approved or declined first, or run `chancery resume` with --force",
        )),
        None => Ok(()),
    }
}

fn not_registered(id: &SpiffeId) -> Status {
    refuse(
        Code::NotFound,
        ReasonCode::AGENT_UNKNOWN,
        format!("agent `{id}` is not registered"),
        "check the id; `chancery agent list` shows the registered agents",
    )
}

fn agent_message(state: &State, id: &SpiffeId) -> Option<v1::Agent> {
    let record = state.agent(id)?;
    Some(AgentStatus::of(state, record.clone()).message())
}

/// A registration as its templates limit it, and all suspensions that keep the agent from minting.
struct AgentStatus {
    record: Arc<AgentRecord>,
    suspensions: Vec<Subject>,
}

impl AgentStatus {
    fn of(state: &State, record: Arc<AgentRecord>) -> Self {
        let subjects = record.subjects().chain([Subject::Everything]);
        let suspensions = subjects.filter(|it| state.is_suspended(it)).collect();
        Self {
            record: state.within_templates(&record),
            suspensions,
        }
    }

    fn message(&self) -> v1::Agent {
        agent_messages::agent(&self.record, &self.suspensions)
    }
}
