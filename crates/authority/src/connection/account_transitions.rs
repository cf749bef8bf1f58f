//! How sign-ins, refreshes, removals and restores change an [`Account`].

use std::sync::Arc;

use chancery_credential::{ConnectionName, Revision};

use super::account::{
    ACCOUNTS_SINCE, Account, AccountPhase, AccountPosition, AccountStep, AccountUpdate,
};
use super::{Connection, ConnectionRecord, checks::check_secret};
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
        let account = record
            .account
            .take()
            .and_then(|it| it.updated(update, self.now.calendar_ms()));
        record.account = Some(account.ok_or_else(changed)?);
        // `changed_at` stays, so that a refresh does not invalidate a change that awaits approval.
        self.put(Row::Connection(Arc::new(record)));
        self.emit(Event::ConnectionsChanged);
        Ok(Answer::Nothing)
    }

    /// The account once a connection has become `next`, or has been removed. A secret in `next` is
    /// a new sign-in, and moves into the account, where no release's `gateway reseal` can copy it.
    pub(super) fn next_account(
        &self,
        name: &ConnectionName,
        next: Option<&mut Connection>,
    ) -> Option<Account> {
        let record = self.state.connection(name.as_str());
        let spec = record.and_then(|it| it.current.as_ref()).map(|it| &it.spec);
        let previous = record.and_then(|it| it.account.clone());
        let now_ms = self.now.calendar_ms();
        let Some(next) = next else {
            let mut account = previous?;
            account.changed_ms = now_ms;
            match account.tokens {
                Some(_) => account.removed = spec.cloned(),
                None => account.phase = AccountPhase::NotRevoked,
            }
            return Some(account);
        };
        if self.state.version() < ACCOUNTS_SINCE || !next.has_account() {
            return None;
        }
        let tokens = next.secret.take();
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
            until_ms: 0,
            changed_ms: now_ms,
            detail: detail.to_owned(),
            removed: None,
        })
    }
}

impl Account {
    /// `None` if the update is outdated, or another gateway has the claim.
    fn updated(mut self, update: &AccountUpdate, now_ms: u64) -> Option<Self> {
        if self.position != update.position || self.tokens.is_none() {
            return None;
        }
        let is_ready = self.phase == AccountPhase::Ready;
        let is_holder = self.phase == AccountPhase::Claimed(update.holder);
        let is_idle = !matches!(self.phase, AccountPhase::Claimed(_)) || self.is_overdue(now_ms);
        let next_attempt = self.position.attempt.saturating_add(1);
        match &update.step {
            AccountStep::Claim if is_holder => return Some(self),
            AccountStep::Claim if is_ready && self.removed.is_none() => {
                self.phase = AccountPhase::Claimed(update.holder);
                self.until_ms = now_ms.saturating_add(CLAIM_MS);
                return Some(self);
            }
            AccountStep::Reseal(tokens) if is_idle => {
                self.tokens = Some(tokens.clone());
                // A gateway that has not seen the new key would commit under the previous one.
                if is_ready {
                    self.position.attempt = next_attempt;
                }
                return Some(self);
            }
            AccountStep::Commit(tokens) if is_holder => {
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
            AccountStep::SignOut if is_holder || is_ready => self.phase = AccountPhase::SignedOut,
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
        if self.version() < ACCOUNTS_SINCE {
            return;
        }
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
