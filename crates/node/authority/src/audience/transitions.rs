//! Per-audience token settings.

use std::sync::Arc;

use chancery_credential::{Algorithm, Audience, SpiffeId};

use crate::audience::token_rules::TokenRules;
use crate::audience::{AudienceAgent, AudienceRecord};
use crate::bounds::MAX_KNOWN_AUDIENCES;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::introspection::Introspection;
use crate::state::row::{Row, RowKey};
use crate::transition::Transition;

impl Transition<'_> {
    /// Creates or updates an audience's settings. Existing tokens are not affected.
    pub(crate) fn put_audience(
        &mut self,
        audience: &Audience,
        algorithm: Option<Algorithm>,
        status_list: Option<bool>,
        agent: Option<Option<&SpiffeId>>,
        introspection: Introspection,
        rules: &TokenRules,
    ) -> Result<Answer, Rejection> {
        let mut asked_ms = self.asked_ms_to_record();
        let previous = self.state.audience(audience);
        // Default to ES256: a verifier that needs a status list uses only the JWKS, and may not
        // support EdDSA.
        let algorithm = algorithm
            .or(previous.and_then(|previous| previous.algorithm))
            .or((status_list == Some(true)).then_some(Algorithm::Es256));
        let token_rules = rules.applied_to(
            previous
                .map(|it| it.token_rules.clone())
                .unwrap_or_default(),
        );
        (token_rules.check(audience))
            .map_err(|why| Rejection::new(Reason::AudienceInvalid, why))?;
        let keeps_agent = agent.is_none()
            && previous.is_some_and(|it| self.state.agent_of_audience(it).is_some());
        if !rules.onward().is_empty() && agent.flatten().is_none() && !keeps_agent {
            let why =
                "onward rules apply to the audience's agent, and it has none (`--agent NAME`)";
            return Err(Rejection::new(Reason::AudienceInvalid, why));
        }
        if previous.is_none()
            && algorithm.is_none()
            && agent.flatten().is_none()
            && token_rules.is_empty()
        {
            return Err(Rejection::new(Reason::AudienceUnknown, audience));
        }
        let agent = match agent {
            None => previous.and_then(|previous| previous.agent.clone()),
            Some(None) => None,
            Some(Some(id)) if self.state.agent(id).is_none() => {
                return Err(Rejection::new(Reason::AgentUnknown, id));
            }
            Some(Some(id)) => Some(AudienceAgent {
                id: id.clone(),
                named_at: self.revision,
            }),
        };
        let status_list =
            status_list.unwrap_or(previous.is_some_and(|previous| previous.status_list));
        let declared = previous
            .map(|previous| previous.introspection)
            .unwrap_or_default();
        if let Some(previous) = previous {
            self.check_not_outdated(previous.asked_ms, format_args!("audience {audience}"))?;
            asked_ms = asked_ms.max(previous.asked_ms);
        } else if self.state.audiences().count() >= MAX_KNOWN_AUDIENCES {
            return Err(Rejection::new(Reason::AudiencesFull, MAX_KNOWN_AUDIENCES));
        }
        self.put(Row::Audience(Arc::new(AudienceRecord {
            audience: audience.clone(),
            algorithm,
            status_list,
            agent,
            introspection: introspection.applied_to(declared),
            token_rules,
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
