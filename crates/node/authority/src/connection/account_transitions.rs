//! How sign-ins, refreshes, removals and restores change an [`Account`].

use std::sync::Arc;

use chancery_credential::{ConnectionName, Revision};

use super::account::{Account, AccountPhase, AccountPosition, AccountStep, AccountUpdate};
use super::{Connection, ConnectionRecord, SealedSecret, checks::check_secret};
use crate::command::Command;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::state::State;
use crate::state::row::{Row, RowKey};
use crate::transition::{Transition, refuse};

/// After this time, a claim is reported as needing a sign-in. Its holder can still commit.
const CLAIM_MS: u64 = 60_000;
const MAX_DETAIL_BYTES: usize = 512;

impl Transition<'_> {
    pub(crate) fn update_account(&mut self, update: &AccountUpdate) -> Result<Answer, Rejection> {
        if !matches!(self.actor, Actor::Service(name) if self.state.gateway(name).is_some()) {
            return refuse(Reason::RoleMissing, self.actor);
        }
        if let AccountStep::Commit(tokens) | AccountStep::Reseal(tokens) = &update.step {
            check_secret(tokens)?;
        }
        let is_printable = update.detail.bytes().all(|it| matches!(it, b' '..=b'~'));
        if update.detail.len() > MAX_DETAIL_BYTES || !is_printable {
            let why = "an account's detail must have at most 512 printable ASCII characters";
            return refuse(Reason::ConnectionInvalid, why);
        }
        let changed = || Rejection::new(Reason::AccountChanged, &update.connection);
        let record = self.state.connection(update.connection.as_str());
        let mut record = ConnectionRecord::clone(record.ok_or_else(changed)?);
        let before = record.account.take().ok_or_else(changed)?;
        let after = before.clone().updated(update, self.now.wall_clock_ms());
        record.account = Some(after.ok_or_else(changed)?);
        before.check_approved(update)?;
        // `changed_at` stays, so that a refresh does not invalidate a change that awaits approval.
        self.put(Row::Connection(Arc::new(record)));
        self.emit(Event::ConnectionsChanged);
        Ok(Answer::Nothing)
    }

    /// Refuses a secret that would only destroy an account's tokens, such as an API key, or a copy
    /// of the current sign-in.
    pub(super) fn check_account_secret(&self, next: &Connection) -> Result<(), Rejection> {
        let Some(secret) = next.secret.as_ref().filter(|_| next.has_account()) else {
            return Ok(());
        };
        let record = self.state.connection(next.spec.name.as_str());
        let spec = record.and_then(|it| it.current.as_ref()).map(|it| &it.spec);
        let tokens = record.and_then(|it| it.account.as_ref()?.tokens.as_ref());
        let is_valid = match secret.sign_in_hash() {
            Some(hash) => tokens.and_then(SealedSecret::sign_in_hash) != Some(hash),
            None => secret.is_key_change() && tokens.is_some() && spec == Some(&next.spec),
        };
        if !is_valid {
            let why = "an OAuth account takes only a new sign-in from `chancery connection login`";
            return refuse(Reason::ConnectionInvalid, why);
        }
        Ok(())
    }

    /// The account once a connection has become `next`, or has been removed. Tokens in `next` are
    /// a new sign-in, and move into the account, where no release's `gateway reseal` can copy them.
    pub(super) fn next_account(
        &self,
        name: &ConnectionName,
        next: Option<&mut Connection>,
    ) -> Option<Account> {
        let record = self.state.connection(name.as_str());
        let spec = record.and_then(|it| it.current.as_ref()).map(|it| &it.spec);
        let previous = record.and_then(|it| it.account.clone());
        let now_ms = self.now.wall_clock_ms();
        let Some(next) = next else {
            let mut account = previous?;
            account.changed_ms = now_ms;
            match account.tokens {
                Some(_) => account.removed = spec.cloned(),
                None => account.phase = AccountPhase::NotRevoked,
            }
            return Some(account);
        };
        if !next.has_account() {
            return None;
        }
        let tokens = next.secret.take();
        let approved_key = tokens
            .as_ref()
            .map(|it| it.key_id.clone())
            .unwrap_or_default();
        if tokens.as_ref().is_some_and(SealedSecret::is_key_change) {
            return previous.map(|it| Account { approved_key, ..it });
        }
        let (phase, detail) = match (tokens.is_some(), previous.is_some()) {
            (true, _) => (AccountPhase::Ready, ""),
            (false, true) if spec == Some(&next.spec) => return previous,
            (false, true) => (
                AccountPhase::SignedOut,
                "the connection's settings were changed",
            ),
            (false, false) => (AccountPhase::SignedOut, "nobody has signed in yet"),
        };
        Some(Account {
            position: AccountPosition {
                sign_in: record.map_or(0, |it| it.changed_at.0),
                ..AccountPosition::default()
            },
            phase,
            tokens,
            approved_key,
            until_ms: 0,
            changed_ms: now_ms,
            detail: detail.to_owned(),
            removed: None,
        })
    }
}

impl Account {
    /// A gateway needs no approval, so it may change neither the sign-in nor the sealing key.
    fn check_approved(&self, update: &AccountUpdate) -> Result<(), Rejection> {
        let (current, next, is_key_approved) = match (&self.tokens, &update.step) {
            (Some(current), AccountStep::Commit(next)) => {
                (current, next, next.key_id == current.key_id)
            }
            // No admin can change a removed connection, and no request uses its tokens.
            (Some(current), AccountStep::Reseal(next)) => (
                current,
                next,
                next.key_id == self.approved_key || self.removed.is_some(),
            ),
            _ => return Ok(()),
        };
        if next.sign_in_hash() != current.sign_in_hash() {
            return refuse(
                Reason::ConnectionInvalid,
                "the tokens belong to another sign-in",
            );
        }
        if !is_key_approved {
            return refuse(Reason::AccountKeyNotApproved, &update.connection);
        }
        Ok(())
    }

    /// `None` if the update is outdated, or another gateway has the claim.
    fn updated(mut self, update: &AccountUpdate, now_ms: u64) -> Option<Self> {
        if self.position != update.position || self.tokens.is_none() {
            return None;
        }
        let is_ready = self.phase == AccountPhase::Ready;
        let is_holder = self.phase == AccountPhase::Claimed(update.holder);
        let is_idle = !matches!(self.phase, AccountPhase::Claimed(_)) || self.is_overdue(now_ms);
        let is_signed_out = self.phase == AccountPhase::SignedOut;
        let next_attempt = self.position.attempt.saturating_add(1);
        match &update.step {
            AccountStep::Claim if is_holder => return Some(self),
            AccountStep::Claim if is_ready && self.removed.is_none() => {
                self.phase = AccountPhase::Claimed(update.holder);
                self.until_ms = now_ms.saturating_add(CLAIM_MS);
                return Some(self);
            }
            // Even an overdue claim's holder may still commit under the previous key.
            AccountStep::Reseal(tokens) if is_ready || is_signed_out => {
                self.tokens = Some(tokens.clone());
                self.position.attempt = next_attempt;
                return Some(self);
            }
            // An account without a refresh token returns if the API accepts its access token again.
            AccountStep::Commit(tokens) if is_holder || is_signed_out && self.removed.is_none() => {
                self.position.generation = self.position.generation.saturating_add(1);
                self.position.attempt = 0;
                self.phase = AccountPhase::Ready;
                self.tokens = Some(tokens.clone());
                (self.until_ms, self.changed_ms) = (0, now_ms);
            }
            AccountStep::Release(wait_ms) if is_holder || is_ready => {
                self.position.attempt = next_attempt;
                self.phase = AccountPhase::Ready;
                self.until_ms = now_ms.saturating_add(u64::from(*wait_ms));
            }
            AccountStep::SignOut if is_holder || is_ready => {
                (self.phase, self.until_ms) = (AccountPhase::SignedOut, 0);
            }
            AccountStep::Close(is_revoked) if is_idle && self.removed.is_some() => {
                (self.tokens, self.removed) = (None, None);
                self.phase = if *is_revoked {
                    AccountPhase::Revoked
                } else {
                    AccountPhase::NotRevoked
                };
            }
            _ => return None,
        }
        self.detail.clone_from(&update.detail);
        Some(self)
    }
}

impl State {
    /// Deletes all tokens from a restored state, including sign-ins that await approval. The
    /// previous cluster may have spent them, or may still be using them.
    pub(crate) fn sign_out_accounts(&mut self, began: Revision) {
        let records: Vec<_> = self.accounts().cloned().collect();
        for mut record in records {
            if let Some(account) = &mut record.account {
                account.phase = match account.removed.take() {
                    Some(_) => AccountPhase::NotRevoked,
                    None => AccountPhase::SignedOut,
                };
                account.tokens = None;
                "the cluster was restored".clone_into(&mut account.detail);
            }
            // The next sign-in gets a position that the previous cluster never has.
            record.changed_at = began;
            self.put(Row::Connection(Arc::new(record)));
        }
        let sign_ins = self.all_pending().filter(|pending| {
            matches!(&pending.command, Command::PutConnection { connection, .. } if connection.has_account())
        });
        let numbers: Vec<_> = sign_ins.map(|it| it.number).collect();
        for number in numbers {
            self.erase(RowKey::Pending(number));
        }
    }
}
