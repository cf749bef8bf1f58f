//! The cluster's connections, with their decrypted secrets and their budgets.

pub(crate) mod github_nodes;
mod table;

use std::{path::PathBuf, sync::Arc, time::Duration};

use chancery_client::{Client, PolicyGate, reasons, v1};
use chancery_connection::{GatewayStatus, Refusal, SealingKey, configuration_request};
use chancery_credential::Revision;
use futures::TryStreamExt as _;
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep, sleep_until, timeout},
};

use self::table::Table;
pub(crate) use self::table::{Connection, Secret, Upstream};
use crate::{
    Error,
    accounts::Accounts,
    budgets::Budgets,
    mcp::SessionKeys,
    read_sealing_keys,
    refusals::{NOT_READY, UNKNOWN_CONNECTION},
    telemetry::Telemetry,
};

/// How long a request waits for a connection that is newer than the table.
const CATCH_UP: Duration = Duration::from_secs(2);
/// How long the verifier may wait for an announced change to arrive before the node's
/// stream is reopened. A node delays a change by up to 250 ms.
const STALLED_AFTER: Duration = Duration::from_millis(500);
const FIRST_MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(1);
/// Limits how often the sealing keys are read from disk, which any unauthenticated status request
/// triggers.
const MIN_READ_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Connections {
    table: watch::Sender<Table>,
    pub(crate) budgets: Budgets,
    pub(crate) accounts: Accounts,
    /// Locked while the next table is built.
    sources: Mutex<Sources>,
    directory: PathBuf,
    telemetry: Arc<Telemetry>,
}

/// What the table is built from.
struct Sources {
    keys: Vec<SealingKey>,
    keys_read_at: Instant,
    key_problem: Option<String>,
    latest: Option<v1::WatchConnectionsResponse>,
    requirements: Vec<v1::ConnectionRequirements>,
    accounts: Vec<v1::Account>,
}

impl Connections {
    pub(crate) fn new(directory: PathBuf, telemetry: Arc<Telemetry>) -> Result<Self, Error> {
        let keys = read_sealing_keys(&directory)?;
        Ok(Self {
            table: watch::Sender::new(Table::default().next(None, &[], &keys, &telemetry)),
            budgets: Budgets::default(),
            accounts: Accounts::default(),
            sources: Mutex::new(Sources {
                keys,
                keys_read_at: Instant::now(),
                key_problem: None,
                latest: None,
                requirements: Vec::new(),
                accounts: Vec::new(),
            }),
            directory,
            telemetry,
        })
    }

    pub(crate) fn get(&self, name: &str) -> Option<Arc<Connection>> {
        self.table.borrow().connections.get(name).cloned()
    }

    /// Waits briefly for a connection, unless the table is at least as new as the token.
    pub(crate) async fn wait_for(
        &self,
        name: &str,
        token: Revision,
    ) -> Result<Arc<Connection>, Refusal> {
        let is_settled = |table: &Table| {
            table.connections.contains_key(name)
                || table.state.is_some_and(|it| it.revision >= token)
        };
        let mut tables = self.table.subscribe();
        // After a timeout, the table answers as it is.
        let _ = timeout(CATCH_UP, tables.wait_for(is_settled)).await.is_ok();
        self.get(name)
            .ok_or_else(|| match self.table.borrow().state {
                Some(_) => UNKNOWN_CONNECTION.because(format!(
                    "there is no connection `{name}`: see `chancery connection list`"
                )),
                None => {
                    NOT_READY.because("the gateway has not received the connections yet: try again")
                }
            })
    }

    pub(crate) fn session_keys(&self) -> Arc<SessionKeys> {
        self.table.borrow().session_keys.clone()
    }

    /// The status of the connection table. Its `ready` says only whether a node has sent the
    /// connections.
    pub(crate) fn status(&self) -> GatewayStatus {
        self.table.borrow().status()
    }

    /// Forgets the short-lived credentials that are no longer used.
    pub(crate) fn sweep(&self) {
        let all: Vec<_> = self.table.borrow().connections.values().cloned().collect();
        let providers = all
            .iter()
            .filter_map(|connection| connection.secret.as_ref()?.provider.as_ref());
        providers.for_each(|provider| provider.sweep());
    }

    pub(crate) fn has_no_usable_secret(&self) -> bool {
        self.table.borrow().has_no_usable_secret()
    }

    /// Watches the connections for changes, and reconnects whenever the stream fails. It never
    /// returns.
    pub(crate) async fn follow(&self, client: &Client, gate: &PolicyGate) {
        let (mut pause, mut last_problem) = (MIN_PAUSE, String::new());
        loop {
            // The first message is a full, current snapshot and may be large, so it gets more time.
            let mut stalled_after = FIRST_MESSAGE_TIMEOUT;
            let problem = match client.send(configuration_request()).await {
                Ok(mut stream) => loop {
                    let message = tokio::select! {
                        biased;
                        message = stream.try_next() => message,
                        () = gate.overdue(stalled_after) => {
                            break "the node did not send the latest change".to_owned();
                        }
                    };
                    match message {
                        Ok(Some(message)) => self.configure(message).await,
                        Ok(None) => break "the node ended the stream".to_owned(),
                        Err(status) => break status.message().to_owned(),
                    }
                    gate.set_applied(self.table.borrow().state);
                    (pause, stalled_after) = (MIN_PAUSE, STALLED_AFTER);
                    last_problem.clear();
                },
                Err(error) if error.reason() == Some(reasons::UNKNOWN_KEY) => {
                    "this gateway's key is not registered: run `chancery gateway add`".to_owned()
                }
                Err(error) => error.to_string(),
            };
            if problem != last_problem {
                tracing::warn!(problem, "cannot follow the connections; trying again");
                last_problem = problem;
            }
            sleep(pause).await;
            pause = MAX_PAUSE.min(pause * 2);
        }
    }

    async fn configure(&self, configuration: v1::WatchConfigurationResponse) {
        let Some(message) = &configuration.registry else {
            return;
        };
        let mut sources = self.sources.lock().await;
        if !self.table.borrow().is_superseded_by(message) {
            return;
        }
        let ids: Vec<String> = sources.keys.iter().map(|key| key.public().id()).collect();
        let is_missing = |secret: &v1::SealedSecret| !ids.contains(&secret.key_id);
        let lacks_key = (message.connections.iter().flat_map(|it| &it.secret))
            .chain(configuration.accounts.iter().flat_map(|it| &it.tokens))
            .any(is_missing);
        if lacks_key {
            self.read_keys(&mut sources).await;
        }
        let (count, budgets) = (message.connections.len(), message.budgets.len());
        tracing::info!(count, budgets, "received the connections");
        // Update the budgets first, so that no request finds a connection without its budgets.
        self.budgets.update(&configuration, &self.telemetry);
        sources.requirements = configuration.requirements;
        sources.accounts = configuration.accounts;
        sources.latest = configuration
            .registry
            .map(|message| v1::WatchConnectionsResponse {
                budgets: Vec::new(),
                ..message
            });
        self.publish(&sources);
    }

    /// Reads the sealing keys again. Concurrent callers share one read.
    pub(crate) async fn reload_keys(&self) {
        let asked_at = Instant::now();
        let mut sources = self.sources.lock().await;
        if sources.keys_read_at > asked_at {
            return;
        }
        sleep_until(sources.keys_read_at + MIN_READ_INTERVAL).await;
        if self.read_keys(&mut sources).await {
            self.publish(&sources);
        }
    }

    /// Reloads the sealing keys if any secret could not be decrypted.
    pub(crate) async fn retry_unusable(&self) {
        if !self.status().unusable_revisions.is_empty() {
            self.reload_keys().await;
        }
    }

    /// Returns whether the keys have changed. They stay as they are if the directory is unreadable.
    async fn read_keys(&self, sources: &mut Sources) -> bool {
        let (directory, started) = (self.directory.clone(), Instant::now());
        let read = tokio::task::spawn_blocking(move || read_sealing_keys(&directory)).await;
        sources.keys_read_at = started;
        match read.unwrap_or_else(|error| Err(Error::setup(error))) {
            Ok(keys) => {
                sources.key_problem = None;
                let previous = std::mem::replace(&mut sources.keys, keys);
                let previous = previous.iter().map(SealingKey::public);
                !previous.eq(sources.keys.iter().map(SealingKey::public))
            }
            Err(error) => {
                if sources.key_problem.replace(error.to_string()) != sources.key_problem {
                    tracing::warn!(%error, "keeping the sealing keys that were read earlier");
                }
                false
            }
        }
    }

    fn publish(&self, sources: &Sources) {
        let next = (self.table.borrow()).next(
            sources.latest.as_ref(),
            &sources.requirements,
            &sources.keys,
            &self.telemetry,
        );
        if let Some(registry) = &sources.latest {
            self.accounts
                .update(registry, &sources.accounts, &sources.keys, &self.telemetry);
        }
        next.attach(&self.accounts);
        self.table.send_replace(next);
    }
}

#[cfg(test)]
impl Connections {
    pub(crate) async fn update(&self, message: v1::WatchConnectionsResponse) {
        self.configure(v1::WatchConfigurationResponse {
            registry: Some(message),
            ..Default::default()
        })
        .await;
    }
}

#[cfg(test)]
pub(crate) mod tests;
