//! What a gateway knows about an account at one moment.

use std::sync::{Arc, atomic::Ordering};

use chancery_client::v1::{self, AccountState};
use chancery_connection::{
    PublicSealingKey,
    account::{Binding, REFRESH_POSTPONED},
};

use super::{endpoint::REFRESH_TIMEOUT, generation::Generation};

/// The longest wait after a failed refresh.
pub(super) const MAX_WAIT_MS: u32 = 15 * 60_000;

#[derive(Clone, Default)]
pub(super) struct View {
    pub(super) record: v1::Account,
    pub(super) spec: v1::ConnectionSpec,
    pub(super) trust_domain: String,
    /// The record's tokens and their sealing key, unless there are none or they cannot be opened.
    pub(super) opened: Option<(Arc<Generation>, PublicSealingKey)>,
    /// The last generation that was opened, whose scrubbed texts the next one inherits.
    pub(super) latest: Option<Arc<Generation>>,
    /// Why the tokens cannot be opened.
    pub(super) problem: Option<String>,
    /// Why this gateway's latest attempt did not reach the provider.
    pub(super) failure: Option<String>,
}

impl View {
    pub(super) fn generation(&self) -> Option<&Arc<Generation>> {
        self.opened.as_ref().map(|it| &it.0)
    }

    pub(super) fn binding(&self) -> Binding<'_> {
        Binding::of(&self.trust_domain, &self.spec, &self.record)
    }

    pub(super) fn setting(&self, name: &str) -> Option<&str> {
        let mut settings = self.spec.provider.as_ref()?.settings.iter();
        settings
            .find(|it| it.name == name)
            .map(|it| it.value.as_str())
    }

    pub(super) fn is_refreshing(&self, now_ms: u64) -> bool {
        self.record.state() == AccountState::Refreshing && now_ms < self.record.until_ms
    }

    /// Whether a 401 at this gateway has asked for a refresh.
    pub(super) fn is_rejected(&self) -> bool {
        (self.generation()).is_some_and(|it| it.is_rejected.load(Ordering::Relaxed))
    }

    /// Why the account needs a new sign-in, if it does.
    pub(super) fn sign_in_cause(&self, now_ms: u64) -> Option<&str> {
        match self.record.state() {
            AccountState::SignedIn => None,
            AccountState::Refreshing if self.is_refreshing(now_ms) => None,
            AccountState::Refreshing => Some("a gateway did not finish a refresh"),
            _ => Some(&self.record.detail),
        }
    }

    /// How long all gateways still wait after a failed refresh.
    pub(super) fn wait_ms(&self, now_ms: u64) -> u64 {
        let wait_ms = self.record.until_ms.saturating_sub(now_ms);
        // A much longer wait comes from a wrong clock.
        let is_plausible = wait_ms <= 2 * u64::from(MAX_WAIT_MS);
        let is_over = self.record.detail.ends_with(REFRESH_POSTPONED) && self.is_rejected();
        if self.record.state() == AccountState::SignedIn && is_plausible && !is_over {
            wait_ms
        } else {
            0
        }
    }

    /// Whether to refresh now or, if the connection was removed, to revoke.
    pub(super) fn is_due(&self, now_ms: u64) -> bool {
        if self.record.removed.is_some() {
            // An overdue claim's holder may still commit the tokens that need revoking.
            let overdue_ms = now_ms.saturating_sub(self.record.until_ms);
            return self.record.state() == AccountState::SignedIn
                || u128::from(overdue_ms) >= REFRESH_TIMEOUT.as_millis();
        }
        if self.record.state() == AccountState::SignInNeeded {
            return self.generation().is_some_and(|it| {
                it.tokens.refresh.is_empty()
                    && now_ms < it.tokens.expires_ms()
                    && it.is_accepted.load(Ordering::Relaxed)
            });
        }
        self.record.state() == AccountState::SignedIn
            && self.wait_ms(now_ms) == 0
            && (self.is_rejected() || self.generation().is_some_and(|it| now_ms >= it.due_ms()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_waits_for_a_slow_refresh() {
        for state in [AccountState::Refreshing, AccountState::SignInNeeded] {
            let mut view = View::default();
            view.record.set_state(state);
            view.record.removed = Some(v1::ConnectionSpec::default());
            view.record.until_ms = 60_000;
            assert!(!view.is_due(120_000) && view.is_due(300_000));
        }
    }
}
