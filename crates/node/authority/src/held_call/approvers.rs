//! Who may answer a held call.

use chancery_credential::KeyThumbprint;

use super::HeldCallRecord;
use crate::access::role::Roles;
use crate::cluster::wall_clock::Now;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::held_call::CallAnswer;
use crate::state::State;

impl State {
    /// Checks that `actor`, who has proved `key`, may give this answer to a call.
    ///
    /// # Errors
    /// The call is neither for this person nor by this operator's agents, or its agent may be the one
    /// that answers.
    pub fn check_approver(
        &self,
        actor: &Actor,
        key: Option<&KeyThumbprint>,
        call: &HeldCallRecord,
        answer: CallAnswer,
    ) -> Result<(), Rejection> {
        let number = call.number;
        let login = key.and_then(|key| self.login(key));
        if let Actor::Person(id) = actor {
            let is_trusted = login.is_some_and(|it| {
                self.identity_provider(&it.person.identity_provider)
                    .is_some()
            });
            if *id != call.spec.subject || !is_trusted {
                return Err(Rejection::new(Reason::HeldCallUnknown, number));
            }
        } else {
            let roles = self.operator_of(actor).map_or(Roles::NONE, |it| it.roles);
            self.check_may_send(&Command::AnswerCall { number, answer }, actor, roles)?;
        }
        let is_allowed = (self.settings()).is_some_and(|it| it.unisolated_self_approval);
        if answer == CallAnswer::No || is_allowed {
            return Ok(());
        }
        let mut instances = call.spec.instances().filter_map(|it| self.instance(it));
        if instances.any(|it| self.is_exposed_to(it, actor, key)) {
            return Err(Rejection::new(Reason::RunNotIsolated, number));
        }
        match login.is_some_and(|login| login.is_exposed) {
            true => Err(Rejection::new(Reason::LoginExposed, number)),
            false => Ok(()),
        }
    }

    /// Whether the person who logged in with `key` may still approve calls. A login lasts longer
    /// than the grace period, so this check is what stops a person whom the identity provider has
    /// disabled.
    ///
    /// The person's account must have presented an ID token within the grace period, and must not
    /// be suspended. The login's name must not have been released from that account.
    ///
    /// Always true if `key` is not a login key.
    pub(super) fn is_confirmed(&self, key: Option<&KeyThumbprint>, now: Now) -> bool {
        let login = key.and_then(|key| self.login(key));
        let grace_s = self.settings().map_or(0, |it| it.person_grace_s);
        login.is_none_or(|login| {
            let person = &login.person;
            self.person_record(&person.account).is_some_and(|record| {
                record.names.iter().any(|it| it.id == person.id)
                    && self.suspension_of(&person.account, &person.id).is_none()
                    && now.wall_clock_ms() / 1_000 < record.confirmed_at.saturating_add(grace_s)
            })
        })
    }
}
