//! Authorization inside routes that are open to anyone. The OAuth endpoints identify the caller
//! from the contents of the request. The layer does not know that caller, so it neither counts nor
//! limits the refusals of these requests.

use std::sync::Arc;

use http::HeaderMap;
use tonic::Status;

use super::{
    Connection,
    identity::{Caller, Identity},
    layer::{authorize, not_in_table, reported},
    route::{Shape, route_of},
    user_agent::UserAgent,
};

impl Caller {
    /// Authorizes this caller for a gRPC method. `connection` includes the key of the request's
    /// client assertion, if there is one.
    ///
    /// # Errors
    /// The refusal that a call of the method would have.
    pub async fn authorized_for(
        &self,
        method: &'static str,
        connection: &Connection,
        headers: &HeaderMap,
    ) -> Result<Self, Status> {
        let route = route_of(method).ok_or_else(|| not_in_table(method))?;
        self.check_rejections_of(connection)?;
        let shared = self.authorization.shared();
        let authorised_at = shared.registry.revision();
        let authorization = authorize(route, connection, UserAgent::of(headers))
            .await
            .map_err(|refusal| reported(shared, route, connection, refusal))?;
        if connection.asserted.is_some() {
            self.charge_to(authorization.identity(), connection)?;
        }
        Ok(Self {
            identity: authorization.identity().clone(),
            evidence: connection.evidence(route),
            certified: connection.certified_for(route).cloned(),
            authorised_at,
            authorization: Arc::new(authorization),
            ..self.clone()
        })
    }

    /// Moves this OAuth request from the quota of its address to the quota of `client`, which it
    /// has authenticated as. The connection stays in its current quota, because a proxy may use it
    /// for many clients.
    ///
    /// # Errors
    /// `TOO_MANY_IN_FLIGHT`.
    pub fn charge_to(&self, client: &Identity, connection: &Connection) -> Result<(), Status> {
        let mut slots = self.authorization.form_slots.lock();
        if slots.take().is_some() {
            let shared = self.authorization.shared();
            *slots = Some(shared.take_slots(client, connection, Shape::Form)?);
        }
        Ok(())
    }

    /// Refuses a request while its principal has too many rejections. Unauthenticated requests are
    /// counted by address.
    ///
    /// # Errors
    /// `TOO_MANY_REJECTIONS`.
    pub fn check_rejections_of(&self, connection: &Connection) -> Result<(), Status> {
        let shared = self.authorization.shared();
        let quota_key = shared.quota_key(connection);
        shared.rejections.check(&quota_key).map_err(Status::from)
    }

    /// Counts a refusal against the request's principal, or against its address if it is
    /// unauthenticated.
    pub fn count_refusal_of(&self, connection: &Connection, refusal: &Status) {
        let shared = self.authorization.shared();
        let quota_key = shared.quota_key(connection);
        if !super::rejections::is_about_tenant(refusal) {
            shared.rejections.count(&quota_key, refusal.code());
        }
    }
}
