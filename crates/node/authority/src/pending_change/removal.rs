//! Commands that remove or restrict an operator. With two-person approval, the target of such a
//! command cannot obstruct it.

use std::sync::Arc;

use chancery_credential::{PrincipalName, Revision};

use crate::access::gains::Gain;
use crate::access::role::Roles;
use crate::agent::unlimited_last;
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::{Actor, Stamped};
use crate::pending_change::PendingRecord;
use crate::principal::operator::{OperatorChange, OperatorRecord};
use crate::state::State;

impl State {
    /// The operators, other than the actor, whom a command removes, signs out or restricts.
    pub(crate) fn targets(&self, actor: &Actor, command: &Command) -> Vec<&Arc<OperatorRecord>> {
        let signed_out =
            |identity_provider: &PrincipalName, rules| self.signed_out_by(identity_provider, rules);
        let mut targets = match command {
            Command::RemoveOperator(name) => Vec::from_iter(self.operator(name)),
            Command::UpdateOperator(change) => Vec::from_iter(
                self.operator(&change.name)
                    .filter(|operator| narrows(change, operator)),
            ),
            Command::PutIdentityProvider(spec) => signed_out(&spec.name, Some(spec)),
            Command::RemoveIdentityProvider(name) => signed_out(name, None),
            _ => Vec::new(),
        };
        targets.retain(|target| !actor.is_operator(&target.name));
        targets
    }

    /// Whether a command removes, signs out or restricts an operator other than the actor.
    pub(crate) fn is_removal(&self, actor: &Actor, command: &Command) -> bool {
        !self.targets(actor, command).is_empty()
    }

    /// Rejects a command that needs no approval if it obstructs its sender's pending removal, or
    /// declines a removal that the sender could not approve.
    pub(crate) fn check_unobstructive(&self, stamped: &Stamped) -> Result<(), Rejection> {
        let (actor, command) = (&stamped.meta.actor, &stamped.command);
        // Only somebody who could approve a removal may decline it.
        if let Command::Decline(number) = command
            && let Some(pending) = self.pending(*number)
            && self.is_removal(&pending.meta.actor, &pending.command)
        {
            let roles = self
                .operator_of(actor)
                .map_or(Roles::NONE, |operator| operator.roles);
            self.check_may_send(&pending.command, actor, roles)?;
        }
        self.check_no_obstruction(&[actor], command)
    }

    /// Rejects a command that would cancel or block a pending change which removes or restricts one
    /// of `operators`. These are the command's approver, if any, and its sender.
    pub(crate) fn check_no_obstruction(
        &self,
        operators: &[&Actor],
        command: &Command,
    ) -> Result<(), Rejection> {
        let dropped = match command {
            Command::Decline(number) => vec![*number],
            // Otherwise a stolen key could disable every approver, by asking for their removal.
            Command::RemoveOperator(_) | Command::RemoveIdentityProvider(_) => return Ok(()),
            _ => [
                self.superseded_by(command),
                self.losing_a_key_to(operators, command),
            ]
            .concat(),
        };
        let is_obstructed = |pending: &&Arc<PendingRecord>| {
            let targets = self.targets(&pending.meta.actor, &pending.command);
            let is_target = |it: &&Actor| targets.iter().any(|to| self.is_same_person(it, to));
            !pending.has_ended(self.wall_clock_ms()) && operators.iter().any(is_target)
        };
        let mut dropped = dropped
            .into_iter()
            .filter_map(|number| self.pending(number));
        match dropped.find(is_obstructed) {
            Some(pending) => Err(Rejection::new(Reason::PendingRemoval, pending.number)),
            None => Ok(()),
        }
    }

    /// Stops an operator whose own removal is pending from removing or restricting a permanent
    /// admin, which could leave too few admins to complete that removal. The admin who requested it
    /// is not protected, or a stolen key could disable every approver by requesting their removal.
    pub(crate) fn check_leaves_approvers(
        &self,
        operator: &Actor,
        change: &PendingRecord,
    ) -> Result<(), Rejection> {
        let is_against = |pending: &&Arc<PendingRecord>| {
            let targets = self.targets(&pending.meta.actor, &pending.command);
            pending.number != change.number
                && !pending.has_ended(self.wall_clock_ms())
                && targets
                    .iter()
                    .any(|target| self.is_same_person(operator, target))
        };
        let against: Vec<_> = self.all_pending().filter(is_against).collect();
        let is_bystander = |admin: &&Arc<OperatorRecord>| {
            admin.is_permanent_admin()
                && !operator.is_operator(&admin.name)
                && !(against.iter()).any(|pending| pending.meta.actor.is_operator(&admin.name))
        };
        let targets = self.targets(&change.meta.actor, &change.command);
        match against.first().filter(|_| targets.iter().any(is_bystander)) {
            Some(pending) => Err(Rejection::new(Reason::PendingRemoval, pending.number)),
            None => Ok(()),
        }
    }

    /// The pending operator updates that add a key which `command` would register first.
    fn losing_a_key_to(&self, operators: &[&Actor], command: &Command) -> Vec<Revision> {
        let sender = operators.last().filter(|_| !self.tables.pending.is_empty());
        let effects = sender
            .into_iter()
            .flat_map(|sender| self.gains(sender, command));
        let gains: Vec<_> = effects.flat_map(|effect| effect.gains).collect();
        let losing = self.all_pending().filter(|pending| match &pending.command {
            Command::UpdateOperator(change) => {
                (change.keys.added.iter()).any(|key| gains.contains(&Gain::Key(*key)))
            }
            _ => false,
        });
        losing.map(|pending| pending.number).collect()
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
            !before.owners.is_empty() && before.owners.iter().all(|owner| owners.contains(owner));
        !owners.is_empty() && !keeps_all
    };
    !keys.removed.is_empty()
        || roles.is_some_and(|roles| before.roles.iter().any(|role| !roles.contains(role)))
        || expires_at.is_some_and(|at| unlimited_last(at) < unlimited_last(before.expires_at))
        || owners.as_ref().is_some_and(has_fewer_owners)
}
