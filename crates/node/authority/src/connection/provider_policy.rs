//! Whether gateways require grants for what a model provider does for an agent.

use std::sync::Arc;

use chancery_credential::{ConnectionName, Subject};

use super::ConnectionRecord;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::state::State;
use crate::state::row::Row;
use crate::transition::{Transition, refuse};

/// The first cluster version in which a connection can require grants for provider operations, and
/// in which no wildcard covers them.
pub const PROVIDER_POLICY_SINCE: u32 = 18;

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
        let record = self.state.connection(name.as_str());
        let Some(record) = record.filter(|it| it.current.is_some()).cloned() else {
            return refuse(Reason::ConnectionUnknown, name);
        };
        if record.requires_provider_grants != requires_grants {
            self.put(Row::Connection(Arc::new(ConnectionRecord {
                requires_provider_grants: requires_grants,
                changed_at: self.revision,
                ..ConnectionRecord::clone(&record)
            })));
            self.emit(Event::ConnectionsChanged);
            // An open WebSocket keeps the policy of its handshake.
            if requires_grants {
                self.revoke_tokens_of(Subject::GrantSet(name.set_name()));
            }
        }
        Ok(Answer::Nothing)
    }
}
