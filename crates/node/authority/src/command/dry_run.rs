//! Tries a sequence of registry changes on a copy of the state, so that `chancery diff` finds what
//! `chancery apply` would be refused. Of the tables that grow with the number of agents, the copy has
//! only the rows that the changes refer to.

use std::collections::BTreeSet;

use chancery_credential::{KeyThumbprint, Revision, SpiffeId, Subject};

use crate::access::gains::{Effect, Gain, Grantee};
use crate::access::role::Roles;
use crate::budget::{BudgetKey, BudgetSubject};
use crate::command::Command;
use crate::command::rejection::Rejection;
use crate::command::stamped::{Meta, Stamp, Stamped};
use crate::state::State;
use crate::state::key_holders::Holder;
use crate::state::tables::Tables;
use crate::suspension::link::{Link, Linked};
use crate::transition::Transition;

/// A list of commands to try without committing them, and a copy of the parts of the state that
/// they depend on. The commands change owners, grant sets, services, agents, audiences, gateways,
/// connections or budgets.
pub struct DryRun {
    state: State,
    meta: Meta,
    commands: Vec<Command>,
}

impl DryRun {
    /// Copies what the commands need from `live`.
    #[must_use]
    pub fn new(live: &State, meta: Meta, commands: Vec<Command>) -> Self {
        let from = &live.tables;
        let mut state = State::default();
        state.tables = Tables {
            clock: from.clock,
            meta: from.meta,
            version: from.version,
            settings: from.settings.clone(),
            owners: from.owners.clone(),
            grant_sets: from.grant_sets.clone(),
            operators: from.operators.clone(),
            services: from.services.clone(),
            nodes: from.nodes.clone(),
            signing_keys: from.signing_keys.clone(),
            suspensions: from.suspensions.clone(),
            wall_clock: from.wall_clock.clone(),
            audiences: from.audiences.clone(),
            identity_providers: from.identity_providers.clone(),
            findings: from.findings.clone(),
            pending: from.pending.clone(),
            previous_identity_providers: from.previous_identity_providers.clone(),
            connections: from.connections.clone(),
            budgets: from.budgets.clone(),
            budget_ids: from.budget_ids.clone(),
            prices: from.prices.clone(),
            gateways: from.gateways.clone(),
            connection_holders: from.connection_holders.clone(),
            // One agent is enough to show that a template has some.
            derived_from: (from.derived_from.iter())
                .map(|(id, agents)| (id.clone(), agents.first().cloned().into_iter().collect()))
                .collect(),
            enrolment_rules: from.enrolment_rules.clone(),
            agents_under: from.agents_under.clone(),
            set_pairs: from.set_pairs.clone(),
            ..Tables::default()
        };
        let (mut agents, mut keys) = (BTreeSet::new(), BTreeSet::new());
        let pending = live.all_pending().map(|pending| &pending.command);
        for command in commands.iter().chain(pending) {
            referenced(
                command,
                live.gains(&meta.actor, command),
                &mut agents,
                &mut keys,
            );
        }
        let rules = live
            .identity_providers()
            .chain(from.previous_identity_providers.values())
            .flat_map(|provider| &provider.spec.rules);
        agents.extend(rules.filter_map(|rule| rule.like.clone()));
        agents.extend(
            live.audiences()
                .filter_map(|it| Some(it.agent.as_ref()?.id.clone())),
        );
        let tables = &mut state.tables;
        for subject in from.suspensions.keys() {
            if let Subject::Agent(id) = subject {
                agents.insert(id.clone());
            }
            for to in live.links_from(subject) {
                copy_link(tables, subject, to);
                if let Linked::Agent(id) = to {
                    agents.insert(id.clone());
                }
            }
        }
        for (key, holder) in keys
            .iter()
            .filter_map(|key| Some((*key, live.holder(key)?)))
        {
            match &holder {
                Holder::Agent(id) => agents.extend([id.clone()]),
                Holder::Instance(number) => {
                    let instance = live.instance(*number);
                    agents.extend(instance.map(|instance| instance.agent.clone()));
                    tables
                        .instances
                        .extend(instance.map(|instance| (*number, instance.clone())));
                }
                Holder::Login(key) => tables
                    .logins
                    .extend(live.login(key).map(|login| (*key, login.clone()))),
                Holder::Operator(_) | Holder::Service(_) | Holder::Node(_) => {}
            }
            tables.keys.insert(key, holder);
        }
        let records = agents.iter().filter_map(|id| live.agent(id));
        let templates: Vec<_> = records.flat_map(|it| it.templates.to_vec()).collect();
        agents.extend(templates);
        for id in agents {
            let to = Linked::limited(&id);
            for subject in live.links_to(&to) {
                copy_link(tables, subject, &to);
            }
            tables
                .agents
                .extend(live.agent(&id).map(|agent| (id, agent.clone())));
        }
        Self {
            state,
            meta,
            commands,
        }
    }

    /// The outcome of each command after those before it. A command that needs approval counts as
    /// approved. If the sender lacks the role for a command, as a reviewer may, only the checks that
    /// apply to every sender are made.
    pub fn outcomes(self) -> impl Iterator<Item = Result<(), Rejection>> {
        let Self {
            mut state,
            meta,
            commands,
        } = self;
        let roles = state
            .operator_of(&meta.actor)
            .map_or(Roles::NONE, |operator| operator.roles);
        let stamp = Stamp {
            time_ms: state.log_time_ms(),
            wall_clock_ms: None,
            entropy: [0; 32],
        };
        commands.into_iter().map(move |command| {
            let revision = Revision(state.revision().0.saturating_add(1));
            state.advance(revision);
            let stamped = Stamped {
                command,
                meta: meta.clone(),
                stamp,
            };
            let command = &stamped.command;
            state.check_version(command)?;
            if command.check_permission(&meta.actor, roles).is_err() {
                return Transition::begin(&mut state, revision, &stamped)
                    .dispatch(command)
                    .map(drop);
            }
            state.authorize(revision, &stamped, state.wall_clock_ms())?;
            Transition::begin(&mut state, revision, &stamped)
                .carry_out(command)
                .map(drop)
        })
    }
}

/// Adds the agents and the new keys that a command with these effects refers to.
fn referenced(
    command: &Command,
    effects: Vec<Effect>,
    agents: &mut BTreeSet<SpiffeId>,
    keys: &mut BTreeSet<KeyThumbprint>,
) {
    if let Command::RemoveAgent(id)
    | Command::PutAudience {
        agent: Some(Some(id)),
        ..
    } = command
    {
        agents.insert(id.clone());
    }
    for Effect { grantee, gains } in effects {
        if let Grantee::Agent { id, .. }
        | Grantee::Budget(BudgetKey {
            subject: BudgetSubject::Agent(id),
            ..
        }) = grantee
        {
            agents.insert(id);
        }
        keys.extend(gains.iter().filter_map(|gain| match gain {
            Gain::Key(key) => Some(*key),
            _ => None,
        }));
    }
}

fn copy_link(tables: &mut Tables, subject: &Subject, to: &Linked) {
    let (subject, to) = (subject.clone(), to.clone());
    tables
        .link_subjects
        .entry(to.clone())
        .or_default()
        .insert(subject.clone());
    tables.links.insert(Link { subject, to }, 0);
}
