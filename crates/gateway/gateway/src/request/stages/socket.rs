//! An open WebSocket, whose messages go through the same stages as requests. They need no
//! credential, and the relay sends them.

use std::sync::Arc;

use crate::request::further_tokens::FurtherTokens;
use bytes::Bytes;
use chancery_client::Accepted;
use chancery_connection::Refusal;
use http::Uri;
use hyper::upgrade::OnUpgrade;

use super::{admitted::Admitted, classify::NoIds, state::Context};
use crate::{
    agents::Agent,
    body::Stream,
    budgets::Charge,
    metering::{Endpoint, Estimate},
    peers::Peer,
    recording::Summary,
    shared::Shared,
    upstream::Lease,
};

/// A handshake that the server has accepted.
pub(in crate::request) struct Upgraded {
    pub(in crate::request) socket: Socket,
    pub(in crate::request) agent: OnUpgrade,
    pub(in crate::request) server: OnUpgrade,
    pub(in crate::request) lease: Lease,
}

/// What a WebSocket's messages inherit from its handshake.
pub(in crate::request) struct Socket {
    pub(in crate::request) shared: Arc<Shared>,
    pub(in crate::request) token: Accepted,
    pub(in crate::request) agent: Arc<Agent>,
    pub(in crate::request) stream: Arc<Stream>,
    pub(in crate::request) host: String,
    /// Whether a token or money budget would have refused the handshake.
    pub(in crate::request) is_uncountable: bool,
    /// Whether this is the Responses API.
    pub(in crate::request) has_responses: bool,
    pub(super) peer: Arc<Peer>,
    pub(super) uri: Uri,
    pub(super) checks_messages: bool,
    pub(super) further: Option<FurtherTokens>,
}

impl Socket {
    /// Inspects and permits a message, and reserves for it. The estimate is empty unless it starts a
    /// response.
    pub(in crate::request) async fn admit(
        &self,
        payload: Bytes,
        endpoint: Endpoint<'static>,
        summary: &mut Summary,
    ) -> Result<(Charge, Estimate), Refusal> {
        let (shared, connection) = (&self.shared, &self.stream.connection);
        let context = Context::new(
            shared,
            connection,
            &self.peer,
            &self.token,
            self.further.as_ref(),
        );
        let admitted = Admitted::message(context, self, payload, endpoint)?;
        let inspected = admitted.inspect(&NoIds, summary).await?;
        let mut permitted = inspected.permit(summary).await?;
        permitted.observe(&NoIds, summary).await?;
        let (state, charge) = permitted.reserve(summary).await?.into_parts();
        Ok((charge, *state.estimate.unwrap_or_default()))
    }
}
