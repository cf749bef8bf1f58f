//! The OAuth account of a connection: its sealed tokens, and who may spend the refresh token.
//!
//! ```text
//!            Claim               Commit: the next generation
//! Ready ───────────► Claimed ──► Release: the next attempt ──► Ready
//!                        └─────► SignOut ──► SignedOut
//! ```
//!
//! A claim never passes to another gateway, so safety depends on no clock.

use chancery_credential::ConnectionName;

use super::{Connection, ConnectionRecord, ConnectionSpec, SealedSecret};
use crate::command::details::Details;
use crate::state::State;
use crate::state::encoding::Canonical;

/// The kind of provider whose connections have an account.
pub const ACCOUNT_PROVIDER: &str = "oauth-account";
/// Sealed tokens begin with this, and then with the SHA-256 of a secret that is sealed with them and
/// identifies their sign-in. By itself, as a connection's secret, it allows resealing to its key.
pub const ACCOUNT_TOKENS_PREFIX: &[u8] = b"account1";

impl SealedSecret {
    /// `None` unless these are an account's tokens.
    pub(super) fn sign_in_hash(&self) -> Option<&[u8]> {
        self.ciphertext
            .strip_prefix(ACCOUNT_TOKENS_PREFIX)?
            .get(..32)
    }

    /// Whether this only names the next sealing key of an account.
    pub(crate) fn is_key_change(&self) -> bool {
        *self.ciphertext == *ACCOUNT_TOKENS_PREFIX
    }
}

/// Identifies one chance to spend a refresh token. An account never returns to an earlier position,
/// so delayed and repeated updates have no effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AccountPosition {
    /// The revision of the connection that the sign-in replaced, or 0.
    pub sign_in: u64,
    /// The number of refreshes since the sign-in.
    pub generation: u64,
    /// How often this generation was released or resealed.
    pub attempt: u64,
}

/// What may happen to an account's refresh token.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountPhase {
    /// A gateway may claim it.
    Ready,
    /// Only the gateway process that chose this random number may send it.
    Claimed(u64),
    /// It is missing, rejected or possibly spent.
    SignedOut,
    /// The connection was removed, and the provider confirmed the revocation.
    Revoked,
    /// The connection was removed without such a confirmation.
    NotRevoked,
}

/// A connection's account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The position that an update must name.
    pub position: AccountPosition,
    /// What may happen to the refresh token.
    pub phase: AccountPhase,
    /// The tokens, sealed for the connection, the sign-in and the generation.
    pub tokens: Option<SealedSecret>,
    /// The id of the sealing key that an admin chose last. Gateways can reseal only to that key.
    pub approved_key: String,
    /// When a claim becomes overdue, or else the earliest time for the next one. Like `changed_ms`,
    /// it is by the cluster wall clock.
    pub until_ms: u64,
    /// The time of the latest sign-in, refresh or removal.
    pub changed_ms: u64,
    /// The cause of the latest failure, or empty.
    pub detail: String,
    /// The description of a removed connection, until a gateway has tried to revoke the tokens.
    pub removed: Option<ConnectionSpec>,
}

/// A gateway's change to an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountUpdate {
    /// The account's connection.
    pub connection: ConnectionName,
    /// The position that the gateway has seen.
    pub position: AccountPosition,
    /// A random number that is the same in all steps of one refresh.
    pub holder: u64,
    /// The change.
    pub step: AccountStep,
    /// The cause of a failure: at most 512 printable ASCII characters.
    pub detail: String,
}

/// The kinds of [`AccountUpdate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccountStep {
    /// Takes the sole right to send the refresh token.
    Claim,
    /// Stores the next generation, of the same sign-in and under the same key.
    Commit(SealedSecret),
    /// Gives up a claim, even one that is still in transit, whose token was not spent. Gateways then
    /// wait this many milliseconds.
    Release(u32),
    /// Records that the account needs a new sign-in.
    SignOut,
    /// Stores the same generation under [`Account::approved_key`].
    Reseal(SealedSecret),
    /// Deletes the tokens of a removed connection, and records whether they were revoked.
    Close(bool),
}

impl AccountUpdate {
    /// Whether this is part of an ordinary refresh, which the audit log omits.
    #[must_use]
    pub const fn is_routine(&self) -> bool {
        matches!(
            self.step,
            AccountStep::Claim | AccountStep::Commit(_) | AccountStep::Release(_)
        )
    }

    pub(crate) fn describe(&self, details: &mut Details) {
        let step = match self.step {
            AccountStep::Claim => "claim",
            AccountStep::Commit(_) => "commit",
            AccountStep::Release(_) => "release",
            AccountStep::SignOut => "sign-out",
            AccountStep::Reseal(_) => "reseal",
            AccountStep::Close(true) => "revoked",
            AccountStep::Close(false) => "not-revoked",
        };
        details.field("step", step);
        details.field("generation", self.position.generation);
        if !self.detail.is_empty() {
            let detail = details.word(&self.detail);
            details.field("detail", detail);
        }
    }
}

impl Account {
    /// Whether a claim has lasted so long that its holder has probably failed.
    #[must_use]
    pub const fn is_overdue(&self, now_ms: u64) -> bool {
        matches!(self.phase, AccountPhase::Claimed(_)) && now_ms >= self.until_ms
    }

    pub(super) fn encode(&self, out: &mut Canonical) {
        let Self {
            position:
                AccountPosition {
                    sign_in,
                    generation,
                    attempt,
                },
            phase,
            tokens,
            approved_key,
            until_ms,
            changed_ms,
            detail,
            removed,
        } = self;
        for number in [sign_in, generation, attempt, until_ms, changed_ms] {
            out.u64(*number);
        }
        match phase {
            AccountPhase::Ready => out.u8(1),
            AccountPhase::Claimed(holder) => {
                out.u8(2);
                out.u64(*holder);
            }
            AccountPhase::SignedOut => out.u8(3),
            AccountPhase::Revoked => out.u8(4),
            AccountPhase::NotRevoked => out.u8(5),
        }
        out.text(detail);
        out.text(approved_key);
        out.list(tokens.as_slice(), |out, tokens| {
            out.text(&tokens.key_id);
            out.bytes(&tokens.ciphertext);
        });
        out.flag(removed.is_some());
        if let Some(spec) = removed.clone() {
            Connection { spec, secret: None }.encode(out);
        }
    }
}

impl Connection {
    /// Whether the description asks for an account.
    pub(crate) fn has_account(&self) -> bool {
        self.spec
            .provider
            .as_ref()
            .is_some_and(|it| it.kind == ACCOUNT_PROVIDER)
    }
}

impl State {
    /// The connections that have an account, including removed ones whose tokens await revocation.
    pub fn accounts(&self) -> impl Iterator<Item = &ConnectionRecord> {
        let records = self.tables.connections.values().map(|it| &**it);
        records.filter(|record| {
            record
                .account
                .as_ref()
                .is_some_and(|it| record.current.is_some() || it.removed.is_some())
        })
    }
}
