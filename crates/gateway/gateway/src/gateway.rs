//! Starts a gateway's parts, and shuts them down in order.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use chancery_client::{Client, Identity, Verifier, VerifierConfig};
use chancery_connection::tls;
use tokio::{net::TcpListener, task::JoinSet, time::timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};

use crate::{
    Config, Error, accounts, agents::Agents, authorization::Authorizer, connections::Connections,
    dial::Dialer, health, held_calls::HeldCalls, listener, peers::Peers, shared::Shared,
    telemetry::Telemetry, workers::Workers,
};

const SWEEP_INTERVAL: Duration = Duration::from_secs(5);
/// How long clients get to read the errors of the streams that a shutdown has cut.
const CUT_GRACE: Duration = Duration::from_millis(500);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// A gateway that has bound its addresses.
pub struct Gateway {
    shared: Arc<Shared>,
    acceptor: TlsAcceptor,
    workers: Workers,
    listener: (TcpListener, SocketAddr),
    health: Option<(TcpListener, SocketAddr)>,
}

impl Gateway {
    /// Reads the keys and certificates, and binds the addresses. It does not wait for the cluster.
    /// `client` must authenticate as a gateway, with `identity`.
    ///
    /// # Errors
    /// [`Error`].
    pub async fn bind(config: Config, client: Client, identity: &Identity) -> Result<Self, Error> {
        config.limits.check()?;
        let telemetry = Arc::new(Telemetry::new()?);
        let connections = Connections::new(config.sealing_keys.clone(), telemetry.clone())?;
        let dialer = Arc::new(Dialer::new(&config)?);
        let acceptor = TlsAcceptor::from(Arc::new(tls::server(identity).map_err(Error::setup)?));
        let listener = listen(config.listen).await?;
        let health = match config.health_listen {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let verifier = Verifier::follow(&client, VerifierConfig::default());
        verifier.connections_gate().set_enforced(true);
        let shared = Arc::new(Shared {
            limits: config.limits,
            authorizer: Authorizer::start(client.clone(), verifier.clone()),
            held_calls: HeldCalls::new(client.clone()),
            verifier,
            client,
            connections,
            agents: Agents::new(&config.limits),
            peers: Peers::new(config.limits.connections),
            dialer,
            telemetry,
            tasks: TaskTracker::new(),
            draining: CancellationToken::new(),
            closing: CancellationToken::new(),
        });
        // This also subscribes to the throttles, so that they are known before the first request.
        (shared.verifier).set_call_reporting(chancery_client::CallReporting::Each);
        shared.verifier.keep_reporting_open();
        Ok(Self {
            shared,
            acceptor,
            workers: Workers::start().map_err(Error::setup)?,
            listener,
            health,
        })
    }

    /// The address at which agents connect.
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.listener.1
    }

    /// The address of the health checks and metrics.
    #[must_use]
    pub fn health_address(&self) -> Option<SocketAddr> {
        self.health.as_ref().map(|(_, address)| *address)
    }

    /// Serves until `shutdown` completes. The gateway then stops accepting, waits up to
    /// [`crate::Limits::drain`] for open streams, cuts the rest, reports its last calls and returns its
    /// slices of budgets. `shutdown` returns a second future, which ends the wait early.
    ///
    /// # Errors
    /// None at present: once started, a gateway keeps running through every network failure.
    pub async fn serve(
        self,
        shutdown: impl Future<Output = impl Future<Output = ()> + Send> + Send,
    ) -> Result<(), Error> {
        let shared = self.shared;
        let mut background = JoinSet::new();
        let follower = shared.clone();
        background.spawn(async move {
            let gate = follower.verifier.connections_gate();
            follower.connections.follow(&follower.client, gate).await;
        });
        background.spawn(sweep(shared.clone()));
        let poller = shared.clone();
        background.spawn(async move { poller.held_calls.poll().await });
        background.spawn(maintain_accounts(shared.clone()));
        let leasing = AbortOnDropHandle::new(tokio::spawn(lease(shared.clone())));
        if let Some((listener, _)) = self.health {
            background.spawn(health::serve(listener, shared.clone()));
        }
        background.spawn(listener::serve(
            self.listener.0,
            self.acceptor,
            self.workers.rotation(),
            shared.clone(),
        ));
        let hurry = shutdown.await;

        let open_streams = shared.agents.open_streams();
        tracing::info!(open_streams, drain_timeout = ?shared.limits.drain, "shutting down");
        shared.draining.cancel();
        shared.tasks.close();
        let is_drained = tokio::select! {
            drained = timeout(shared.limits.drain, shared.tasks.wait()) => drained.is_ok(),
            () = hurry => false,
        };
        if !is_drained {
            let open_streams = shared.agents.open_streams();
            tracing::warn!(open_streams, "the drain has ended: cutting what is open");
        }
        shared.verifier.close().await;
        let _ = timeout(CUT_GRACE, shared.tasks.wait()).await;
        shared.closing.cancel();
        shared.tasks.wait().await;
        shared.connections.budgets.finish();
        let (calls, slices, ()) = tokio::join!(
            timeout(FLUSH_TIMEOUT, shared.verifier.flush_calls()),
            timeout(FLUSH_TIMEOUT, leasing),
            shared.connections.accounts.finish()
        );
        if calls.is_err() {
            tracing::warn!("no node accepted the last calls, so the call log lacks them");
        }
        if slices.is_err() {
            tracing::warn!("no node took back the slices of budgets, so they count as spent");
        }
        Ok(())
    }
}

async fn listen(address: SocketAddr) -> Result<(TcpListener, SocketAddr), Error> {
    let error = |cause| Error::Listen { address, cause };
    let listener = chancery_machine::listen(address).await.map_err(error)?;
    let bound = listener.local_addr().map_err(error)?;
    Ok((listener, bound))
}

async fn lease(shared: Arc<Shared>) {
    let (budgets, leases) = (
        &shared.connections.budgets,
        shared.telemetry.budget_leases(),
    );
    budgets.lease(&shared.client, leases).await;
}

async fn maintain_accounts(shared: Arc<Shared>) {
    let context = accounts::Context {
        client: shared.client.clone(),
        verifier: shared.verifier.clone(),
        dialer: shared.dialer.clone(),
        draining: shared.draining.clone(),
    };
    accounts::maintain(&shared.connections.accounts, Arc::new(context)).await;
}

async fn sweep(shared: Arc<Shared>) {
    loop {
        tokio::time::sleep(SWEEP_INTERVAL).await;
        shared.agents.sweep();
        shared.connections.sweep();
        shared.telemetry.upkeep();
        shared.connections.retry_unusable().await;
    }
}
