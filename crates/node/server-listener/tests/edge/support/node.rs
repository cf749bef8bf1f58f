//! A node's public listener, for tests.

use std::net::SocketAddr;
use std::sync::Arc;

use chancery_server_listener::caller::{Callers, Quotas, SharedAddresses};
use chancery_server_listener::listener::{Drained, Limits, Listener};
use chancery_server_listener::tls::{ServerIdentity, ServerTls};
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{
    Client, Credentials, FakeRegistry, ManualClock, Probe, ServerFiles, ServiceEvent, soon,
};

/// The time at which every test begins.
pub const NOW: u64 = 1_800_000_000;

#[derive(Default)]
pub struct Settings {
    pub limits: Limits,
    pub bounds: Quotas,
    pub shared_addresses: SharedAddresses,
}

pub struct Node {
    pub address: SocketAddr,
    pub registry: Arc<FakeRegistry>,
    pub clock: Arc<ManualClock>,
    pub callers: Callers,
    pub files: ServerFiles,
    pub identity: Arc<ServerIdentity>,
    pub answer: Arc<Notify>,
    pub stop: CancellationToken,
    events: mpsc::UnboundedReceiver<ServiceEvent>,
    serving: JoinHandle<Drained>,
}

impl Node {
    pub async fn start() -> Self {
        Self::with(Settings::default()).await
    }

    pub async fn with(settings: Settings) -> Self {
        let registry = Arc::new(FakeRegistry::default());
        let clock = Arc::new(ManualClock::at(NOW));
        let callers = Callers::new(
            registry.clone(),
            clock.clone(),
            settings.bounds,
            settings.shared_addresses,
            1,
        );
        let files = ServerFiles::new();
        let identity = ServerIdentity::load(files.paths()).unwrap();
        let tls = ServerTls::new(identity.clone()).unwrap();
        let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), tls, settings.limits)
            .await
            .unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, events) = mpsc::unbounded_channel();
        let answer = Arc::new(Notify::new());
        let probe = Probe {
            events: sender,
            answer: answer.clone(),
        };
        let service = tower::service_fn(move |request| probe.clone().serve(request));
        let stop = CancellationToken::new();
        let serving = tokio::spawn(listener.serve(service, callers.clone(), stop.clone()));
        Self {
            address,
            registry,
            clock,
            callers,
            files,
            identity,
            answer,
            stop,
            events,
            serving,
        }
    }

    /// Opens an HTTP/2 connection with the client certificate in `credentials`.
    pub async fn connect(&self, credentials: &Credentials) -> Client {
        soon(
            "a connection",
            Client::connect(self.address, Some(credentials)),
        )
        .await
        .unwrap()
    }

    /// A connection without a certificate, over HTTP/2.
    pub async fn connect_as_nobody(&self) -> Client {
        soon("a connection", Client::connect(self.address, None))
            .await
            .unwrap()
    }

    /// A connection without a certificate, from 127.0.0.`host`.
    pub async fn connect_as_nobody_from(&self, host: u8) -> Client {
        let from = [127, 0, 0, host].into();
        soon(
            "a connection",
            Client::connect_from(from, self.address, None),
        )
        .await
        .unwrap()
    }

    /// The next event of the service.
    pub async fn next(&mut self) -> ServiceEvent {
        soon("an event of the service", self.events.recv())
            .await
            .unwrap()
    }

    /// Whether no service event is queued. If one is, it is consumed.
    pub fn is_quiet(&mut self) -> bool {
        self.events.try_recv().is_err()
    }

    pub async fn reached(&mut self, caller: &str, path: &str) {
        assert_eq!(
            self.next().await,
            ServiceEvent::Reached(caller.to_owned(), path.to_owned())
        );
    }

    /// Stops the listener and waits for it.
    pub async fn drained(self) -> Drained {
        self.stop.cancel();
        soon("the listener to drain", self.serving).await.unwrap()
    }
}
