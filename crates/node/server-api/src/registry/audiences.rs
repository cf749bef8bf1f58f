//! `AudienceService`: the signing algorithm and status list setting of each audience.

use chancery_authority::{AudienceRecord, Command, State};
use chancery_server_replica::{Replica, parse};
use chancery_wire::api::{self, audience_service_server::AudienceService};
use tonic::{Request, Response, Status};

use crate::split;

/// The `AudienceService` of a node.
pub(crate) struct Audiences {
    pub replica: Replica,
}

#[tonic::async_trait]
impl AudienceService for Audiences {
    async fn put(
        &self,
        request: Request<api::PutAudienceRequest>,
    ) -> Result<Response<api::PutAudienceResponse>, Status> {
        let (caller, message) = split(request)?;
        let command = match message.change {
            Some(change) => changed(&change)?,
            None => chosen(&parse::required("settings", message.settings)?)?,
        };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(api::PutAudienceResponse { committed }))
    }

    async fn list(
        &self,
        request: Request<api::ListAudiencesRequest>,
    ) -> Result<Response<api::ListAudiencesResponse>, Status> {
        let message = request.into_inner();
        let list = |state: &State| state.audiences().map(settings).collect();
        let (audiences, revision) = self.replica.read_after(&message.min_revision, list).await?;
        Ok(Response::new(api::ListAudiencesResponse {
            consistency_token: self.replica.token_for(revision),
            audiences,
        }))
    }

    async fn remove(
        &self,
        request: Request<api::RemoveAudienceRequest>,
    ) -> Result<Response<api::RemoveAudienceResponse>, Status> {
        let (caller, message) = split(request)?;
        let audience = parse::field("audience", &message.audience)?;
        let command = Command::RemoveAudience(audience);
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(api::RemoveAudienceResponse { committed }))
    }
}

fn changed(change: &api::AudienceChange) -> Result<Command, Status> {
    let algorithm = Some(&*change.algorithm).filter(|algorithm| !algorithm.is_empty());
    if algorithm.is_none() && change.status_list.is_none() {
        return Err(parse::invalid(
            "change",
            "no setting to change is specified",
        ));
    }
    Ok(Command::PutAudience {
        audience: parse::field("change.audience", &change.audience)?,
        algorithm: algorithm
            .map(|algorithm| parse::field("change.algorithm", algorithm))
            .transpose()?,
        status_list: change.status_list,
    })
}

fn chosen(settings: &api::AudienceSettings) -> Result<Command, Status> {
    if settings.status_list {
        let why = "set `change.status_list` instead; the `change` field supersedes `settings`";
        return Err(parse::invalid("settings.status_list", why));
    }
    Ok(Command::PutAudience {
        audience: parse::field("settings.audience", &settings.audience)?,
        algorithm: Some(parse::field("settings.algorithm", &settings.algorithm)?),
        status_list: None,
    })
}

fn settings(record: &AudienceRecord) -> api::AudienceSettings {
    api::AudienceSettings {
        audience: record.audience.to_string(),
        algorithm: record.algorithm.to_string(),
        status_list: record.status_list,
    }
}
