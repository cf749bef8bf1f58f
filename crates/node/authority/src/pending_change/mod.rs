//! Two-person approval: commands that are pending until a second operator approves them.
//!
//! A cluster setting enables it. A command then needs approval because of the access that it adds
//! (its gains), or because it removes or restricts another admin.
//!
//! `sensitive` decides which gains need approval, and `removal` keeps an operator from obstructing
//! their own removal.

mod removal;
pub(crate) mod sensitive;
mod transitions;

use std::collections::BTreeSet;
use std::sync::Arc;

use chancery_credential::{Revision, Subject};

use crate::access::gains::{Effect, Gain, Grantee};
use crate::access::role::{Role, Roles};
use crate::command::Command;
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::{Actor, Meta, Stamped};
use crate::principal::has_ended;
use crate::principal::operator::OperatorRecord;
use crate::state::State;
use crate::state::encoding::Canonical;
use crate::state::validate::{Broken, ensure};

/// Maximum number of commands that await approval.
pub const MAX_PENDING: usize = 64;
/// Once this many changes are pending, team-limited operators cannot add more, so that they cannot
/// crowd out other operators.
pub const MAX_TEAM_PENDING: usize = 48;
/// How many removals or restrictions of other operators an admin can queue even if the queue is
/// full.
pub const RESERVED_REMOVALS: usize = 8;
/// Maximum size in bytes of a pending command's description, so that an approver can read it.
pub const MAX_PENDING_BYTES: usize = 65_536;
/// Maximum number of patterns for sensitive audiences.
pub const MAX_SENSITIVE: usize = 64;
/// The number of admins required to enable two-person approval, so that two remain if one loses a
/// key or must be removed.
pub const ADMINS_TO_APPROVE: usize = 3;
/// How long a pending command can be approved: a week.
const PENDING_MS: u64 = 7 * 24 * 3_600_000;

/// A command that waits for approval.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingRecord {
    /// The primary key: the revision at which it was sent. Never after the applied revision.
    pub number: Revision,
    /// The command.
    pub command: Command,
    /// Who sent it, and why.
    pub meta: Meta,
    /// When it was sent, by the cluster wall clock, in milliseconds since the Unix epoch.
    pub asked_ms: u64,
}

impl PendingRecord {
    /// Whether the pending change has expired, which happens a week after it was sent.
    #[must_use]
    pub const fn has_ended(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.asked_ms) >= PENDING_MS
    }

    /// Writes the record's canonical bytes. The command is represented by its digest in `meta`.
    pub(crate) fn encode(&self, out: &mut Canonical) {
        let Self {
            number,
            command: _,
            meta,
            asked_ms,
        } = self;
        out.u64(number.0);
        out.fixed(&meta.digest);
        out.display(&meta.actor);
        out.text(&meta.reason);
        out.u64(meta.request.time_ms);
        out.fixed(&meta.request.random);
        out.u64(*asked_ms);
        // Omitted when absent, so that stored rows keep their digest.
        if meta.is_from_files {
            out.text("from files");
        }
    }

    pub(crate) fn validate(&self, state: &State) -> Result<(), Broken> {
        ensure(
            self.number <= state.revision(),
            format_args!(
                "the stored record of pending change {} is ahead of the log",
                self.number
            ),
        )
    }
}

impl State {
    /// A command that waits for approval.
    #[must_use]
    pub fn pending(&self, number: Revision) -> Option<&Arc<PendingRecord>> {
        self.tables.pending.get(&number)
    }

    /// Every command that waits for approval, the oldest first.
    pub fn all_pending(&self) -> impl Iterator<Item = &Arc<PendingRecord>> {
        self.tables.pending.values()
    }

    /// Whether an operator's command has to await approval.
    pub(crate) fn needs_approval(&self, stamped: &Stamped) -> bool {
        let (actor, command) = (&stamped.meta.actor, &stamped.command);
        if !self.has_two_person_approval() || !matches!(actor, Actor::Operator(_)) {
            return false;
        }
        let now_ms = self.now_with(stamped).wall_clock_ms();
        let sensitivity = self.sensitivity(now_ms);
        let waits = |Effect { grantee, gains }: &Effect| match grantee {
            Grantee::Agent { .. }
            | Grantee::GrantSet(_)
            | Grantee::Service { .. }
            | Grantee::Audience(_)
            | Grantee::Budget(_)
            | Grantee::Prices(_) => {
                (gains.iter()).any(|gain| sensitivity.is_sensitive(grantee, gain))
            }
            Grantee::Operator(_) => !gains.is_empty(),
            // Even removing a rule or a setting can widen something else.
            Grantee::IdentityProvider(_)
            | Grantee::TrustDomain(_)
            | Grantee::Gateway(_)
            | Grantee::Connection(_)
            | Grantee::Node(_)
            | Grantee::Pool(_)
            | Grantee::Cluster => true,
        };
        self.gains(actor, command).iter().any(waits) || self.changes_other_admin(stamped, now_ms)
    }

    pub(crate) fn has_two_person_approval(&self) -> bool {
        self.settings().is_some_and(|it| it.two_person_approval)
    }

    /// Whether the command removes or restricts another admin. That needs approval, or one stolen
    /// key could remove everyone who can approve its removal.
    fn changes_other_admin(&self, stamped: &Stamped, now_ms: u64) -> bool {
        let (actor, command) = (&stamped.meta.actor, &stamped.command);
        let named = match command {
            Command::RemoveOperator(name) => self.operator(name),
            Command::UpdateOperator(change) => self.operator(&change.name),
            _ => None,
        };
        let is_admin = |target: &&Arc<OperatorRecord>| {
            target.roles.contains(Role::Admin) && !has_ended(target.expires_at, now_ms / 1_000)
        };
        named.is_some_and(|operator| {
            operator.is_permanent_admin() && !actor.is_operator(&operator.name)
        }) || self.targets(actor, command).iter().any(is_admin)
    }

    /// Rejects the approval of a command by the person who sent it, under any name.
    pub(crate) fn check_other_person(
        &self,
        approver: &Actor,
        pending: &PendingRecord,
    ) -> Result<(), Rejection> {
        let sender = self.operator_of(&pending.meta.actor);
        match sender.is_some_and(|sender| self.is_same_person(approver, sender)) {
            true => Err(Rejection::new(Reason::PendingOwn, pending.number)),
            false => Ok(()),
        }
    }

    /// Validates the approval `stamped`, and returns pending command `number` with its original
    /// sender. The sender and the approver must be different people, both authorized to send it.
    pub(crate) fn approved(
        &self,
        at: Revision,
        number: Revision,
        stamped: &Stamped,
    ) -> Result<Stamped, Rejection> {
        let now_ms = self.now_with(stamped).wall_clock_ms();
        let pending = self
            .pending(number)
            .filter(|pending| !pending.has_ended(now_ms));
        let pending = pending.ok_or_else(|| Rejection::new(Reason::PendingUnknown, number))?;
        if pending.meta.actor == stamped.meta.actor {
            return Err(Rejection::new(Reason::PendingOwn, number));
        }
        let roles = self.authenticated_roles(stamped, now_ms)?;
        self.check_may_send(&pending.command, &stamped.meta.actor, roles)?;
        self.check_limits(&stamped.meta.actor, &pending.command, now_ms)?;
        self.check_other_person(&stamped.meta.actor, pending)?;
        let operators = [&stamped.meta.actor, &pending.meta.actor];
        self.check_no_obstruction(&operators, &pending.command)?;
        (operators.iter())
            .try_for_each(|operator| self.check_leaves_approvers(operator, pending))?;
        // The target of a removal could otherwise void it by revoking the node that it came through.
        let is_removal = self.is_removal(&pending.meta.actor, &pending.command);
        // Check that the node that received the change (`via`) has not been removed or quarantined.
        // Skip this if `via` is `NO_NODE`, which means that a pool replica received the change and
        // has since left.
        if !is_removal && pending.meta.via != crate::NO_NODE {
            self.check_entry_node(&pending.meta).map_err(|rejection| {
                match rejection.reason() == Reason::ViaUnknown {
                    true => Rejection::new(Reason::PendingNodeGone, number),
                    false => rejection,
                }
            })?;
        }
        let approved = Stamped {
            command: pending.command.clone(),
            meta: pending.meta.clone(),
            stamp: stamped.stamp,
        };
        self.authorize(at, &approved, now_ms)?;
        Ok(approved)
    }

    /// Only its sender, an admin or an operator who could approve it may decline a pending change.
    fn check_may_decline(
        &self,
        actor: &Actor,
        pending: &PendingRecord,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        let roles = self
            .operator_of(actor)
            .map_or(Roles::NONE, |operator| operator.roles);
        if pending.meta.actor == *actor || roles.contains(Role::Admin) {
            return Ok(());
        }
        self.check_may_send(&pending.command, actor, roles)?;
        self.check_limits(actor, &pending.command, now_ms)
    }

    /// Rejects a command that declines or supersedes a pending change, or registers a key that the
    /// change adds, unless `actor` may decline that change.
    pub(crate) fn check_pending_kept(
        &self,
        actor: &Actor,
        command: &Command,
        now_ms: u64,
    ) -> Result<(), Rejection> {
        if self.tables.pending.is_empty() || !matches!(actor, Actor::Operator(_)) {
            return Ok(());
        }
        let overtaken = match command {
            Command::Decline(number) => {
                return (self.pending(*number)).map_or(Ok(()), |pending| {
                    self.check_may_decline(actor, pending, now_ms)
                });
            }
            // Suspending or removing an agent is never blocked by a pending change.
            Command::Suspend(_) | Command::RemoveAgent(_) => return Ok(()),
            _ => self.superseded_by(command),
        };
        let new_keys = |actor, command| {
            let gains = self
                .gains(actor, command)
                .into_iter()
                .flat_map(|effect| effect.gains);
            gains.filter_map(|gain| match gain {
                Gain::Key(key) => Some(key),
                _ => None,
            })
        };
        let keys: BTreeSet<_> = new_keys(actor, command).collect();
        for pending in self
            .all_pending()
            .filter(|pending| !pending.has_ended(now_ms))
        {
            let conflicts = overtaken.contains(&pending.number)
                || !keys.is_empty()
                    && new_keys(&pending.meta.actor, &pending.command)
                        .any(|key| keys.contains(&key));
            if conflicts && self.check_may_decline(actor, pending, now_ms).is_err() {
                return Err(Rejection::new(Reason::PendingConflict, pending.number));
            }
        }
        Ok(())
    }

    /// The size limit of the approval queue for this actor, which is lower for a team's registrar.
    pub(crate) fn pending_capacity(&self, actor: &Actor) -> usize {
        let is_admin =
            (self.operator_of(actor)).is_some_and(|operator| operator.roles.contains(Role::Admin));
        match !is_admin && self.is_team(actor, Role::Registrar) {
            true => MAX_TEAM_PENDING,
            false => MAX_PENDING,
        }
    }

    /// The pending changes that a request discards if it is carried out.
    #[must_use]
    pub fn discarded_by(&self, stamped: &Stamped) -> Vec<Revision> {
        match self.tables.pending.is_empty() || self.needs_approval(stamped) {
            true => Vec::new(),
            false => self.discarded_with(&stamped.command),
        }
    }

    /// The pending changes that a command supersedes, or else the command that it approves.
    pub(crate) fn discarded_with(&self, command: &Command) -> Vec<Revision> {
        let Command::Approve(number) = command else {
            return self.superseded_by(command);
        };
        let approved = self.pending(*number).into_iter();
        let superseded = approved.flat_map(|pending| self.superseded_by(&pending.command));
        superseded.filter(|other| other != number).collect()
    }

    /// The pending commands that `command` supersedes, because approving them would undo it.
    pub(crate) fn superseded_by(&self, command: &Command) -> Vec<Revision> {
        if self.tables.pending.is_empty() {
            return Vec::new();
        }
        let changed = changed_by(command);
        let is_superseded = |pending: &&Arc<PendingRecord>| {
            let own = changed_by(&pending.command);
            own.iter().any(|one| changed.contains(one))
                || match command {
                    Command::Suspend(subject) => self.bypasses_suspension(pending, subject),
                    Command::RemoveOperator(name) => pending.meta.actor.is_operator(name),
                    _ => false,
                }
        };
        let overtaken = self.all_pending().filter(is_superseded);
        overtaken.map(|pending| pending.number).collect()
    }

    /// Whether a pending command, sent before `suspended` was suspended, would move an agent out of
    /// the suspension or give it a credential that works after the resumption.
    fn bypasses_suspension(&self, earlier: &PendingRecord, suspended: &Subject) -> bool {
        let bypasses_suspension = |grantee: &Grantee, gain: &Gain| match (grantee, gain, suspended)
        {
            (_, Gain::LeavesOwner(left), Subject::Owner(owner)) => left == owner,
            (_, Gain::LeavesGrantSet(left), Subject::GrantSet(set)) => left == set,
            (Grantee::Agent { id, .. }, Gain::EnrolmentSecret, _) => self.stops(suspended, id),
            _ => false,
        };
        // An enrolment secret is matched by the agent's id, because the agent may be unregistered
        // now.
        let is_own_secret = matches!((&earlier.command, suspended),
            (Command::AddEnrolment(spec), Subject::Agent(id)) if spec.agent == *id);
        let effects = self.gains(&earlier.meta.actor, &earlier.command);
        is_own_secret
            || (effects.iter()).any(|effect| {
                effect
                    .gains
                    .iter()
                    .any(|gain| bypasses_suspension(&effect.grantee, gain))
            })
    }

    /// Admins with no expiry date.
    pub(crate) fn permanent_admins(&self) -> impl Iterator<Item = &Arc<OperatorRecord>> {
        self.operators().filter(|it| it.is_permanent_admin())
    }
}

/// What a command replaces or removes, as [`Command::about`] names it.
fn changed_by(command: &Command) -> Vec<String> {
    let is_of = |kind: &'static str| move |name: &String| name.starts_with(kind);
    let about = |kind| command.about().into_iter().filter(is_of(kind)).collect();
    match command {
        Command::RegisterAgent(_)
        | Command::RegisterAgents(_)
        | Command::UpdateAgent { .. }
        | Command::RemoveAgent(_) => about("agent:"),
        Command::PutGrantSet { .. } | Command::RemoveGrantSet(_) => about("grant-set:"),
        Command::AddOperator(_) | Command::UpdateOperator(_) | Command::RemoveOperator(_) => {
            about("operator:")
        }
        Command::AddService(_) | Command::UpdateService(_) | Command::RemoveService(_) => {
            about("service:")
        }
        Command::PutAudience { .. } | Command::RemoveAudience(_) => about("audience:"),
        Command::PutIdentityProvider(_) | Command::RemoveIdentityProvider(_) => about("platform:"),
        Command::PutTrustDomain(_) | Command::RemoveTrustDomain(_) => about("trust-domain:"),
        Command::PutGateway(_) | Command::RemoveGateway(_) => about("gateway:"),
        Command::PutConnection { .. }
        | Command::PutRoutes { .. }
        | Command::PutRecording { .. }
        | Command::PutProviderPolicy { .. }
        | Command::RemoveConnection(_) => about("connection:"),
        Command::PutBudget { key, .. } | Command::RemoveBudget(key) => vec![key.to_string()],
        Command::PutPrices(list) => vec![format!("prices:{}", list.connection)],
        Command::AdmitNode(_)
        | Command::ReadmitNode { .. }
        | Command::RetireNode(_)
        | Command::RevokeNode(_)
        | Command::RemoveNode { .. } => about("node:"),
        Command::PutPool(change) if !change.is_renewal() => about("pool:"),
        Command::RemovePool { .. } => about("pool:"),
        Command::CertifyIssuingCas(_) => vec!["workload-root".to_owned()],
        Command::SetSettings(_) => vec!["settings".to_owned()],
        _ => Vec::new(),
    }
}
