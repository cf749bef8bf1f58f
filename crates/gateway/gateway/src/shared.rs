//! The state that all of a gateway's requests and background tasks share.

use std::sync::Arc;

use chancery_client::{Client, Verifier};
use chancery_connection::GatewayStatus;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    Limits,
    agents::Agents,
    authorization::Authorizer,
    connections::Connections,
    dial::Dialer,
    held_calls::HeldCalls,
    peers::Peers,
    telemetry::{Gauges, Telemetry},
};

pub(crate) struct Shared {
    pub(crate) limits: Limits,
    pub(crate) client: Client,
    pub(crate) verifier: Verifier,
    pub(crate) authorizer: Authorizer,
    pub(crate) held_calls: HeldCalls,
    pub(crate) connections: Connections,
    pub(crate) agents: Agents,
    pub(crate) peers: Peers,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) telemetry: Arc<Telemetry>,
    /// The tasks that serve agents' connections and WebSockets. A drain waits for them.
    pub(crate) tasks: TaskTracker,
    /// Cancelled when the gateway stops accepting requests.
    pub(crate) draining: CancellationToken,
    /// Cancelled when the remaining connections must close.
    pub(crate) closing: CancellationToken,
}

impl Shared {
    pub(crate) fn status(&self) -> GatewayStatus {
        let mut status = self.connections.status();
        status.ready &= self.verifier.age().is_some() && !self.draining.is_cancelled();
        status
    }

    /// The current metrics, in Prometheus's text format.
    pub(crate) fn metrics(&self) -> String {
        self.telemetry.render(&Gauges {
            status: self.status(),
            lost_calls: self.verifier.lost_calls(),
            open_streams: self.agents.open_streams(),
            client_sockets: self.peers.count(),
            upstream_sockets: self.dialer.open_sockets(),
        })
    }
}
