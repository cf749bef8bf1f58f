//! OAuth accounts, in commands and in rows.

use chancery_authority::{Account, AccountPhase, AccountPosition, AccountStep, AccountUpdate};
use chancery_wire::log::{self as pb, account::Phase, update_account::Step};

use super::{
    Undecodable,
    gateway::{connection_spec, read_connection, read_sealed_secret, sealed_secret},
    raft::required,
    scalar::{parse, text},
};

pub(super) fn update(update: &AccountUpdate) -> pb::UpdateAccount {
    let AccountUpdate {
        connection,
        position,
        holder,
        step,
        detail,
    } = update;
    pb::UpdateAccount {
        connection: text(connection),
        position: Some(position_message(*position)),
        holder: *holder,
        detail: detail.clone(),
        step: Some(match step {
            AccountStep::Claim => Step::Claim(pb::Nothing {}),
            AccountStep::Commit(tokens) => Step::Commit(sealed_secret(tokens)),
            AccountStep::Release(wait_ms) => Step::Release(*wait_ms),
            AccountStep::SignOut => Step::SignOut(pb::Nothing {}),
            AccountStep::Reseal(tokens) => Step::Reseal(sealed_secret(tokens)),
            AccountStep::Close(is_revoked) => Step::Close(*is_revoked),
        }),
    }
}

pub(super) fn read_update(update: &pb::UpdateAccount) -> Result<AccountUpdate, Undecodable> {
    Ok(AccountUpdate {
        connection: parse("a connection's name", &update.connection)?,
        position: read_position(update.position.as_ref())?,
        holder: update.holder,
        detail: update.detail.clone(),
        step: match &update.step {
            Some(Step::Claim(_)) => AccountStep::Claim,
            Some(Step::Commit(tokens)) => AccountStep::Commit(read_sealed_secret(tokens)),
            Some(Step::Release(wait_ms)) => AccountStep::Release(*wait_ms),
            Some(Step::SignOut(_)) => AccountStep::SignOut,
            Some(Step::Reseal(tokens)) => AccountStep::Reseal(read_sealed_secret(tokens)),
            Some(Step::Close(is_revoked)) => AccountStep::Close(*is_revoked),
            None => return Err(Undecodable::Unknown("an account's step")),
        },
    })
}

pub(super) fn row(account: &Account) -> pb::Account {
    let Account {
        position,
        phase,
        tokens,
        approved_key,
        until_ms,
        changed_ms,
        detail,
        removed,
    } = account;
    pb::Account {
        position: Some(position_message(*position)),
        tokens: tokens.as_ref().map(sealed_secret),
        approved_key: approved_key.clone(),
        until_ms: *until_ms,
        changed_ms: *changed_ms,
        detail: detail.clone(),
        removed: removed.as_ref().map(connection_spec),
        phase: Some(match phase {
            AccountPhase::Ready => Phase::Ready(pb::Nothing {}),
            AccountPhase::Claimed(holder) => Phase::Claimed(*holder),
            AccountPhase::SignedOut => Phase::SignedOut(pb::Nothing {}),
            AccountPhase::Revoked => Phase::Revoked(pb::Nothing {}),
            AccountPhase::NotRevoked => Phase::NotRevoked(pb::Nothing {}),
        }),
    }
}

pub(super) fn read_row(row: &pb::Account) -> Result<Account, Undecodable> {
    let removed = row
        .removed
        .as_ref()
        .map(|it| read_connection(Some(it), None));
    Ok(Account {
        position: read_position(row.position.as_ref())?,
        tokens: row.tokens.as_ref().map(read_sealed_secret),
        approved_key: row.approved_key.clone(),
        until_ms: row.until_ms,
        changed_ms: row.changed_ms,
        detail: row.detail.clone(),
        removed: removed.transpose()?.map(|it| it.spec),
        phase: match row.phase {
            Some(Phase::Ready(_)) => AccountPhase::Ready,
            Some(Phase::Claimed(holder)) => AccountPhase::Claimed(holder),
            Some(Phase::SignedOut(_)) => AccountPhase::SignedOut,
            Some(Phase::Revoked(_)) => AccountPhase::Revoked,
            Some(Phase::NotRevoked(_)) => AccountPhase::NotRevoked,
            None => return Err(Undecodable::Unknown("an account's phase")),
        },
    })
}

fn position_message(position: AccountPosition) -> pb::AccountPosition {
    let AccountPosition {
        sign_in,
        generation,
        attempt,
    } = position;
    pb::AccountPosition {
        sign_in,
        generation,
        attempt,
    }
}

fn read_position(position: Option<&pb::AccountPosition>) -> Result<AccountPosition, Undecodable> {
    let position = required(position, "account.position")?;
    Ok(AccountPosition {
        sign_in: position.sign_in,
        generation: position.generation,
        attempt: position.attempt,
    })
}

#[cfg(test)]
pub(super) mod samples {
    use chancery_authority::SealedSecret;
    use proptest::{collection::vec, option, prelude::*};

    use super::*;
    use crate::codec::{
        gateway::samples::{connection, connection_name},
        samples::text,
    };

    fn position() -> impl Strategy<Value = AccountPosition> {
        any::<[u64; 3]>().prop_map(|[sign_in, generation, attempt]| AccountPosition {
            sign_in,
            generation,
            attempt,
        })
    }

    fn tokens() -> impl Strategy<Value = SealedSecret> {
        (text(), vec(any::<u8>(), 0..40)).prop_map(|(key_id, bytes)| SealedSecret {
            key_id,
            ciphertext: bytes.into(),
        })
    }

    pub(in crate::codec) fn account_update() -> impl Strategy<Value = AccountUpdate> {
        let step = prop_oneof![
            Just(AccountStep::Claim),
            tokens().prop_map(AccountStep::Commit),
            any::<u32>().prop_map(AccountStep::Release),
            Just(AccountStep::SignOut),
            tokens().prop_map(AccountStep::Reseal),
            any::<bool>().prop_map(AccountStep::Close),
        ];
        let fields = (connection_name(), position(), any::<u64>(), step, text());
        fields.prop_map(
            |(connection, position, holder, step, detail)| AccountUpdate {
                connection,
                position,
                holder,
                step,
                detail,
            },
        )
    }

    pub(in crate::codec) fn account() -> BoxedStrategy<Account> {
        let phase = prop_oneof![
            Just(AccountPhase::Ready),
            any::<u64>().prop_map(AccountPhase::Claimed),
            Just(AccountPhase::SignedOut),
            Just(AccountPhase::Revoked),
            Just(AccountPhase::NotRevoked),
        ];
        let removed = option::of(connection().prop_map(|it| it.spec));
        (
            position(),
            phase,
            option::of(tokens()),
            any::<[u64; 2]>(),
            (text(), text()),
            removed,
        )
            .prop_map(
                |(position, phase, tokens, [until_ms, changed_ms], (detail, key), removed)| {
                    Account {
                        approved_key: key,
                        position,
                        phase,
                        tokens,
                        until_ms,
                        changed_ms,
                        detail,
                        removed,
                    }
                },
            )
            .boxed()
    }
}
