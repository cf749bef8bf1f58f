//! `GatewayService`: gateways, connections, and waiting until gateways enforce a change.

mod accounts;
mod enforcement;
mod list;
pub(crate) mod messages;
mod requirements;
mod streams;
mod watch;

use std::{pin::Pin, sync::Arc};

use chancery_authority::{Command, GatewaySpec};
use chancery_credential::{ConnectionName, KeyThumbprint, Revision};
use chancery_server_listener::{
    caller::{Caller, refuse},
    scheduler::FairScheduler,
};
use chancery_server_replica::{Replica, feed::recent::Recent, parse};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, gateway_service_server::GatewayService},
};
use futures::Stream;
use tonic::{Code, Request, Response, Status};

pub(crate) use self::list::named_by_grants;
use crate::{split, tokens::Tokens};

/// The `GatewayService` of a node.
pub(crate) struct Gateways {
    pub replica: Replica,
    pub scheduler: FairScheduler,
    pub tokens: Tokens,
    pub latest: Arc<watch::Latest>,
    pub recent: Arc<Recent>,
}

/// Returns the caller's key, or `NOT_A_GATEWAY` unless it is a gateway's. The route table alone
/// would admit any service.
pub(crate) fn gateway_key(replica: &Replica, caller: &Caller) -> Result<KeyThumbprint, Status> {
    let directory = replica.consensus.directory();
    let is_gateway = |key: &KeyThumbprint| {
        directory
            .principal(key)
            .is_some_and(|record| record.is_gateway())
    };
    let key = caller.evidence.key().copied().filter(is_gateway);
    key.ok_or_else(|| not_a_gateway(caller))
}

fn not_a_gateway(caller: &Caller) -> Status {
    refuse(
        Code::PermissionDenied,
        ReasonCode::NOT_A_GATEWAY,
        format!(
            "{} is not a gateway, and only gateways may call this method",
            caller.identity
        ),
        "connect with a key that an admin has registered with `chancery gateway add`",
    )
}

impl Gateways {
    /// Refuses to replace a connection that states its kind. The state machine refuses any revision
    /// but the current one, so only that one needs to be checked.
    async fn refuse_to_drop_api_kind(
        &self,
        name: &ConnectionName,
        replaces: u64,
    ) -> Result<(), Status> {
        let stated_kind = || {
            self.replica.consensus.read_state(|state| {
                let record = state.connection(name.as_str());
                let record = record.filter(|record| record.changed_at.0 >= replaces)?;
                Some(
                    record
                        .current
                        .as_ref()
                        .and_then(|current| current.spec.api_kind),
                )
            })
        };
        match self.replica.find(stated_kind).await?.flatten() {
            None => Ok(()),
            Some(kind) => Err(refuse(
                Code::FailedPrecondition,
                ReasonCode::CONNECTION_INVALID,
                format!(
                    "connection {name} has the API kind `{kind}`, which this request would remove"
                ),
                "set `spec.api_kind` or `may_unset_api_kind`",
            )),
        }
    }
}

#[tonic::async_trait]
impl GatewayService for Gateways {
    type WatchConfigurationStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchConfigurationResponse, Status>> + Send>>;

    async fn put_gateway(
        &self,
        request: Request<v1::PutGatewayRequest>,
    ) -> Result<Response<v1::PutGatewayResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::PutGateway(GatewaySpec {
            name: parse::field("name", &message.name)?,
            keys: parse::public_keys("public_keys", &message.public_keys)?,
            addresses: message.addresses,
        });
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutGatewayResponse { committed }))
    }

    async fn remove_gateway(
        &self,
        request: Request<v1::RemoveGatewayRequest>,
    ) -> Result<Response<v1::RemoveGatewayResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::RemoveGateway(parse::field("name", &message.name)?);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveGatewayResponse { committed }))
    }

    async fn put_connection(
        &self,
        request: Request<v1::PutConnectionRequest>,
    ) -> Result<Response<v1::PutConnectionResponse>, Status> {
        let (caller, message) = split(request)?;
        let may_unset_api_kind = message.may_unset_api_kind();
        let connection = Box::new(messages::read_connection(message.spec, message.secret)?);
        if connection.spec.api_kind.is_none()
            && !may_unset_api_kind
            && message.replaces_revision != 0
        {
            self.refuse_to_drop_api_kind(&connection.spec.name, message.replaces_revision)
                .await?;
        }
        let command = Command::PutConnection {
            connection,
            replaces: Some(Revision(message.replaces_revision)).filter(|revision| revision.0 != 0),
        };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutConnectionResponse { committed }))
    }

    async fn remove_connection(
        &self,
        request: Request<v1::RemoveConnectionRequest>,
    ) -> Result<Response<v1::RemoveConnectionResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::RemoveConnection(parse::field("name", &message.name)?);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveConnectionResponse { committed }))
    }

    async fn put_recording(
        &self,
        request: Request<v1::PutRecordingRequest>,
    ) -> Result<Response<v1::PutRecordingResponse>, Status> {
        let (caller, message) = split(request)?;
        let settings = parse::required("recording", message.recording)?;
        let command = Command::PutRecording {
            connection: parse::field("connection", &message.connection)?,
            recording: chancery_authority::Recording {
                resources: settings.resources,
                paths: settings.paths,
                required: true,
            },
        };
        let response = v1::PutRecordingResponse {
            committed: self.replica.commit(&caller, message.meta, command).await?,
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn put_routes(
        &self,
        request: Request<v1::PutRoutesRequest>,
    ) -> Result<Response<v1::PutRoutesResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::PutRoutes {
            connection: parse::field("connection", &message.connection)?,
            routes: message.routes,
        };
        let response = v1::PutRoutesResponse {
            committed: self.replica.commit(&caller, message.meta, command).await?,
            ..Default::default()
        };
        Ok(Response::new(response))
    }

    async fn list_connections(
        &self,
        request: Request<v1::ListConnectionsRequest>,
    ) -> Result<Response<v1::ListConnectionsResponse>, Status> {
        let (caller, message) = split(request)?;
        self.list(&caller, &message).await.map(Response::new)
    }

    async fn watch_configuration(
        &self,
        request: Request<v1::WatchConfigurationRequest>,
    ) -> Result<Response<Self::WatchConfigurationStream>, Status> {
        let (caller, message) = split(request)?;
        let stream = watch::configuration(self, caller, &message.capabilities).await?;
        Ok(Response::new(Box::pin(stream)))
    }

    async fn list_requirements(
        &self,
        request: Request<v1::ListRequirementsRequest>,
    ) -> Result<Response<v1::ListRequirementsResponse>, Status> {
        let (caller, message) = split(request)?;
        self.requirements(&caller, &message)
            .await
            .map(Response::new)
    }

    async fn list_accounts(
        &self,
        request: Request<v1::ListAccountsRequest>,
    ) -> Result<Response<v1::ListAccountsResponse>, Status> {
        let (caller, message) = split(request)?;
        self.accounts(&caller, &message).await.map(Response::new)
    }

    async fn update_account(
        &self,
        request: Request<v1::UpdateAccountRequest>,
    ) -> Result<Response<v1::UpdateAccountResponse>, Status> {
        let (caller, message) = split(request)?;
        self.change_account(&caller, message)
            .await
            .map(Response::new)
    }

    async fn mint_assertion(
        &self,
        request: Request<v1::MintAssertionRequest>,
    ) -> Result<Response<v1::MintAssertionResponse>, Status> {
        let (caller, message) = split(request)?;
        let assertion = self.tokens.assertion_for(&caller, &message.token).await?;
        Ok(Response::new(v1::MintAssertionResponse { assertion }))
    }

    async fn authorize_streams(
        &self,
        request: Request<v1::AuthorizeStreamsRequest>,
    ) -> Result<Response<v1::AuthorizeStreamsResponse>, Status> {
        let (caller, message) = split(request)?;
        self.authorize(&caller, &message).await.map(Response::new)
    }

    async fn await_gateways(
        &self,
        request: Request<v1::AwaitGatewaysRequest>,
    ) -> Result<Response<v1::AwaitGatewaysResponse>, Status> {
        let response = enforcement::await_gateways(&self.replica, request.into_inner());
        response.await.map(Response::new)
    }
}
