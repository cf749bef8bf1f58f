//! Gateways that race to refresh one OAuth account, and the operator who signs in again when it is
//! lost. Gateways read from any node, however stale, and crash at every step.

use std::sync::Arc;

use chancery_authority::{
    ACCOUNT_PROVIDER, ACCOUNT_TOKENS_PREFIX, AccountPhase, AccountStep, AccountUpdate, Command,
    Connection, ConnectionRecord, Reason, SealedSecret,
};

use crate::{
    budgets::{GATEWAYS, connection_spec},
    client::Client,
    unreliable::{self, delay_sometimes, is_faulty},
};

const CONNECTION: &str = "notes";

/// The gateways must be registered.
pub fn start(client: &mut Client) {
    tokio::spawn(sign_in_when_stuck(client.another()));
    for gateway in 0..GATEWAYS {
        let mut client = client.another();
        tokio::spawn(async move {
            while client.board.is_before_healing() {
                client.rest(100..1_500).await;
                refresh(&mut client, gateway).await;
            }
        });
    }
}

/// It does not wait for a claim to be overdue, so sign-ins also race with late commits.
async fn sign_in_when_stuck(mut client: Client) {
    let mut previous = None;
    while client.board.is_before_healing() {
        let record = read(&mut client).await;
        if record == previous {
            let connection = Connection {
                spec: connection_spec(CONNECTION, ACCOUNT_PROVIDER),
                secret: Some(new_tokens(&mut client)),
            };
            let command = Command::PutConnection {
                connection: Box::new(connection),
                replaces: record.as_ref().map(|it| it.changed_at),
            };
            client.write(command, 3).await;
        }
        previous = record;
        client.rest(1_000..2_500).await;
    }
}

/// One refresh. Returning early is a crash, unless another gateway was first.
async fn refresh(client: &mut Client, gateway: usize) -> Option<()> {
    let record = read(client).await?;
    let account = record
        .account
        .as_ref()
        .filter(|it| it.phase == AccountPhase::Ready)?;
    let tokens = account.tokens.as_ref()?;
    let mut update = AccountUpdate {
        connection: record.name.clone(),
        position: account.position,
        holder: client.random.u64(..),
        step: AccountStep::Claim,
        detail: String::new(),
    };
    // The time to connect to the provider.
    client.rest(1..500).await;
    if is_faulty(client) {
        update.step = AccountStep::Reseal(tokens.clone());
        send(client, gateway, &update).await;
        return Some(());
    }
    let claimed = send(client, gateway, &update).await;
    if claimed == Some(false) || is_faulty(client) {
        return None;
    }
    update.step = if claimed.is_none() || is_faulty(client) {
        AccountStep::Release(0)
    } else {
        delay_sometimes(client).await;
        client.oracle.lock().refreshed(gateway, &tokens.ciphertext);
        client.rest(1..300).await;
        match is_faulty(client) {
            true => AccountStep::SignOut,
            false => AccountStep::Commit(next_tokens(client, tokens)),
        }
    };
    while client.board.is_before_healing() && !is_faulty(client) {
        if send(client, gateway, &update).await.is_some() {
            return Some(());
        }
        client.rest(50..500).await;
    }
    None
}

async fn read(client: &mut Client) -> Option<Arc<ConnectionRecord>> {
    unreliable::read(client, |state| state.connection(CONNECTION).cloned()).await?
}

/// Whether the step was applied, if the gateway learns that.
async fn send(client: &mut Client, gateway: usize, update: &AccountUpdate) -> Option<bool> {
    let command = Command::UpdateAccount(Box::new(update.clone()));
    unreliable::send(client, gateway, command, Reason::AccountChanged).await
}

fn new_tokens(client: &mut Client) -> SealedSecret {
    let mut bytes = ACCOUNT_TOKENS_PREFIX.to_vec();
    bytes.extend((0..32).map(|_| client.random.u8(..)));
    SealedSecret {
        key_id: "0123456789abcdef".into(),
        ciphertext: bytes.into(),
    }
}

/// Other tokens of the same sign-in.
fn next_tokens(client: &mut Client, previous: &SealedSecret) -> SealedSecret {
    let mut bytes = previous.ciphertext.to_vec();
    bytes.truncate(ACCOUNT_TOKENS_PREFIX.len() + 32);
    bytes.extend(client.random.u128(..).to_be_bytes());
    SealedSecret {
        key_id: previous.key_id.clone(),
        ciphertext: bytes.into(),
    }
}
