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
use chancery_credential::{KeyThumbprint, Revision};
use chancery_server_listener::{
    caller::{Caller, refuse},
    scheduler::FairScheduler,
};
use chancery_server_replica::{Replica, feed::recent::Recent, parse};
use chancery_wire::v1::{self, gateway_service_server::GatewayService};
use futures::{Stream, TryStreamExt as _};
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
        "NOT_A_GATEWAY",
        format!(
            "{} is not a gateway, and only gateways may call this method",
            caller.identity
        ),
        "connect with a key that an admin has registered with `chancery gateway add`",
    )
}

impl Gateways {
    async fn commit(
        &self,
        caller: &Caller,
        meta: Option<v1::CommandMeta>,
        command: Command,
    ) -> Result<Option<v1::Committed>, Status> {
        let done = self.replica.command(caller, meta, command).await?;
        Ok(Some(self.replica.committed(&done)))
    }
}

#[tonic::async_trait]
impl GatewayService for Gateways {
    type WatchConfigurationStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchConfigurationResponse, Status>> + Send>>;
    type WatchConnectionsStream =
        Pin<Box<dyn Stream<Item = Result<v1::WatchConnectionsResponse, Status>> + Send>>;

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
        let committed = self.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutGatewayResponse { committed }))
    }

    async fn remove_gateway(
        &self,
        request: Request<v1::RemoveGatewayRequest>,
    ) -> Result<Response<v1::RemoveGatewayResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::RemoveGateway(parse::field("name", &message.name)?);
        let committed = self.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveGatewayResponse { committed }))
    }

    async fn put_connection(
        &self,
        request: Request<v1::PutConnectionRequest>,
    ) -> Result<Response<v1::PutConnectionResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::PutConnection {
            connection: Box::new(messages::read_connection(message.spec, message.secret)?),
            replaces: Some(Revision(message.replaces_revision)).filter(|revision| revision.0 != 0),
        };
        let committed = self.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutConnectionResponse { committed }))
    }

    async fn remove_connection(
        &self,
        request: Request<v1::RemoveConnectionRequest>,
    ) -> Result<Response<v1::RemoveConnectionResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = Command::RemoveConnection(parse::field("name", &message.name)?);
        let committed = self.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemoveConnectionResponse { committed }))
    }

    async fn put_recording(
        &self,
        request: Request<v1::PutRecordingRequest>,
    ) -> Result<Response<v1::PutRecordingResponse>, Status> {
        let (caller, message) = split(request)?;
        let settings = message
            .recording
            .ok_or_else(|| parse::invalid("recording", "the field is required"))?;
        let command = Command::PutRecording {
            connection: parse::field("connection", &message.connection)?,
            recording: chancery_authority::Recording {
                resources: settings.resources,
                paths: settings.paths,
                required: settings.required,
            },
        };
        let mut response = v1::PutRecordingResponse::default();
        response.committed = self.commit(&caller, message.meta, command).await?;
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
        let mut response = v1::PutRoutesResponse::default();
        response.committed = self.commit(&caller, message.meta, command).await?;
        Ok(Response::new(response))
    }

    async fn list_connections(
        &self,
        request: Request<v1::ListConnectionsRequest>,
    ) -> Result<Response<v1::ListConnectionsResponse>, Status> {
        let (caller, message) = split(request)?;
        self.list(&caller, &message).await.map(Response::new)
    }

    async fn watch_connections(
        &self,
        request: Request<v1::WatchConnectionsRequest>,
    ) -> Result<Response<Self::WatchConnectionsStream>, Status> {
        let (caller, _) = split(request)?;
        let stream = watch::configuration(self, caller, Vec::new()).await?;
        let stream = stream.map_ok(|message| message.registry.unwrap_or_default());
        Ok(Response::new(Box::pin(stream)))
    }

    async fn watch_configuration(
        &self,
        request: Request<v1::WatchConfigurationRequest>,
    ) -> Result<Response<Self::WatchConfigurationStream>, Status> {
        let (caller, message) = split(request)?;
        let stream = watch::configuration(self, caller, message.capabilities).await?;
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
