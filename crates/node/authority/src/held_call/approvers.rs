//! Who may answer a held call.

use chancery_credential::KeyThumbprint;

use super::HeldCallRecord;
use crate::access::role::Roles;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::Actor;
use crate::held_call::CallAnswer;
use crate::person::{Origin, account_of};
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
            let is_trusted = login.is_some_and(|it| self.platform(&it.person.platform).is_some());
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
        let instances = call.spec.instances().filter_map(|it| self.instance(it));
        let mut origins = instances.filter_map(|instance| instance.origin.as_deref());
        if origins.any(|origin| !origin.run.is_isolated && self.has_started(actor, origin)) {
            return Err(Rejection::new(Reason::RunNotIsolated, number));
        }
        match login.is_some_and(|login| login.is_exposed) {
            true => Err(Rejection::new(Reason::LoginExposed, number)),
            false => Ok(()),
        }
    }

    /// Whether the actor started a run, also as a person with the account that it signed in with.
    fn has_started(&self, actor: &Actor, origin: &Origin) -> bool {
        let signed_in = self
            .operator_of(actor)
            .and_then(|it| it.signed_in.as_deref());
        let account = signed_in
            .and_then(|it| account_of(&self.platform(&it.platform)?.spec.issuer, &it.claims));
        origin.actor == *actor
            || (origin.run.person.as_ref()).is_some_and(|person| Some(person.account) == account)
    }
}
