//! Commands that take something away from an operator. With two-person approval, the target of such
//! a command cannot obstruct it.

use std::sync::Arc;

use chancery_credential::PrincipalName;

use crate::agent::unlimited_last;
use crate::approval::PendingRecord;
use crate::bounds::EFFECTS_SINCE;
use crate::command::Command;
use crate::operator::{OperatorChange, OperatorRecord};
use crate::rejection::{Reason, Rejection};
use crate::stamped::{Actor, Stamped};
use crate::state::State;

impl State {
    /// The operators, other than the actor, whom a command removes, signs out or narrows.
    pub(crate) fn targets(&self, actor: &Actor, command: &Command) -> Vec<&Arc<OperatorRecord>> {
        let signed_out = |platform: &PrincipalName, rules| self.signed_out_by(platform, rules);
        let mut targets = match command {
            Command::RemoveOperator(name) => Vec::from_iter(self.operator(name)),
            Command::UpdateOperator(change) => {
                Vec::from_iter(self.operator(&change.name).filter(|it| narrows(change, it)))
            }
            Command::PutPlatform(spec) => signed_out(&spec.name, Some(spec)),
            Command::RemovePlatform(name) => signed_out(name, None),
            _ => Vec::new(),
        };
        targets.retain(|target| !actor.is_operator(&target.name));
        targets
    }

    /// Whether a command takes something away from another operator.
    pub(crate) fn is_removal(&self, actor: &Actor, command: &Command) -> bool {
        !self.targets(actor, command).is_empty()
    }

    /// [`check_no_obstruction`](Self::check_no_obstruction) for a command that needs no approval.
    pub(crate) fn check_unobstructive(&self, stamped: &Stamped) -> Result<(), Rejection> {
        match self.version() >= EFFECTS_SINCE {
            true => self.check_no_obstruction(&[&stamped.meta.actor], &stamped.command),
            false => Ok(()),
        }
    }

    /// Rejects a command that declines or overtakes the pending removal of one of `operators`: its
    /// sender and its approver.
    pub(crate) fn check_no_obstruction(
        &self,
        operators: &[&Actor],
        command: &Command,
    ) -> Result<(), Rejection> {
        let dropped = match command {
            Command::Decline(number) => vec![*number],
            // The pending removal has nothing left to do.
            Command::RemoveOperator(_) | Command::RemovePlatform(_) => return Ok(()),
            _ => self.overtaken_by(command),
        };
        let is_obstructed = |pending: &&Arc<PendingRecord>| {
            let targets = self.targets(&pending.meta.actor, &pending.command);
            let is_target = |it: &&Actor| targets.iter().any(|to| self.is_same_person(it, to));
            !pending.has_ended(self.calendar_ms()) && operators.iter().any(is_target)
        };
        let mut dropped = dropped.into_iter().filter_map(|it| self.pending(it));
        match dropped.find(is_obstructed) {
            Some(pending) => Err(Rejection::new(Reason::PendingRemoval, pending.number)),
            None => Ok(()),
        }
    }
}

fn narrows(change: &OperatorChange, before: &OperatorRecord) -> bool {
    let OperatorChange {
        name: _,
        roles,
        keys,
        expires_at,
        owners,
    } = change;
    let has_fewer_owners = |owners: &Vec<_>| {
        let keeps_all =
            !before.owners.is_empty() && before.owners.iter().all(|it| owners.contains(it));
        !owners.is_empty() && !keeps_all
    };
    !keys.removed.is_empty()
        || roles.is_some_and(|roles| before.roles.iter().any(|role| !roles.contains(role)))
        || expires_at.is_some_and(|at| unlimited_last(at) < unlimited_last(before.expires_at))
        || owners.as_ref().is_some_and(has_fewer_owners)
}
