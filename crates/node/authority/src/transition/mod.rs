//! Carries out commands whose actor is authorized. Each command checks everything before it changes
//! anything, so that a rejection leaves the state as it was.
//!
//! This module has the shared context and [`Transition::dispatch`]. Each feature implements its
//! commands in its own `transitions` modules.

mod checks;

use std::{fmt, ops::Deref};

use chancery_credential::{KeyThumbprint, Revision, Subject};
use chancery_revocation::Change;

use crate::access::evidence::Evidence;
use crate::bounds::MAX_CLIENT_CLOCK_LAG_MS;
use crate::cluster::MetaRecord;
use crate::cluster::wall_clock::Now;
use crate::command::Command;
use crate::command::event::{Answer, Event};
use crate::command::rejection::{Reason, Rejection};
use crate::command::stamped::{Actor, Stamped};
use crate::instance::Run;
use crate::state::State;
use crate::state::row::{Row, RowKey};
use crate::suspension::bypass::SuspensionBypass;
use crate::suspension::link::Linked;

pub(crate) use checks::{
    check_address, check_description, check_expiry, check_grants, refuse, shortened,
};

/// One command being carried out.
pub(crate) struct Transition<'a> {
    pub(crate) state: TargetState<'a>,
    pub(crate) revision: Revision,
    pub(crate) actor: &'a Actor,
    pub(crate) evidence: &'a Evidence,
    pub(crate) reason: &'a str,
    /// See [`Meta::is_from_files`](crate::Meta::is_from_files).
    pub(crate) is_from_files: bool,
    /// When the client made the request, converted from its clock to log time, in milliseconds. The
    /// conversion never dates it too late.
    pub(crate) asked_ms: u64,
    /// The time as of this command.
    pub(crate) now: Now,
    /// The time in the leader's stamp, in milliseconds.
    pub(crate) stamped_ms: u64,
    pub(crate) events: Vec<Event>,
}

/// The state that a command is carried out on.
pub(crate) enum TargetState<'a> {
    /// The real state, which the command modifies.
    Live(&'a mut State),
    /// A read-only state, for finding out whether the command would be rejected. Writes are
    /// ignored.
    DryRun(&'a State),
}

impl Deref for TargetState<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        match self {
            Self::Live(state) => state,
            Self::DryRun(state) => state,
        }
    }
}

impl<'a> Transition<'a> {
    pub(crate) fn begin(state: &'a mut State, revision: Revision, stamped: &'a Stamped) -> Self {
        let now = state.now_with(stamped);
        Self::new(TargetState::Live(state), revision, stamped, now)
    }

    /// A transition whose writes and deletions have no effect.
    pub(crate) fn for_dry_run(state: &'a State, revision: Revision, stamped: &'a Stamped) -> Self {
        let now = state.now_with(stamped);
        Self::new(TargetState::DryRun(state), revision, stamped, now)
    }

    fn new(state: TargetState<'a>, revision: Revision, stamped: &'a Stamped, now: Now) -> Self {
        let asked_ms = state.log_time_of_request(stamped, now);
        Self {
            state,
            revision,
            actor: &stamped.meta.actor,
            evidence: &stamped.meta.evidence,
            reason: &stamped.meta.reason,
            is_from_files: stamped.meta.is_from_files,
            asked_ms,
            now,
            stamped_ms: stamped.stamp.time_ms,
            events: Vec::new(),
        }
    }

    pub(crate) fn carry_out(&mut self, command: &Command) -> Result<Answer, Rejection> {
        // The first command sets the cluster version.
        if !matches!(command, Command::Bootstrap(_)) {
            self.state.check_version(command)?;
        }
        let escapes = self.allowed_bypasses(command)?;
        let inherited = self.state.inherited_sets(self.actor, command);
        let version = self.state.version();
        let access_before = self.access_before(command);
        let answer = self.dispatch(command)?;
        self.record_removed_access(access_before);
        if matches!(command, Command::RaiseVersion(_)) && self.state.version() > version {
            // Gateways that know only the previous version are no longer served.
            self.emit(Event::AuthorizationLost);
        }
        for (suspension, agent) in inherited {
            self.link(suspension, Linked::Agent(agent));
        }
        for escape in escapes {
            self.release(escape);
        }
        Ok(answer)
    }

    /// The suspensions that a command lifts for an agent. That counts as a resumption: the actor must
    /// be allowed to resume them, and a delayed request does not undo a later suspension.
    fn allowed_bypasses(&self, command: &Command) -> Result<Vec<SuspensionBypass>, Rejection> {
        let escapes = self.state.check_bypasses(self.actor, command)?;
        for SuspensionBypass { suspension, .. } in &escapes {
            let asked_ms = self
                .state
                .suspension(suspension)
                .map_or(0, |suspension| suspension.asked_ms);
            self.check_not_outdated(asked_ms, suspension)?;
        }
        Ok(escapes)
    }

    /// Carries out a command without asking whether its actor may bypass a suspension.
    #[deny(clippy::wildcard_enum_match_arm)]
    pub(crate) fn dispatch(&mut self, command: &Command) -> Result<Answer, Rejection> {
        match command {
            Command::Bootstrap(bootstrap) => self.bootstrap(bootstrap),
            Command::Tick => Ok(Answer::Nothing),
            Command::RegisterAgent(spec) => self.register_agent(spec),
            Command::RegisterAgents(specs) => self.register_agents(specs),
            Command::UpdateAgent {
                spec,
                keep_tokens,
                changed_at,
            } => self.update_agent(spec, *keep_tokens, *changed_at),
            Command::RemoveAgent(id) => self.remove_agent(id),
            Command::Suspend(subject) => self.suspend(subject),
            Command::Resume(subject) => self.resume(subject),
            Command::RevokeTokens(subject) => self.revoke_tokens(subject),
            Command::RevokeToken { token, .. } => self.revoke_token(*token),
            Command::AddOwner {
                name,
                description,
                is_tenant,
            } => self.add_owner(name, description, *is_tenant),
            Command::PutGrantSet {
                name,
                grants,
                keep_tokens,
            } => self.put_grant_set(name, grants, *keep_tokens),
            Command::RemoveGrantSet(name) => self.remove_grant_set(name),
            Command::AddOperator(spec) => self.add_operator(spec),
            Command::AddService(spec) => self.add_service(spec),
            Command::UpdateOperator(change) => self.update_operator(change),
            Command::UpdateService(change) => self.update_service(change),
            Command::RemoveOperator(name) => self.remove_operator(name),
            Command::RemoveService(name) => self.remove_service(name),
            Command::OpenEpoch { emergency } => self.open_epoch(*emergency),
            Command::OpenSigningKey(request) => self.open_signing_key(request),
            Command::ReleaseSigningKey(number) => self.release_signing_key(*number),
            Command::RetireSigningKey(number) => self.retire_signing_key(*number),
            Command::ExpireSigningKey(number) => self.expire_signing_key(*number),
            Command::RevokeSigningKey(number) => self.revoke_signing_key(*number),
            Command::RevokeEpoch(number) => self.revoke_epoch(*number),
            Command::RevokeNode(number) => self.revoke_node(*number),
            Command::AdmitNode(spec) => self.admit_node(spec),
            Command::RetireNode(number) => self.retire_node(*number),
            Command::ReadmitNode { node, peer_key } => self.readmit_node(*node, peer_key),
            Command::ExpireRegistrations => Ok(self.expire_registrations()),
            Command::PromoteNode { node, promotion } => self.promote_node(*node, *promotion),
            Command::RemoveNode { node, key } => self.remove_node(*node, key),
            Command::RaiseGcHorizon(gc_horizon) => self.raise_gc_horizon(*gc_horizon),
            Command::SetSettings(settings) => self.set_settings(settings),
            Command::ForgetPrevious(since) => self.forget_previous(*since),
            Command::CompareState { at, .. } => self.compare_state(*at),
            Command::RaiseVersion(number) => self.raise_version(*number),
            Command::AddEnrolment(spec) => self.add_enrolment(spec),
            Command::Enrol { key, description } => self.enrol(*key, description),
            Command::RenewInstances(numbers) => self.renew_instances(numbers),
            Command::EndInstance(number) => self.end_instance(*number),
            Command::ExpireInstances => Ok(self.expire_instances()),
            Command::BeginRun {
                instance,
                previous,
                number,
                from,
                exclusive,
            } => {
                let run = Run {
                    number: *number,
                    from: *from,
                    asked_ms: 0,
                    exclusive: *exclusive,
                };
                self.begin_run(*instance, *previous, run)
            }
            Command::PutAudience {
                audience,
                algorithm,
                status_list,
                agent,
                introspection,
                token_rules,
            } => {
                let agent = agent.as_ref().map(Option::as_ref);
                self.put_audience(
                    audience,
                    *algorithm,
                    *status_list,
                    agent,
                    *introspection,
                    token_rules,
                )
            }
            Command::RemoveAudience(audience) => self.remove_audience(audience),
            Command::PutIdentityProvider(spec) => self.put_identity_provider(spec),
            Command::RemoveIdentityProvider(name) => self.remove_identity_provider(name),
            Command::EnrolByIdentityProvider(enrolment) => {
                self.enrol_by_identity_provider(enrolment)
            }
            Command::OfferIssuingCa { node, key } => self.offer_issuing_ca(*node, key),
            Command::CertifyIssuingCas(certification) => self.certify_issuing_cas(certification),
            Command::KeepPublicKey(spki) => self.keep_public_key(spki),
            Command::PutTrustDomain(spec) => self.put_trust_domain(spec),
            Command::RemoveTrustDomain(name) => self.remove_trust_domain(name),
            Command::RenewTrustBundle(renewal) => self.renew_trust_bundle(renewal),
            Command::NoteRecords(head) => self.note_head(head.node),
            Command::NoteCalls(head) => self.note_head(head.node),
            Command::PutRecording {
                connection,
                recording,
            } => self.put_recording(connection, *recording),
            Command::PutProviderPolicy {
                connection,
                requires_grants,
            } => self.put_provider_policy(connection, *requires_grants),
            Command::RaiseFinding(spec) => self.raise_finding(spec),
            Command::CloseFinding { number, safe } => self.close_finding(*number, *safe),
            // `apply` executes the approved command instead of the approval.
            Command::Approve(number) => Err(Rejection::new(Reason::PendingUnknown, number)),
            Command::Decline(number) => self.decline(*number),
            Command::ThrottleAgent { agent, slow } => self.throttle_agent(agent, *slow),
            Command::SignIn(sign_in) => self.sign_in(sign_in),
            Command::SignOut => self.sign_out(),
            Command::ShareGrantSet { name, owners } => self.share_grant_set(name, owners),
            Command::PutGateway(spec) => self.put_gateway(spec),
            Command::RemoveGateway(name) => self.remove_gateway(name),
            Command::PutConnection {
                connection,
                replaces,
            } => self.put_connection(connection, *replaces),
            Command::RemoveConnection(name) => self.remove_connection(name),
            Command::PutBudget {
                key,
                limit,
                reservation,
            } => self.put_budget(key, *limit, *reservation),
            Command::RemoveBudget(key) => self.remove_budget(key),
            Command::LeaseBudgets(reports) => self.lease_budgets(reports),
            Command::PutPrices(list) => self.put_prices(list),
            Command::PutRoutes { connection, routes } => self.put_routes(connection, routes),
            Command::UpdateAccount(update) => self.update_account(update),
            Command::LogIn(log_in) => self.log_in(log_in),
            Command::ConfirmPeople(confirmations) => self.confirm_people(confirmations),
            Command::HoldCall(spec) => self.hold_call(spec),
            Command::AnswerCall { number, answer } => self.answer_call(*number, *answer),
            Command::ClaimCall {
                number,
                holder,
                release,
            } => self.claim_call(*number, *holder, *release),
            Command::ReportCall {
                number,
                holder,
                status,
            } => self.report_call(*number, *holder, *status),
            Command::NotePeople(namings) => self.note_people(namings),
            Command::ReleaseNames {
                identity_provider,
                people,
            } => self.release_names(identity_provider, people),
            Command::ExposeKey(number) => self.expose_key(*number),
            Command::PutPool(change) => self.put_pool(change),
            Command::RemovePool { name, compromised } => self.remove_pool(name, *compromised),
            Command::JoinPool(join) => self.join_pool(join),
        }
    }

    /// Ends the transition, and returns its events.
    pub(crate) fn into_events(mut self) -> Vec<Event> {
        self.drop_public_keys();
        let changes =
            |event: &Event| matches!(event, Event::View(change) if change.changes_the_view());
        if self.events.iter().any(changes) {
            let view_revision = self.revision;
            self.change_meta(|meta| meta.view_revision = view_revision);
        }
        self.events
    }

    /// Rejects a request that was made before the last change of the same record. So a request that
    /// was delayed, perhaps by a paused node, does not undo a later one, even if no node had
    /// decided it before. The times are by the clients' clocks, and by log time where those are
    /// behind.
    pub(crate) fn check_not_outdated(
        &self,
        previous_ms: u64,
        what: impl fmt::Display,
    ) -> Result<(), Rejection> {
        if self.asked_ms < previous_ms {
            return Err(Rejection::new(Reason::AskedBefore, what));
        }
        Ok(())
    }

    /// The request time to record with a change by this command: requests made before it do not
    /// undo the change. At least log time less [`MAX_CLIENT_CLOCK_LAG_MS`], in case the client's clock is
    /// behind.
    pub(crate) const fn asked_ms_to_record(&self) -> u64 {
        let latest = self.now.log_ms.saturating_sub(MAX_CLIENT_CLOCK_LAG_MS);
        if self.asked_ms > latest {
            self.asked_ms
        } else {
            latest
        }
    }

    /// Writes a row. Other registrations with the same keys, which have expired, are dropped first.
    pub(crate) fn put(&mut self, row: Row) {
        for holder in self.state.other_holders(&row) {
            self.expire(&holder);
        }
        if let TargetState::Live(state) = &mut self.state {
            state.put(row);
        }
    }

    pub(crate) fn erase(&mut self, key: RowKey) {
        if let TargetState::Live(state) = &mut self.state {
            state.erase(key);
        }
    }

    pub(crate) fn emit(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Updates the row with the cluster-wide counters.
    pub(crate) fn change_meta(&mut self, change: impl FnOnce(&mut MetaRecord)) {
        if let Some(mut meta) = self.state.tables.meta {
            change(&mut meta);
            self.put(Row::Meta(meta));
        }
    }

    /// Revokes the subject's tokens by a watermark, which is compared with their `rev`, and voids the
    /// approvals of their calls.
    pub(crate) fn revoke_tokens_of(&mut self, subject: Subject) {
        self.void_calls(&subject);
        let revision = self.revision;
        self.put(Row::Watermark(subject.clone(), revision));
        self.emit(Event::View(Change::Watermark { subject, revision }));
    }

    pub(crate) fn keys_changed(&mut self, keys: &[KeyThumbprint]) {
        for key in keys {
            self.emit(Event::KeyChanged(*key));
        }
    }
}
