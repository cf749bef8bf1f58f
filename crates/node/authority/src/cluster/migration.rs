//! Brings the state of an earlier release to [`MIN_CLUSTER_VERSION`], the oldest cluster version whose
//! rules this build has. A step is never deleted, because the data of every release must open.

use std::collections::BTreeSet;

use chancery_credential::{NodeNumber, Revision};

use crate::access::evidence::Evidence;
use crate::bounds::MIN_CLUSTER_VERSION;
use crate::command::Command;
use crate::command::event::Event;
use crate::command::rejection::Rejection;
use crate::command::stamped::{Actor, Meta, RequestId, Stamp, Stamped};
use crate::signing_key::SigningKeyStatus;
use crate::state::State;
use crate::transition::Transition;

/// The cluster version that let people log in and run agents.
const RUNS_FOR_PEOPLE: u32 = 20;
/// The cluster version that bound people's names to their accounts, and tracked exposed logins.
const PERSON_ACCOUNTS: u32 = 22;

impl State {
    /// Whether a node may run on this state without a migration.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.version() >= MIN_CLUSTER_VERSION && !self.has_per_node_es256()
    }

    /// Whether this build gives `command` the outcome that every other release gives it. Release
    /// 0.12.0 created clusters at version 1 and raised the version at once, so those entries count.
    #[must_use]
    pub fn has_rules_for(&self, command: &Command) -> bool {
        if self.version() >= MIN_CLUSTER_VERSION {
            return true;
        }
        let is_raise = matches!(command, Command::RaiseVersion(MIN_CLUSTER_VERSION..));
        let is_neutral = matches!(command, Command::Tick | Command::CompareState { .. });
        self.version() == 1 && (is_raise || is_neutral || matches!(command, Command::Bootstrap(_)))
    }

    /// The last revision that may need the rules of a cluster version before [`MIN_CLUSTER_VERSION`].
    /// `None` after the version was raised again, because every node has purged those entries by then.
    #[must_use]
    pub fn older_entries_end(&self) -> Option<Revision> {
        let version = self.tables.version?;
        (version.number == MIN_CLUSTER_VERSION).then_some(version.raised_at)
    }

    /// Rewrites the rows of an earlier cluster version, so that today's rules apply to them. Returns
    /// warnings about who gains or loses a right. Has no effect on a later or an empty state.
    pub fn migrate_rows(&mut self) -> Vec<String> {
        let from = self.version();
        if from >= MIN_CLUSTER_VERSION || !self.is_bootstrapped() {
            return Vec::new();
        }
        let stamped = self.offline(NodeNumber(0), Command::Tick, "");
        let mut transition = Transition::begin(self, self.revision(), &stamped);
        transition.put_version(MIN_CLUSTER_VERSION);
        if from < PERSON_ACCOUNTS {
            transition.bind_existing_names();
            transition.expose_existing_logins();
        }
        let runners = self.new_runners().filter(|_| from < RUNS_FOR_PEOPLE);
        let exposed = self.exposed_people().filter(|_| from < PERSON_ACCOUNTS);
        runners.into_iter().chain(exposed).collect()
    }

    /// The commands that end a migration. They retire the ES256 keys of single nodes, so that the
    /// first shared key signs at once, and remove the `omitted` nodes.
    #[must_use]
    pub fn last_migration_commands(&self, omitted: &BTreeSet<NodeNumber>) -> Vec<Command> {
        let per_node = (self.signing_keys())
            .filter(|key| key.shared.is_none() && key.keys.p256.is_some())
            .filter(|key| key.status == SigningKeyStatus::Open);
        let mut commands = vec![Command::RaiseVersion(MIN_CLUSTER_VERSION)];
        commands.extend(per_node.map(|key| Command::RetireSigningKey(key.number)));
        let nodes = omitted.iter().filter_map(|number| self.node(*number));
        for record in nodes.filter(|record| record.removed_at.is_none()) {
            let (node, key) = (record.number, record.peer_key.thumbprint());
            commands.extend([Command::RetireNode(node), Command::RemoveNode { node, key }]);
        }
        commands
    }

    /// Carries out a command of a migration at the next revision. It needs no authorization, because
    /// whoever migrates has the nodes' disks.
    ///
    /// # Errors
    /// The command's rejection.
    pub fn apply_offline(&mut self, stamped: &Stamped) -> Result<Vec<Event>, Rejection> {
        let revision = Revision(self.revision().0.saturating_add(1));
        self.advance(revision);
        let mut transition = Transition::begin(self, revision, stamped);
        if let Command::RetireSigningKey(number) = stamped.command {
            let key = transition.known_signing_key(number)?;
            transition.retire(&key);
            transition.release_standby_if_needed();
        } else {
            transition.dispatch(&stamped.command)?;
        }
        Ok(transition.into_events())
    }

    /// Makes sure that no signing key gets a number below `next` from now on.
    pub fn skip_key_numbers(&mut self, next: u32) {
        let stamped = self.offline(NodeNumber(0), Command::Tick, "");
        Transition::begin(self, self.revision(), &stamped)
            .change_meta(|meta| meta.next_signing_key = meta.next_signing_key.max(next));
    }

    /// The number that the next signing key will get.
    #[must_use]
    pub fn next_key_number(&self) -> u32 {
        self.tables.meta.map_or(1, |meta| meta.next_signing_key)
    }

    /// Stamps a command that a tool carries out on the data of the stopped node `via`.
    #[must_use]
    pub fn offline(&self, via: NodeNumber, command: Command, reason: &str) -> Stamped {
        let time_ms = self.log_time_ms();
        Stamped {
            command,
            meta: Meta {
                actor: Actor::Bootstrap,
                evidence: Evidence::Nothing,
                via,
                authorised_at: self.revision(),
                reason: reason.to_owned(),
                request: RequestId {
                    time_ms: self.wall_clock_ms(),
                    random: [0; 16],
                },
                digest: [0; 32],
                is_from_files: false,
            },
            stamp: Stamp {
                time_ms,
                wall_clock_ms: None,
                entropy: [0; 32],
            },
        }
    }

    fn new_runners(&self) -> Option<String> {
        let providers = self.identity_providers().filter(|provider| {
            let mut people = provider.spec.rules.iter().flat_map(|rule| &rule.people);
            people.any(|people| !people.agents.is_empty())
        });
        let names = Vec::from_iter(providers.map(|provider| provider.spec.name.as_str()));
        (!names.is_empty()).then(|| {
            format!(
                "whoever matches a rule for people can now log in and start the agents that it \
                 names. Review these identity providers with `chancery platform list`: {}",
                names.join(", ")
            )
        })
    }

    fn exposed_people(&self) -> Option<String> {
        let exposed = self.tables.logins.values().filter(|login| login.is_exposed);
        let people = BTreeSet::from_iter(exposed.map(|login| login.person.id.to_string()));
        (!people.is_empty()).then(|| {
            format!(
                "these people have a run without isolation, and cannot approve calls until it has \
                 exited and they have logged in again: {}",
                Vec::from_iter(people).join(", ")
            )
        })
    }
}
