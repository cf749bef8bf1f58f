//! Answers `GET /NAME`, which `chancery connection test` sends. Nothing goes to the API.

use chancery_connection::{ConnectionTest, Refusal, has_credential};

use super::authenticate;
use crate::{connections::Connection, providers::Caller, shared::Shared};

/// Fetches and describes a new credential, or the cached one if the agent has just caused a fetch.
pub(super) async fn run(
    shared: &Shared,
    connection: &Connection,
    caller: &Caller<'_>,
) -> Result<ConnectionTest, Refusal> {
    let token = caller.token;
    authenticate::check_minted_for(token, connection)?;
    let _permit = shared
        .agents
        .of(token, &shared.connections.budgets)
        .open_stream()?;
    let Some(provider) = &connection.usable_secret()?.provider else {
        let issued = match has_credential(&connection.spec) {
            true => "the stored secret (not tried at the API)".to_owned(),
            false => "nothing (the connection has no secret)".to_owned(),
        };
        return Ok(ConnectionTest {
            issued,
            expires_in_seconds: None,
        });
    };
    provider.discard(token)?;
    let issued = provider.credential(caller).await?;
    if let Some(account) = provider.account.get() {
        account.require_signed_in()?;
    }
    let left = issued
        .answer
        .lifetime
        .saturating_sub(issued.requested_at.elapsed());
    Ok(ConnectionTest {
        issued: provider.describe(token)?,
        expires_in_seconds: Some(left.as_secs()),
    })
}
