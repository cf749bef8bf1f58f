//! Changing the settings, and comparing states.

use std::sync::Arc;

use chancery_credential::Revision;

use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::pending_change::{ADMINS_TO_APPROVE, MAX_SENSITIVE};
use crate::settings::{PreviousDurations, Settings, SettingsChange};
use crate::signing_key::{SigningKeyRecord, SigningKeyStatus};
use crate::state::row::Row;
use crate::transition::Transition;

impl Transition<'_> {
    pub(crate) fn set_settings(&mut self, change: &SettingsChange) -> Result<Answer, Rejection> {
        let Some(present) = self.state.settings() else {
            return Err(Rejection::new(Reason::NotBootstrapped, ""));
        };
        let mut settings = change.applied_to(present);
        check_settings(&settings)?;
        if settings.sensitive.len() > MAX_SENSITIVE {
            return Err(Rejection::new(
                Reason::SensitiveFull,
                settings.sensitive.len(),
            ));
        }
        let admins = self.state.permanent_admins().count();
        if settings.two_person_approval
            && !present.two_person_approval
            && admins < ADMINS_TO_APPROVE
        {
            return Err(Rejection::new(Reason::TooFewAdmins, admins));
        }
        if settings.shortens(present) {
            settings.previous.since = self.revision;
        }
        let expiry_ms = settings.signing_key_expiry_ms();
        self.put(Row::Settings(Arc::new(settings)));
        self.lengthen_expiry(expiry_ms);
        self.emit(Event::SettingsChanged);
        Ok(Answer::Nothing)
    }

    /// Drops the previous, longer durations. The leader has checked by its own clock that they have
    /// elapsed.
    pub(crate) fn forget_previous(&mut self, since: Revision) -> Result<Answer, Rejection> {
        let Some(present) = self.state.settings() else {
            return Err(Rejection::new(Reason::NotBootstrapped, ""));
        };
        if present.previous.since == since && present.previous != PreviousDurations::default() {
            let settings = Settings {
                previous: PreviousDurations::default(),
                ..Settings::clone(present)
            };
            self.put(Row::Settings(Arc::new(settings)));
            self.emit(Event::SettingsChanged);
        }
        Ok(Answer::Nothing)
    }

    /// Only checks that `at` precedes this command's revision. Each node compares the digests
    /// outside the state machine.
    pub(crate) fn compare_state(&self, at: Revision) -> Result<Answer, Rejection> {
        if at < self.revision {
            Ok(Answer::Nothing)
        } else {
            Err(Rejection::new(Reason::ComparedAhead, at))
        }
    }

    /// Lengthens the expiry of signing keys to that of the new settings, by which they sign from
    /// now on. Retired signing keys are included: the process of one that was retired just before
    /// may sign by the new settings until it learns of the retirement.
    fn lengthen_expiry(&mut self, expiry_ms: u64) {
        let shorter: Vec<_> = (self.state.signing_keys())
            .filter(|signing_key| !matches!(signing_key.status, SigningKeyStatus::Revoked(_)))
            .filter(|signing_key| signing_key.expiry_ms < expiry_ms)
            .cloned()
            .collect();
        for signing_key in shorter {
            self.put(Row::SigningKey(Arc::new(SigningKeyRecord {
                expiry_ms,
                ..SigningKeyRecord::clone(&signing_key)
            })));
        }
    }
}

pub(crate) fn check_settings(settings: &Settings) -> Result<(), Rejection> {
    settings.check().map_err(|broken| {
        let arithmetic: Vec<_> = broken.iter().map(ToString::to_string).collect();
        Rejection::new(Reason::SettingsUnsound, arithmetic.join("; "))
    })
}
