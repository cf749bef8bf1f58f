//! `InstanceService`: the instances of agents, and how they enrol.

use std::{net::IpAddr, sync::Arc, time::Duration};

use chancery_authority::{
    Actor, Answer, Command, EnrolmentSpec, Evidence, Holder, InstanceRecord, Reason, Rejection,
    RunStart, State,
};
use chancery_credential::{InstanceNumber, KeyThumbprint, SecretHash, SpiffeId};
use chancery_server_listener::{
    caller::{Caller, QuotaKey, copied_key_reason, refuse},
    scheduler::FairScheduler,
};
use chancery_server_replica::{Replica, command, parse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, instance_service_server::InstanceService},
};
use tonic::{Code, Request, Response, Status};
use tracing::warn;

use crate::{
    federation::{
        people::{own_person, person_of},
        provider_tokens::ProviderTokens,
    },
    page::{self, PAGE_BYTES},
    split,
};

/// How long an enrolment secret can be used when the request does not say.
const DEFAULT_VALID: Duration = Duration::from_secs(3_600);
/// The default lifetime of an instance after its last contact with a node. With it, an instance is
/// removed within an hour after its process exits.
pub(crate) const DEFAULT_LASTS: Duration = Duration::from_secs(45 * 60);
/// The default lifetime of a person's instance after its last confirmation. It has no access beyond the
/// grace period, but stays listed, so that a run on a sleeping machine can be stopped.
const DEFAULT_PERSON_LASTS: Duration = Duration::from_secs(7 * 24 * 3_600);

/// The `InstanceService` of a node.
pub(crate) struct Instances {
    pub replica: Replica,
    pub scheduler: FairScheduler,
    pub(crate) provider_tokens: Arc<ProviderTokens>,
}

#[tonic::async_trait]
impl InstanceService for Instances {
    async fn add_enrolment(
        &self,
        request: Request<v1::AddEnrolmentRequest>,
    ) -> Result<Response<v1::AddEnrolmentResponse>, Status> {
        let (caller, message) = split(request)?;
        let secret = message.secret_sha256.as_slice().try_into();
        let lasts = match caller.identity.person() {
            Some(_) => DEFAULT_PERSON_LASTS,
            None => DEFAULT_LASTS,
        };
        let spec = EnrolmentSpec {
            secret: secret
                .map(SecretHash::from_bytes)
                .map_err(|_| parse::invalid("secret_sha256", "expected 32 bytes"))?,
            agent: parse::field("agent", &message.agent)?,
            valid_ms: milliseconds("valid_for", message.valid_for, DEFAULT_VALID)?,
            lifetime_ms: milliseconds("instance_lasts", message.instance_lasts, lasts)?,
            run: self.run_start(&caller, &message).await?,
        };
        let command = Command::AddEnrolment(spec);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::AddEnrolmentResponse { committed }))
    }

    async fn enrol(
        &self,
        request: Request<v1::EnrolRequest>,
    ) -> Result<Response<v1::EnrolResponse>, Status> {
        let (caller, mut message) = split(request)?;
        let meta = message.meta.take();
        let key = *caller.evidence.key().ok_or_else(no_key)?;
        let secret = SecretHash::of_secret(message.secret.trim());
        let find = |state: &State| {
            let agent = state.enrolling_agent(&secret)?;
            match instance_of_key(state, &key) {
                Some(record) if *agent == record.agent => Some(Enrolling::Done(record)),
                // The secret is valid, but this key is already enrolled for another agent.
                Some(_) => Some(Enrolling::OtherAgent),
                None if state.is_enrolment_suspended(agent) => None,
                None => Some(Enrolling::For(agent.clone())),
            }
        };
        let (found, revision) = self.replica.find_in_state(find).await?;
        // The secret may be missing because this key already used it. Check that only now, after
        // the state has caught up.
        let enrolled = |state: &State| instance_of_key(state, &key).map(Enrolling::Done);
        let found = found.or_else(|| self.replica.consensus.read_state(enrolled));
        let agent = match found {
            // The response to an earlier attempt was lost.
            Some(Enrolling::Done(record)) => {
                return Ok(Response::new(v1::EnrolResponse {
                    committed: Some(v1::Committed {
                        consistency_token: self.replica.token_for(revision),
                        ..v1::Committed::default()
                    }),
                    agent: record.agent.to_string(),
                    instance: self.instance(record.number),
                }));
            }
            Some(Enrolling::For(agent)) => agent,
            Some(Enrolling::OtherAgent) => {
                return Err(command::rejected(&Rejection::new(Reason::KeyInUse, key)));
            }
            None => {
                return Err(self
                    .replica
                    .consensus
                    .read_state(|state| refusal(state, &secret)));
            }
        };
        let command = Command::Enrol {
            key,
            description: message.description.into(),
        };
        let actor = Actor::Agent(agent.clone());
        let evidence = Evidence::EnrolmentSecret(secret);
        let done = self
            .replica
            .command_of(&caller, actor, evidence, meta, command)
            .await?;
        let Answer::Instance(number) = done.answer else {
            return Err(Status::internal(
                "the enrolment command returned no instance",
            ));
        };
        Ok(Response::new(v1::EnrolResponse {
            committed: Some(self.replica.committed(&done)),
            agent: agent.to_string(),
            instance: self.instance(number),
        }))
    }

    async fn enrol_by_platform(
        &self,
        request: Request<v1::EnrolByPlatformRequest>,
    ) -> Result<Response<v1::EnrolResponse>, Status> {
        let (caller, message) = split(request)?;
        let key = *caller.evidence.key().ok_or_else(no_key)?;
        let number = self
            .provider_tokens
            .enrol_by_identity_provider(&caller, key, message)
            .await?;
        let find = |state: &State| state.instance(number).cloned();
        let (record, revision) = self.replica.find_in_state(find).await?;
        let record = record
            .ok_or_else(|| Status::internal("the instance was enrolled, but has already ended"))?;
        Ok(Response::new(v1::EnrolResponse {
            committed: Some(v1::Committed {
                consistency_token: self.replica.token_for(revision),
                ..v1::Committed::default()
            }),
            agent: record.agent.to_string(),
            instance: self.instance(number),
        }))
    }

    async fn list(
        &self,
        request: Request<v1::ListInstancesRequest>,
    ) -> Result<Response<v1::ListInstancesResponse>, Status> {
        let (caller, message) = split(request)?;
        let starter = own_person(&caller, message.person())?.map(Actor::Person);
        let agent: Option<SpiffeId> = match message.agent.is_empty() && starter.is_some() {
            true => None,
            false => Some(parse::field("agent", &message.agent)?),
        };
        let size = parse::page_size(message.page_size)?;
        let after =
            parse::optional("page_token", &message.page_token)?.unwrap_or(InstanceNumber(0));
        let name = |record: &Arc<InstanceRecord>| record.number.to_string();
        let find = |state: &State| {
            let of_person = starter
                .iter()
                .flat_map(|it| state.runs_of(it))
                .filter(|it| it.number > after);
            let of_agent = agent
                .iter()
                .filter(|_| starter.is_none())
                .flat_map(|it| state.instances_of(it, after));
            let is_matching =
                |it: &Arc<InstanceRecord>| agent.as_ref().is_none_or(|id| it.agent == *id);
            page::find(of_person.chain(of_agent).cloned(), size, is_matching, name)
                .map(|record| message_of(state, &record))
        };
        let (found, revision) = self.replica.read_after(&message.min_revision, find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let name = |instance: &v1::Instance| instance.number.to_string();
        let (instances, next_page_token) = found.page(PAGE_BYTES, name, Clone::clone);
        Ok(Response::new(v1::ListInstancesResponse {
            consistency_token: self.replica.token_for(revision),
            instances,
            next_page_token,
        }))
    }

    async fn begin_run(
        &self,
        request: Request<v1::BeginRunRequest>,
    ) -> Result<Response<v1::BeginRunResponse>, Status> {
        let (caller, mut message) = split(request)?;
        let Some(instance) = caller.identity.instance() else {
            return Err(refuse(
                Code::PermissionDenied,
                ReasonCode::NOT_AN_INSTANCE,
                format!(
                    "{} authenticated with its own registered key, not with an instance's key",
                    caller.identity
                ),
                "do not make this call with an agent's registered key: several programs may share \
                 that key, so their runs are not tracked",
            ));
        };
        let (previous, number, from) = (message.former, message.number, caller.address);
        if number == 0 {
            return Err(parse::invalid("number", "the run number must not be 0"));
        }
        let exclusive =
            match &*message.exclusive_sha256 {
                [] => None,
                hash => Some(hash.try_into().map(SecretHash::from_bytes).map_err(|_| {
                    parse::invalid("exclusive_sha256", "expected 32 bytes, or none")
                })?),
            };
        let mut meta = message.meta.take().unwrap_or_default();
        meta.reason = self.reason_of(instance, previous, number, from);
        let command = Command::BeginRun {
            instance,
            previous,
            number,
            from,
            exclusive,
        };
        let done = self.replica.command(&caller, Some(meta), command).await?;
        let Answer::KeyCopied(other) = done.answer else {
            let exclusive = exclusive.is_some();
            return Ok(Response::new(v1::BeginRunResponse { exclusive }));
        };
        warn!(agent = %caller.identity, %instance, %other, %from, "suspended an instance because \
            its key was copied");
        Err(refuse(
            Code::PermissionDenied,
            ReasonCode::KEY_COPIED,
            format!(
                "instance {instance} is suspended, because {}",
                copied_key_reason(other, from)
            ),
            format!(
                "find the copy of the key (a directory restored from a backup is also a copy). \
                 Then have an operator run `chancery agent end-instance {instance} --reason TEXT`; \
                 the program enrols with a new key at its next start"
            ),
        ))
    }

    async fn confirm_person(
        &self,
        request: Request<v1::ConfirmPersonRequest>,
    ) -> Result<Response<v1::ConfirmPersonResponse>, Status> {
        let (caller, message) = split(request)?;
        self.provider_tokens
            .confirm(&caller, &message.id_token)
            .await
            .map(Response::new)
    }

    async fn expose_key(
        &self,
        request: Request<v1::ExposeKeyRequest>,
    ) -> Result<Response<v1::ExposeKeyResponse>, Status> {
        let (caller, message) = split(request)?;
        let (actor, key) = (
            caller.actor()?,
            parse::field("key_thumbprint", &message.key_thumbprint)?,
        );
        let find = |state: &State| {
            let instance = instance_of_key(state, &key)?;
            Some((
                instance.number,
                state.is_exposed_to(&instance, &actor, caller.evidence.key()),
            ))
        };
        if let Some((number, false)) = self.replica.find_in_state(find).await?.0 {
            self.replica
                .command(&caller, None, Command::ExposeKey(number))
                .await?;
        }
        Ok(Response::new(v1::ExposeKeyResponse {}))
    }

    async fn end(
        &self,
        request: Request<v1::EndInstanceRequest>,
    ) -> Result<Response<v1::EndInstanceResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::EndInstance(InstanceNumber(message.number));
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::EndInstanceResponse { committed }))
    }
}

impl Instances {
    /// How the caller starts an interactive run, if it does. A person's instance always is one.
    async fn run_start(
        &self,
        caller: &Caller,
        message: &v1::AddEnrolmentRequest,
    ) -> Result<Option<Box<RunStart>>, Status> {
        let person = match (caller.identity.person(), &message.id_token) {
            (Some(_), Some(token)) => Some(self.provider_tokens.person(token).await?.0),
            (Some(_), None) => {
                return Err(parse::invalid(
                    "id_token",
                    "a person must present an ID token, which `chancery run` and `chancery agent run` do",
                ));
            }
            (None, Some(_)) => {
                return Err(parse::invalid(
                    "id_token",
                    "only a person's login key can start a run for that person",
                ));
            }
            (None, None) => None,
        };
        let is_interactive = person.is_some() || message.run.is_some();
        let is_isolated = message.run.is_some_and(|it| it.is_isolated);
        Ok(is_interactive.then(|| {
            Box::new(RunStart {
                is_isolated,
                person,
            })
        }))
    }

    /// The audit log's reason for a new run. It names both addresses if the key was copied.
    fn reason_of(&self, number: InstanceNumber, previous: u64, run: u64, from: IpAddr) -> String {
        let last = |state: &State| state.instance(number)?.run.clone();
        match self.replica.consensus.read_state(last) {
            Some(last) if last.number != previous && last.number != run => {
                format!("suspended, because {}", copied_key_reason(last.from, from))
            }
            _ => "the program has started".to_owned(),
        }
    }
}

/// The result of looking up an enrolment's key and secret.
enum Enrolling {
    /// The key has enrolled before.
    Done(Arc<InstanceRecord>),
    /// The secret is for an instance of this agent.
    For(SpiffeId),
    /// The key has enrolled for another agent than the one that the secret is for.
    OtherAgent,
}

impl Instances {
    fn instance(&self, number: InstanceNumber) -> Option<v1::Instance> {
        let find = |state: &State| Some(message_of(state, state.instance(number)?));
        self.replica.consensus.read_state(find)
    }
}

fn instance_of_key(state: &State, key: &KeyThumbprint) -> Option<Arc<InstanceRecord>> {
    match state.holder(key) {
        Some(Holder::Instance(number)) => state.current_instance(number).cloned(),
        _ => None,
    }
}

fn message_of(state: &State, record: &InstanceRecord) -> v1::Instance {
    let left = record.ends_ms.saturating_sub(state.log_time_ms());
    let name = record.number.set_name();
    v1::Instance {
        number: record.number.0,
        description: record.description.to_string(),
        key_thumbprint: record.key.to_string(),
        ends_in: Duration::from_millis(left).try_into().ok(),
        suspended: state.is_suspended(&record.number.subject()),
        grant_set: name.to_string(),
        agent: Some(record.agent.to_string()),
        started_by: record.origin.as_ref().map(|it| it.actor.to_string()),
        is_isolated: record.origin.as_ref().map(|it| it.run.is_isolated),
        person: person_of(state, record),
    }
}

pub(crate) fn milliseconds(
    field: &str,
    span: Option<prost_types::Duration>,
    default: Duration,
) -> Result<u64, Status> {
    let span = match span {
        None => default,
        Some(span) => Duration::try_from(span)
            .map_err(|_| parse::invalid(field, "the duration is negative"))?,
    };
    Ok(u64::try_from(span.as_millis()).unwrap_or(u64::MAX))
}

fn no_key() -> Status {
    refuse(
        Code::Unauthenticated,
        ReasonCode::NO_CERTIFICATE,
        "no client certificate was presented, but an instance needs one to enrol its key",
        "connect with the key that the instance will use and a certificate for it; a self-signed \
         certificate is enough",
    )
}

/// The refusal for an unusable enrolment secret. No command is proposed, so that a caller without a
/// valid secret cannot fill the Raft log.
fn refusal(state: &State, secret: &SecretHash) -> Status {
    let rejection = match state.enrolling_agent(secret) {
        Some(agent) => Rejection::new(Reason::ActorSuspended, agent),
        None => Rejection::new(Reason::EnrolmentUnknown, "an agent"),
    };
    command::rejected(&rejection)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_instance_lifetime_is_between_the_minimum_and_an_hour() {
        assert!(DEFAULT_LASTS + Duration::from_secs(600) < Duration::from_secs(3_600));
        assert!(
            milliseconds("x", None, DEFAULT_LASTS).unwrap()
                >= chancery_authority::SHORTEST_INSTANCE_MS
        );
    }

    #[test]
    fn an_unknown_enrolment_secret_is_denied_as_possibly_already_used() {
        let status = refusal(&State::default(), &SecretHash::of_secret("guessed"));
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.message().contains("already used"), "{status:?}");
    }
}
