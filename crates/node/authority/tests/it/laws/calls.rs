//! Law L9: a held call is sent only as its approver allowed.

use std::collections::BTreeMap;

use chancery_authority::{Actor, CallAnswer, CallSpec, CallState, Command, Role, State};
use chancery_credential::{Revision, Subject};

use super::{
    cluster::Cluster,
    commands::GROUPS,
    model::{Verdict, record, require},
    people::Runs,
};

#[derive(Clone)]
struct Call {
    spec: CallSpec,
    /// The approval, until it is withdrawn or voided.
    approval: Option<CallAnswer>,
    approver: Option<Actor>,
    /// Whether no answer may approve it any more.
    is_closed: bool,
    /// The gateway attempt that may have sent it.
    holder: Option<u64>,
}

#[derive(Clone, Default)]
pub struct Calls(BTreeMap<Revision, Call>);

impl Call {
    fn close(&mut self) {
        (self.approval, self.is_closed) = (None, true);
    }

    fn names(&self, subject: &Subject) -> bool {
        match subject {
            Subject::Agent(id) => self.spec.parties().any(|it| it == id),
            Subject::Owner(name) => self.spec.owners.contains(name),
            Subject::GrantSet(name) => self.spec.sets.contains(name),
            Subject::Everything => true,
        }
    }

    fn may_approve(&self, state: &State, runs: &Runs, actor: &Actor) -> bool {
        let instances = self.spec.instances().filter_map(|it| state.instance(it));
        let mut runs = instances.filter_map(|it| runs.enrolled.get(&it.key));
        if runs.any(|run| run.starter == *actor && !run.is_isolated) {
            return false;
        }
        let Some(operator) = record(state, actor) else {
            return *actor == Actor::Person(self.spec.subject.clone());
        };
        let answers = |role: &Role| matches!(role, Role::Registrar | Role::Responder);
        let teams: Vec<Vec<&str>> = match &operator.signed_in {
            None if operator.roles.iter().any(|it| answers(&it)) => {
                vec![operator.owners.iter().map(|it| it.as_str()).collect()]
            }
            None => Vec::new(),
            Some(signed_in) => (GROUPS.iter())
                .filter(|(group, ..)| signed_in.claims.iter().any(|it| it.value == *group))
                .filter(|(_, roles, _)| roles.iter().any(answers))
                .map(|(.., owners)| owners.to_vec())
                .collect(),
        };
        let agent = state.agent(self.spec.agent());
        let owners = || agent.into_iter().flat_map(|it| it.terms.owners.iter());
        (teams.iter()).any(|team| team.is_empty() || owners().any(|it| team.contains(&it.as_str())))
    }
}

impl Calls {
    /// The backup does not know which of its approvals have been used since.
    pub fn restored(&mut self) {
        self.0.values_mut().for_each(Call::close);
    }

    /// Checks an accepted command, and the state after it.
    pub fn check(
        &mut self,
        runs: &Runs,
        before: &Cluster,
        (sender, command): (&Actor, &Command),
        after: &Cluster,
    ) -> Verdict {
        let state = &after.state;
        match command {
            Command::HoldCall(spec) if state.held_call(state.revision()).is_some() => {
                let call = Call {
                    spec: (**spec).clone(),
                    approval: None,
                    approver: None,
                    is_closed: false,
                    holder: None,
                };
                self.0.insert(state.revision(), call);
            }
            Command::AnswerCall { number, answer } => {
                let call = self.0.get_mut(number).unwrap();
                require(call.holder.is_none() || *answer == CallAnswer::No, || {
                    format!("L9: call {number} is approved after it may have been sent")
                })?;
                if *answer == CallAnswer::No {
                    call.close();
                } else {
                    let is_open = !call.is_closed && call.approval.is_none();
                    require(
                        is_open && call.may_approve(&before.state, runs, sender),
                        || format!("L9: {sender} may not approve call {number}"),
                    )?;
                    (call.approval, call.approver) = (Some(*answer), Some(sender.clone()));
                }
            }
            Command::ClaimCall {
                number,
                holder,
                release,
            } => {
                let call = self.0.get_mut(number).unwrap();
                let is_free = call.holder.is_none_or(|it| it == *holder);
                require(is_free && call.approval == Some(CallAnswer::Once), || {
                    format!("L9: call {number} is claimed without an unused approval")
                })?;
                call.holder = (!release).then_some(*holder);
            }
            // Once the API has answered a call, its approval must not be used to send it again, so
            // mark the call as closed.
            Command::ReportCall { number, .. } => self.0.get_mut(number).unwrap().close(),
            Command::RemoveOperator(name) => {
                let removed = Some(Actor::Operator(name.clone()));
                let approved = self.0.values_mut().filter(|it| it.approver == removed);
                approved.for_each(Call::close);
            }
            Command::Suspend(subject) | Command::RevokeTokens(subject) => {
                let named = self.0.values_mut().filter(|it| it.names(subject));
                named.for_each(Call::close);
            }
            _ => {}
        }
        for held in state.held_calls_after(Revision(0)) {
            let call = &self.0[&held.number];
            let is_approved = matches!(
                held.state,
                CallState::Approved | CallState::ApprovedForATime
            );
            require(
                !is_approved || call.approval.is_some() && call.holder.is_none(),
                || {
                    format!(
                        "L9: call {} has an approval that is void or used",
                        held.number
                    )
                },
            )?;
        }
        Ok(())
    }
}
