//! The state of OAuth accounts, and the outcome of revoking one.

use std::{fmt, time::Duration};

use chancery_client::{
    Client,
    v1::{self, AccountState},
};
pub use chancery_connection::account::has_account;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::Failure;

const REVOCATION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The account of `connection`, or all accounts if it is empty.
pub async fn list(
    client: &Client,
    connection: &str,
    min_revision: &str,
) -> Result<v1::ListAccountsResponse, Failure> {
    let mut request = v1::ListAccountsRequest::default();
    connection.clone_into(&mut request.connection);
    min_revision.clone_into(&mut request.min_revision);
    Ok(client.send(request).await?)
}

/// What became of a removed connection's tokens at its provider.
#[derive(Debug, Serialize)]
pub struct Revocation {
    /// `revoked`, `not revoked`, `pending` or `unknown`.
    pub result: &'static str,
    pub detail: String,
}

impl Revocation {
    /// Waits for a gateway's report. `None` if the connection had no account.
    pub async fn wait(client: &Client, connection: &str) -> Option<Self> {
        let deadline = Instant::now() + REVOCATION_TIMEOUT;
        let see = format!("see `chancery history --about connection:{connection}`");
        let (result, detail) = loop {
            let Ok(mut listed) = list(client, connection, "").await else {
                break (
                    "unknown",
                    format!("no node answered; if it had an account, {see}"),
                );
            };
            let account = listed.accounts.pop()?;
            match account.state() {
                AccountState::Revoked => break ("revoked", account.detail),
                AccountState::NotRevoked => break ("not revoked", account.detail),
                _ if Instant::now() >= deadline => {
                    break ("pending", format!("gateways keep trying for a day; {see}"));
                }
                _ => sleep(POLL_INTERVAL).await,
            }
        };
        Some(Self { result, detail })
    }
}

impl fmt::Display for Revocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "tokens at the provider: {}", self.result)?;
        if !self.detail.is_empty() {
            write!(f, " ({})", self.detail)?;
        }
        Ok(())
    }
}
