//! OAuth accounts. Unlike a provider's other credentials, an account's token belongs to the
//! connection: all agents and all gateways share it, and it comes only from the cluster.
//!
//! ```text
//! node ─► Accounts::update ─► view ─► account: the token for a request
//!   ▲                          └────► maintain ─► refresh, revoke ─► endpoint
//!   └──────────────── claim, commit ───────────────┘
//! ```

mod account;
mod endpoint;
mod generation;
mod refresh;
mod revoke;
mod view;

use std::{collections::HashMap, sync::Arc, time::Duration};

use chancery_client::{Client, Verifier, reasons, v1};
use chancery_connection::{
    SealingKey,
    account::{Binding, now_ms},
};
use parking_lot::Mutex;
use tokio::{
    sync::Notify,
    time::{sleep, timeout},
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

pub(crate) use self::account::{Account, sign_in_needed};
use crate::{dial::Dialer, telemetry::Telemetry};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// The minimum time between two attempts of this gateway for one account.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(crate) struct Accounts {
    by_name: Mutex<HashMap<String, Arc<Account>>>,
    wake: Arc<Notify>,
    /// The refreshes and revocations in progress. No request owns them.
    tasks: TaskTracker,
}

impl Accounts {
    pub(crate) fn get(&self, name: &str) -> Option<Arc<Account>> {
        self.by_name.lock().get(name).cloned()
    }

    /// Takes over the accounts that a node has sent.
    pub(crate) fn update(
        &self,
        registry: &v1::WatchConnectionsResponse,
        records: &[v1::Account],
        keys: &[SealingKey],
        telemetry: &Telemetry,
    ) {
        let mut next = HashMap::new();
        for record in records {
            let name = &record.connection;
            let mut specs = registry
                .connections
                .iter()
                .flat_map(|it| &it.spec)
                .chain(&record.removed);
            let Some(spec) = specs.find(|it| it.name == *name) else {
                continue;
            };
            let account = self
                .get(name)
                .unwrap_or_else(|| Arc::new(Account::new(name, self.wake.clone(), telemetry)));
            account.update(
                record,
                Binding::of(&registry.trust_domain, spec, record),
                keys,
            );
            next.insert(name.clone(), account);
        }
        let mut by_name = self.by_name.lock();
        for (name, account) in &*by_name {
            if !next.contains_key(name) {
                account.sign_in_gauge.set(0.0);
            }
        }
        *by_name = next;
        self.wake.notify_one();
    }

    /// Waits for the refreshes in progress. Exiting during one would lose its account.
    pub(crate) async fn finish(&self) {
        self.tasks.close();
        if !self.tasks.is_empty() {
            tracing::info!("waiting for refreshes of accounts");
        }
        if timeout(endpoint::REFRESH_TIMEOUT, self.tasks.wait())
            .await
            .is_err()
        {
            tracing::error!("a refresh has not finished, so its account may need a new sign-in");
        }
    }
}

/// The parts of the gateway that refreshes and revocations use.
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) verifier: Verifier,
    pub(crate) dialer: Arc<Dialer>,
    pub(crate) draining: CancellationToken,
}

/// Starts each refresh and revocation when it is due, until the gateway drains.
pub(crate) async fn maintain(accounts: &Accounts, context: Arc<Context>) {
    while !context.draining.is_cancelled() {
        // A gateway that is cut off from the cluster could not commit.
        let is_connected = context.verifier.age().is_some();
        for account in accounts.by_name.lock().values() {
            let (view, now_ms) = (account.view(), now_ms());
            let needs_sign_in =
                view.record.removed.is_none() && view.sign_in_cause(now_ms).is_some();
            account.sign_in_gauge.set(u8::from(needs_sign_in));
            if let Some(previous) = account.superseded.lock().take() {
                let revocation = revoke::superseded(context.clone(), previous);
                accounts.tasks.spawn(revocation);
            }
            if is_connected
                && view.is_due(now_ms)
                && let Ok(mut failures) = account.failures.clone().try_lock_owned()
            {
                let (context, account) = (context.clone(), account.clone());
                accounts.tasks.spawn(async move {
                    let result = match view.record.removed {
                        Some(_) => revoke::run(&context, &view, *failures).await,
                        None => refresh::run(&context, &view, &account.meters).await,
                    };
                    *failures = if result.is_ok() {
                        0
                    } else {
                        failures.saturating_add(1)
                    };
                    account.note_attempt(result);
                    let pause = PAUSE * 2_u32.pow(u32::min(*failures, 4));
                    context.draining.run_until_cancelled(sleep(pause)).await;
                });
            }
        }
        let _ = timeout(CHECK_INTERVAL, accounts.wake.notified()).await;
    }
}

/// Repeats a step until the cluster has applied it, or the account has moved on.
async fn settle(context: &Context, request: v1::UpdateAccountRequest) {
    while let Err(error) = context.client.send(request.clone()).await {
        if error.reason() == Some(reasons::ACCOUNT_CHANGED) {
            return;
        }
        tracing::warn!(connection = request.connection, %error, "cannot update an account; trying again");
        sleep(PAUSE).await;
    }
}
