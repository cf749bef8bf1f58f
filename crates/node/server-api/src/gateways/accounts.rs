//! `ListAccounts` and `UpdateAccount`, and the accounts that gateways receive.

use chancery_authority::{
    AccountPhase, AccountPosition, AccountStep, AccountUpdate, Command, ConnectionRecord,
    MAX_CONNECTIONS, SealedSecret, State,
};
use chancery_server_listener::caller::Caller;
use chancery_server_replica::parse;
use chancery_wire::v1;
use tonic::Status;

use super::{Gateways, gateway_key, messages::spec_message, named_by_grants};

impl Gateways {
    pub(super) async fn accounts(
        &self,
        caller: &Caller,
        request: &v1::ListAccountsRequest,
    ) -> Result<v1::ListAccountsResponse, Status> {
        let read = |state: &State| {
            let records = match caller.identity.agent() {
                Some(agent) => named_by_grants(state, agent),
                None if request.connection.is_empty() => state.connections().cloned().collect(),
                None => Vec::from_iter(state.connection(&request.connection).cloned()),
            };
            (records, state.wall_clock_ms())
        };
        let ((mut records, now_ms), revision) =
            self.replica.read_after(&request.min_revision, read).await?;
        records.retain(|it| match request.connection.as_str() {
            "" => it.current.is_some(),
            name => it.name.as_str() == name,
        });
        let response = v1::ListAccountsResponse {
            consistency_token: self.replica.token_for(revision),
            is_supported: true,
            accounts: records
                .iter()
                .filter_map(|it| message(it, now_ms))
                .collect(),
            ..Default::default()
        };
        Ok(response)
    }

    pub(super) async fn change_account(
        &self,
        caller: &Caller,
        request: v1::UpdateAccountRequest,
    ) -> Result<v1::UpdateAccountResponse, Status> {
        gateway_key(&self.replica, caller)?;
        let step = request.step();
        let tokens = request.tokens.map(|it| SealedSecret {
            key_id: it.key_id,
            ciphertext: it.ciphertext.into(),
        });
        let command = Command::UpdateAccount(Box::new(AccountUpdate {
            connection: parse::field("connection", &request.connection)?,
            position: AccountPosition {
                sign_in: request.sign_in,
                generation: request.generation,
                attempt: request.attempt,
            },
            holder: request.holder,
            step: match step {
                v1::AccountStep::Claim => AccountStep::Claim,
                v1::AccountStep::Commit => AccountStep::Commit(parse::required("tokens", tokens)?),
                v1::AccountStep::Release => AccountStep::Release(request.wait_ms),
                v1::AccountStep::SignOut => AccountStep::SignOut,
                v1::AccountStep::Reseal => AccountStep::Reseal(parse::required("tokens", tokens)?),
                v1::AccountStep::Revoked => AccountStep::Close(true),
                v1::AccountStep::NotRevoked => AccountStep::Close(false),
                _ => return Err(parse::invalid("step", "expected a known step")),
            },
            detail: request.detail,
        }));
        let done = self.replica.command(caller, None, command).await?;
        let response = v1::UpdateAccountResponse {
            consistency_token: self.replica.token_for(done.revision),
            ..Default::default()
        };
        Ok(response)
    }
}

/// The accounts with their ciphertexts, for a gateway. Removed ones are limited in number, and the
/// rest follow as those are closed.
pub(super) fn with_ciphertexts(state: &State) -> Vec<v1::Account> {
    let (current, removed): (Vec<_>, Vec<_>) =
        state.accounts().partition(|it| it.current.is_some());
    let records = current
        .into_iter()
        .chain(removed.into_iter().take(MAX_CONNECTIONS));
    let messages = records.filter_map(|record| {
        let mut message = message(record, state.wall_clock_ms())?;
        if let (Some(sent), Some(stored)) = (&mut message.tokens, &record.account.as_ref()?.tokens)
        {
            sent.ciphertext = stored.ciphertext.to_vec();
        }
        Some(message)
    });
    messages.collect()
}

/// An account without its ciphertext.
fn message(record: &ConnectionRecord, now_ms: u64) -> Option<v1::Account> {
    let account = record.account.as_ref()?;
    let mut message = v1::Account {
        connection: record.name.to_string(),
        ..Default::default()
    };
    message.detail.clone_from(&account.detail);
    message.set_state(match account.phase {
        AccountPhase::Ready => v1::AccountState::SignedIn,
        AccountPhase::Claimed(_) => v1::AccountState::Refreshing,
        AccountPhase::SignedOut => v1::AccountState::SignInNeeded,
        AccountPhase::Revoked => v1::AccountState::Revoked,
        AccountPhase::NotRevoked => v1::AccountState::NotRevoked,
    });
    if account.is_overdue(now_ms) {
        message.set_state(v1::AccountState::SignInNeeded);
        "a gateway did not finish a refresh".clone_into(&mut message.detail);
    }
    message.sign_in = account.position.sign_in;
    message.generation = account.position.generation;
    message.attempt = account.position.attempt;
    message.tokens = account.tokens.as_ref().map(|it| v1::SealedSecret {
        key_id: it.key_id.clone(),
        ciphertext: Vec::new(),
    });
    message.until_ms = account.until_ms;
    message.changed_ms = account.changed_ms;
    message.removed = account.removed.clone().map(spec_message);
    Some(message)
}
