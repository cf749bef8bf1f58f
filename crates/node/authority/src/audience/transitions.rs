//! Per-audience token settings.

use std::sync::Arc;

use chancery_credential::{Algorithm, Audience};

use crate::audience::AudienceRecord;
use crate::bounds::MAX_KNOWN_AUDIENCES;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Creates or updates an audience's token settings. Existing tokens are not affected.
    pub(crate) fn put_audience(
        &mut self,
        audience: &Audience,
        algorithm: Option<Algorithm>,
        status_list: Option<bool>,
    ) -> Result<Answer, Rejection> {
        let mut asked_ms = self.asked_ms_to_record();
        let former = self.state.audience(audience);
        let said = former.map(|former| (former.algorithm, former.status_list));
        if said.is_none() && algorithm.is_none() && status_list != Some(true) {
            return Err(Rejection::new(Reason::AudienceUnknown, audience));
        }
        // Default to ES256: a verifier that needs a status list uses only the JWKS, and may not
        // support EdDSA.
        let (former_algorithm, had_list) = said.unwrap_or((Algorithm::Es256, false));
        if let Some(former) = former {
            self.check_not_outdated(former.asked_ms, format_args!("audience {audience}"))?;
            asked_ms = asked_ms.max(former.asked_ms);
        } else if self.state.audiences().count() >= MAX_KNOWN_AUDIENCES {
            return Err(Rejection::new(Reason::AudiencesFull, MAX_KNOWN_AUDIENCES));
        }
        self.put(Row::Audience(Arc::new(AudienceRecord {
            audience: audience.clone(),
            algorithm: algorithm.unwrap_or(former_algorithm),
            status_list: status_list.unwrap_or(had_list),
            changed_at: self.revision,
            asked_ms,
        })));
        self.emit(Event::AudienceChanged(audience.clone()));
        Ok(Answer::Nothing)
    }

    pub(crate) fn remove_audience(&mut self, audience: &Audience) -> Result<Answer, Rejection> {
        if self.state.audience(audience).is_none() {
            return Err(Rejection::new(Reason::AudienceUnknown, audience));
        }
        self.erase(RowKey::Audience(audience.clone()));
        self.emit(Event::AudienceChanged(audience.clone()));
        Ok(Answer::Nothing)
    }
}
