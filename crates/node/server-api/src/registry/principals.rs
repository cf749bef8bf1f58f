//! `PrincipalService`: operators, services and owners.

use std::{collections::BTreeSet, sync::Arc};

use chancery_authority::{
    Command, KeyChange, OperatorChange, OperatorRecord, OperatorSpec, OwnerRecord, Role, Roles,
    ServiceChange, ServiceRecord, ServiceSpec, SigningKeyStatus, State,
};
use chancery_credential::{GrantSetName, InstanceNumber, OwnerName, PrincipalName, Subject};
use chancery_server_listener::{
    caller::{Caller, Identity, QuotaKey},
    scheduler::FairScheduler,
};
use chancery_server_minting::tokens::common_grants;
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{
    self, principal_service_server::PrincipalService, remove_principal_request::Principal,
};
use tonic::{Request, Response, Status};

use super::{agent_messages, last_responder::require_responder};
use super::{introspection_messages, misleading_input};
use crate::{
    federation::provider_tokens::ProviderTokens,
    page::{self, PAGE_BYTES},
    split,
};

/// The `PrincipalService` of a node.
pub(crate) struct Principals {
    pub replica: Replica,
    pub scheduler: FairScheduler,
    pub(crate) provider_tokens: Arc<ProviderTokens>,
}

#[tonic::async_trait]
impl PrincipalService for Principals {
    async fn add_operator(
        &self,
        request: Request<v1::AddOperatorRequest>,
    ) -> Result<Response<v1::AddOperatorResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::AddOperator(OperatorSpec {
            name: parse::field("name", &message.name)?,
            roles: roles(&message.roles)?,
            keys: parse::public_keys("public_keys", &message.public_keys)?,
            expires_at: message.expires_at,
            owners: parse::list("owners", &message.owners)?,
        });
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::AddOperatorResponse { committed }))
    }

    async fn add_service(
        &self,
        request: Request<v1::AddServiceRequest>,
    ) -> Result<Response<v1::AddServiceResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::AddService(service_spec(&message)?);
        misleading_input::refuse(&self.replica, &command)?;
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::AddServiceResponse { committed }))
    }

    async fn update_operator(
        &self,
        request: Request<v1::UpdateOperatorRequest>,
    ) -> Result<Response<v1::UpdateOperatorResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::UpdateOperator(OperatorChange {
            name: parse::field("name", &message.name)?,
            roles: match message.roles[..] {
                [] => None,
                _ => Some(roles(&message.roles)?),
            },
            keys: key_change(&message.added_public_keys, &message.removed_key_thumbprints)?,
            expires_at: message.expires_at,
            owners: match &message.owners {
                Some(limit) => Some(parse::list("owners.owners", &limit.owners)?),
                None => None,
            },
        });
        if !message.leave_no_responder {
            require_responder(&self.replica, &command).await?;
        }
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::UpdateOperatorResponse { committed }))
    }

    async fn update_service(
        &self,
        request: Request<v1::UpdateServiceRequest>,
    ) -> Result<Response<v1::UpdateServiceResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::UpdateService(service_change(&message)?);
        misleading_input::refuse(&self.replica, &command)?;
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::UpdateServiceResponse { committed }))
    }

    async fn list(
        &self,
        request: Request<v1::ListPrincipalsRequest>,
    ) -> Result<Response<v1::ListPrincipalsResponse>, Status> {
        let (caller, message) = split(request)?;
        let size = parse::page_size(message.page_size)?;
        let after = PageCursor::parse(&message.page_token)?;
        let find =
            |state: &State| page::find(after.records(state), size, |_| true, PrincipalRecord::name);
        let (found, revision) = self.replica.read_after(&message.min_revision, find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let message = |record: &PrincipalRecord| {
            self.replica
                .consensus
                .read_state(|state| record.message(state))
        };
        let (principals, next_page_token) = found.page(PAGE_BYTES, PrincipalRecord::name, message);
        Ok(Response::new(v1::ListPrincipalsResponse {
            consistency_token: self.replica.token_for(revision),
            principals,
            next_page_token,
        }))
    }

    async fn remove(
        &self,
        request: Request<v1::RemovePrincipalRequest>,
    ) -> Result<Response<v1::RemovePrincipalResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = match parse::required("principal", message.principal.clone())? {
            Principal::Operator(name) => Command::RemoveOperator(parse::field("operator", &name)?),
            Principal::Service(name) => Command::RemoveService(parse::field("service", &name)?),
        };
        if !message.leave_no_responder {
            require_responder(&self.replica, &command).await?;
        }
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemovePrincipalResponse { committed }))
    }

    async fn add_owner(
        &self,
        request: Request<v1::AddOwnerRequest>,
    ) -> Result<Response<v1::AddOwnerResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::AddOwner {
            name: parse::field("name", &message.name)?,
            description: message.description.clone(),
            is_tenant: message.tenant(),
        };
        misleading_input::refuse(&self.replica, &command)?;
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::AddOwnerResponse { committed }))
    }

    async fn list_owners(
        &self,
        request: Request<v1::ListOwnersRequest>,
    ) -> Result<Response<v1::ListOwnersResponse>, Status> {
        let (caller, message) = split(request)?;
        let size = parse::page_size(message.page_size)?;
        let after = parse::optional::<OwnerName>("page_token", &message.page_token)?;
        let name = |(record, _): &(Arc<OwnerRecord>, bool)| record.name.to_string();
        let find = |state: &State| {
            let suspended =
                |record: &OwnerRecord| state.is_suspended(&Subject::Owner(record.name.clone()));
            let records = state.owners_after(after.as_ref());
            let owners = records.map(|record| (record.clone(), suspended(record)));
            page::find(owners, size, |_| true, name)
        };
        let (found, revision) = self.replica.read_after(&message.min_revision, find).await?;
        let _permit = self.scheduler.take(QuotaKey::of(&caller.identity)).await;
        let (owners, next_page_token) = found.page(PAGE_BYTES, name, owner);
        Ok(Response::new(v1::ListOwnersResponse {
            consistency_token: self.replica.token_for(revision),
            owners,
            next_page_token,
        }))
    }

    async fn who_am_i(
        &self,
        request: Request<v1::WhoAmIRequest>,
    ) -> Result<Response<v1::WhoAmIResponse>, Status> {
        let (caller, _) = split(request)?;
        // The identity comes from this node's state too, which has to be recent.
        self.replica.read(|| ())?;
        Ok(Response::new(v1::WhoAmIResponse {
            principal: caller.identity.to_string(),
            roles: caller
                .identity
                .roles()
                .iter()
                .map(|role| wire_role(role).into())
                .collect(),
            key_thumbprint: (caller.evidence.key())
                .map(ToString::to_string)
                .unwrap_or_default(),
            trust_domain: (self.replica.settings())
                .map(|settings| settings.trust_domain.to_string())
                .unwrap_or_default(),
            grants: self.grants_of(&caller),
            instance: caller.identity.instance().map_or(0, |number| number.0),
            revoked_before: self.revoked_before(&caller),
            run: self.last_run(&caller),
            operator: self.operator_of(&caller),
            person: self.provider_tokens.person_of_caller(&caller),
        }))
    }

    async fn list_sign_ins(
        &self,
        _: Request<v1::ListSignInsRequest>,
    ) -> Result<Response<v1::ListSignInsResponse>, Status> {
        self.provider_tokens
            .sign_in_providers()
            .await
            .map(Response::new)
    }

    async fn sign_in(
        &self,
        request: Request<v1::SignInRequest>,
    ) -> Result<Response<v1::SignInResponse>, Status> {
        let (caller, message) = split(request)?;
        self.provider_tokens
            .sign_in(&caller, message)
            .await
            .map(Response::new)
    }

    async fn log_in(
        &self,
        request: Request<v1::LogInRequest>,
    ) -> Result<Response<v1::LogInResponse>, Status> {
        let (caller, message) = split(request)?;
        self.provider_tokens
            .log_in(&caller, message)
            .await
            .map(Response::new)
    }

    async fn sign_out(
        &self,
        request: Request<v1::SignOutRequest>,
    ) -> Result<Response<v1::SignOutResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::SignOut;
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::SignOutResponse { committed }))
    }
}

impl Principals {
    /// The latest revision that may have revoked the calling agent's tokens in bulk; 0 if there is
    /// none or the caller is not an agent.
    fn revoked_before(&self, caller: &Caller) -> u64 {
        let Identity::Agent { id, instance } = &caller.identity else {
            return 0;
        };
        let watermarks = |state: &State| {
            let agent = state.agent(id);
            let terms = agent.map(|agent| agent.terms.clone()).unwrap_or_default();
            let templates = agent.into_iter().flat_map(|agent| &agent.templates);
            let person = instance.and_then(|it| state.instance(it)?.person());
            let of_person = person.into_iter().flat_map(|it| {
                [
                    Subject::Agent(it.id.clone()),
                    Subject::GrantSet(it.grant_set.clone()),
                ]
                .into_iter()
                .chain(it.tenant.clone().map(Subject::Owner))
            });
            let revoked_issuers = state
                .signing_keys()
                .filter_map(|issuer| match issuer.status {
                    SigningKeyStatus::Revoked(at) => Some(at),
                    SigningKeyStatus::Open | SigningKeyStatus::Retired(_) => None,
                });
            [Subject::Everything, Subject::Agent(id.clone())]
                .into_iter()
                .chain(terms.owners.iter().cloned().map(Subject::Owner))
                .chain(terms.grant_sets.iter().cloned().map(Subject::GrantSet))
                .chain(instance.map(InstanceNumber::subject))
                .chain(of_person)
                .chain(
                    templates
                        .map(GrantSetName::of_template)
                        .map(Subject::GrantSet),
                )
                .filter_map(|subject| state.watermark(&subject))
                .chain(revoked_issuers)
                .max()
        };
        let newest = self.replica.consensus.read_state(watermarks);
        newest.map_or(0, |revision| revision.0)
    }

    /// The number of the calling instance's latest run; 0 without a run or for other callers.
    fn last_run(&self, caller: &Caller) -> u64 {
        let Some(number) = caller.identity.instance() else {
            return 0;
        };
        let run = |state: &State| state.instance(number)?.run.clone();
        let run = self.replica.consensus.read_state(run);
        run.map_or(0, |run| run.number)
    }

    fn operator_of(&self, caller: &Caller) -> Option<v1::Operator> {
        let directory = self.replica.consensus.directory();
        match directory.principal(caller.evidence.key()?) {
            Some(chancery_authority::Principal::Operator(record)) => {
                Some((self.replica.consensus).read_state(|state| operator_message(state, &record)))
            }
            _ => None,
        }
    }

    /// The calling agent's own grants and those of its unsuspended grant sets, as far as its person
    /// has them too; empty for other callers.
    fn grants_of(&self, caller: &Caller) -> Vec<v1::Grant> {
        let directory = self.replica.consensus.directory();
        let Some(agent) = self.replica.agent_of(caller) else {
            return Vec::new();
        };
        let sets = agent.terms.grant_sets.iter();
        let sets = sets.filter_map(|name| directory.grant_set(name));
        let of_sets = sets
            .filter(|set| !set.suspended)
            .flat_map(|set| set.record.grants.to_vec());
        let mut grants: Vec<_> = agent.terms.grants.iter().cloned().chain(of_sets).collect();
        if let Some(person) = agent.person() {
            let set = directory
                .grant_set(&person.grant_set)
                .filter(|set| !set.suspended);
            grants = set.map_or_else(Vec::new, |set| {
                common_grants(&grants, &set.record.grants, directory)
            });
        }
        // Clients never write these grants back, so `audience` is set even for a limited grant.
        let message = |grant: chancery_credential::Grant| v1::Grant {
            audience: grant.audience.to_string(),
            limited_audience: String::new(),
            ..agent_messages::grant_message(&grant)
        };
        grants.into_iter().map(message).collect()
    }
}

fn key_change(added: &[Vec<u8>], removed: &[String]) -> Result<KeyChange, Status> {
    Ok(KeyChange {
        added: parse::public_keys("added_public_keys", added)?,
        removed: parse::list("removed_key_thumbprints", removed)?,
    })
}

/// Where a page begins: operators by name, then services by name. The page token is the
/// last one shown, `operator:<name>` or `service:<name>`.
enum PageCursor {
    Nothing,
    Operator(PrincipalName),
    Service(PrincipalName),
}

impl PageCursor {
    fn parse(token: &str) -> Result<Self, Status> {
        let name = |name: &str| parse::field("page_token", name);
        match token.split_once(':') {
            None if token.is_empty() => Ok(Self::Nothing),
            Some(("operator", last)) => Ok(Self::Operator(name(last)?)),
            Some(("service", last)) => Ok(Self::Service(name(last)?)),
            _ => Err(parse::invalid(
                "page_token",
                "the value is not a page token that this service returned",
            )),
        }
    }

    fn records<'a>(&'a self, state: &'a State) -> impl Iterator<Item = PrincipalRecord> + 'a {
        let (operators, services) = match self {
            Self::Nothing => (Some(None), None),
            Self::Operator(last) => (Some(Some(last)), None),
            Self::Service(last) => (None, Some(last)),
        };
        let operators = operators.map(|after| state.operators_after(after).cloned());
        let operators = operators
            .into_iter()
            .flatten()
            .map(PrincipalRecord::Operator);
        let services = state.services_after(services).cloned();
        operators.chain(services.map(PrincipalRecord::Service))
    }
}

/// The record of an operator or a service.
enum PrincipalRecord {
    Operator(Arc<OperatorRecord>),
    Service(Arc<ServiceRecord>),
}

impl PrincipalRecord {
    fn name(&self) -> String {
        match self {
            Self::Operator(record) => format!("operator:{}", record.name),
            Self::Service(record) => format!("service:{}", record.name),
        }
    }

    fn message(&self, state: &State) -> v1::Principal {
        match self {
            Self::Operator(record) => operator(state, record),
            Self::Service(record) => service(record),
        }
    }
}

fn owner((record, suspended): &(Arc<OwnerRecord>, bool)) -> v1::Owner {
    v1::Owner {
        name: record.name.to_string(),
        suspended: *suspended,
        description: record.description.to_string(),
        tenant: record.is_tenant.then_some(true),
    }
}

fn operator(state: &State, record: &OperatorRecord) -> v1::Principal {
    v1::Principal {
        kind: Some(v1::principal::Kind::Operator(operator_message(
            state, record,
        ))),
        key_thumbprints: record.keys.iter().map(ToString::to_string).collect(),
    }
}

pub(crate) fn operator_message(state: &State, record: &OperatorRecord) -> v1::Operator {
    let signed_in = record.signed_in.as_ref();
    let limit = |role| v1::RoleLimit {
        role: wire_role(role).into(),
        owners: (state
            .owner_limit(record, role)
            .iter()
            .map(ToString::to_string))
        .collect(),
    };
    let mut role_limits: Vec<_> = record.roles.iter().map(limit).collect();
    role_limits.retain(|limit| !limit.owners.is_empty());
    let owners: BTreeSet<_> = role_limits.iter().flat_map(|it| &it.owners).collect();
    v1::Operator {
        name: record.name.to_string(),
        roles: record
            .roles
            .iter()
            .map(|role| wire_role(role).into())
            .collect(),
        expires_at: record.expires_at,
        owners: owners.into_iter().cloned().collect(),
        platform: signed_in.map_or_else(String::new, |it| it.identity_provider.to_string()),
        role_limits: signed_in.map_or_else(Vec::new, |_| role_limits),
    }
}

fn service(record: &ServiceRecord) -> v1::Principal {
    v1::Principal {
        kind: Some(v1::principal::Kind::Service(v1::Service {
            name: record.name.to_string(),
            audiences: record.audiences.iter().map(ToString::to_string).collect(),
            introspection: introspection_messages::message(record.introspection),
        })),
        key_thumbprints: record.keys.iter().map(ToString::to_string).collect(),
    }
}

pub(crate) fn roles(wire: &[i32]) -> Result<Roles, Status> {
    wire.iter()
        .map(|role| match v1::Role::try_from(*role) {
            Ok(v1::Role::Registrar) => Ok(Role::Registrar),
            Ok(v1::Role::Responder) => Ok(Role::Responder),
            Ok(v1::Role::Keeper) => Ok(Role::Admin),
            Ok(v1::Role::Auditor) => Ok(Role::Auditor),
            Ok(v1::Role::Unspecified) | Err(_) => {
                Err(parse::invalid("roles", format!("{role} is not a role")))
            }
        })
        .collect()
}

pub(crate) const fn wire_role(role: Role) -> v1::Role {
    match role {
        Role::Registrar => v1::Role::Registrar,
        Role::Responder => v1::Role::Responder,
        Role::Admin => v1::Role::Keeper,
        Role::Auditor => v1::Role::Auditor,
    }
}

pub(super) fn service_spec(message: &v1::AddServiceRequest) -> Result<ServiceSpec, Status> {
    Ok(ServiceSpec {
        name: parse::field("name", &message.name)?,
        audiences: parse::list("audiences", &message.audiences)?,
        keys: parse::public_keys("public_keys", &message.public_keys)?,
        introspection: introspection_messages::read(message.introspection)?,
    })
}

pub(super) fn service_change(message: &v1::UpdateServiceRequest) -> Result<ServiceChange, Status> {
    let audiences = parse::list("audiences", &message.audiences)?;
    Ok(ServiceChange {
        name: parse::field("name", &message.name)?,
        audiences: Some(audiences).filter(|audiences: &Vec<_>| !audiences.is_empty()),
        keys: key_change(&message.added_public_keys, &message.removed_key_thumbprints)?,
        introspection: introspection_messages::read(message.introspection)?,
    })
}
