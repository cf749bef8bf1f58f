//! `GatewayService`: gateways, connections, and waiting until gateways enforce a change.

mod enforcement;
mod list;
mod messages;
mod watch;

use std::pin::Pin;

use chancery_authority::{Command, GatewaySpec};
use chancery_credential::Revision;
use chancery_server_listener::{caller::Caller, scheduler::FairScheduler};
use chancery_server_replica::{Replica, parse};
use chancery_wire::v1::{self, gateway_service_server::GatewayService};
use futures::Stream;
use tonic::{Request, Response, Status};

use crate::split;

/// The `GatewayService` of a node.
pub(crate) struct Gateways {
    pub replica: Replica,
    pub scheduler: FairScheduler,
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
            replaces: Some(Revision(message.replaces_revision)).filter(|it| it.0 != 0),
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
        let stream = watch::connections(self.replica.clone(), caller).await?;
        Ok(Response::new(Box::pin(stream)))
    }

    async fn await_gateways(
        &self,
        request: Request<v1::AwaitGatewaysRequest>,
    ) -> Result<Response<v1::AwaitGatewaysResponse>, Status> {
        let response = enforcement::await_gateways(&self.replica, request.into_inner());
        response.await.map(Response::new)
    }
}
