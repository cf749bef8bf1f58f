//! Applies the log entries of releases in which grants for provider operations were optional.
//! Gateways now always require them.

use chancery_credential::ConnectionName;

use crate::command::event::Answer;
use crate::command::rejection::Rejection;
use crate::state::State;
use crate::transition::Transition;

impl State {
    pub(crate) fn requires_provider_grants(&self, name: &ConnectionName) -> bool {
        self.connection(name.as_str())
            .is_some_and(|it| it.requires_provider_grants)
    }
}

impl Transition<'_> {
    pub(crate) fn put_provider_policy(
        &mut self,
        name: &ConnectionName,
        requires_grants: bool,
    ) -> Result<Answer, Rejection> {
        let record = self.known_connection(name)?;
        if record.requires_provider_grants != requires_grants {
            self.change_connection(&record, |it| it.requires_provider_grants = requires_grants);
            // An open WebSocket keeps the policy of its handshake.
            if requires_grants {
                self.revoke_tokens_of(name.subject());
            }
        }
        Ok(Answer::Nothing)
    }
}
