//! What a command ends besides its own object, so that its answer can say so.

use chancery_credential::PrincipalName;

use crate::command::Command;
use crate::identity_provider::IdentityProviderSpec;
use crate::state::State;

const OLDER_INSTANCES: &str = "the instances that the previous rules enrolled";

/// The effects of a command on what depends on its object, as phrases for an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Consequences {
    /// What the command ends or blocks.
    pub side_effects: Vec<String>,
    /// What it should end but cannot, because the cluster is not fully upgraded.
    pub not_ended: Option<String>,
}

impl State {
    /// The consequences of a command if it is carried out next.
    #[must_use]
    pub fn consequences(&self, command: &Command) -> Consequences {
        let carried_out = match command {
            Command::Approve(number) => self.pending(*number).map_or(command, |it| &it.command),
            _ => command,
        };
        let mut consequences = self.for_dependants(carried_out);
        let superseded = self.discarded_with(command).into_iter();
        let phrases = superseded.map(|number| format!("superseded pending change {number}"));
        consequences.side_effects.extend(phrases);
        consequences
    }

    fn for_dependants(&self, command: &Command) -> Consequences {
        let is_federated = !self.tables.trust_domains.is_empty();
        let derived = |id| counted(self.derived_from(id), "agent");
        match command {
            Command::PutIdentityProvider(spec) => self.for_instances(&spec.name, Some(spec)),
            Command::RemoveIdentityProvider(name) => self.for_instances(name, None),
            Command::UpdateAgent {
                spec, keep_tokens, ..
            } if !keep_tokens && self.narrows_derived_agents(spec) => {
                let agents = derived(&spec.id);
                self.ending(format!("the tokens of this template's {agents}"))
            }
            Command::RemoveAgent(id) if self.derived_from(id) > 0 => {
                self.ending(format!("this template's {}", derived(id)))
            }
            Command::RemoveAgent(_) if is_federated && !self.ends_dependants() => {
                self.ending("the agent's instances in federated clusters".to_owned())
            }
            Command::RemoveOperator(name) if self.may_have_secrets_by(name) => {
                self.ending("the operator's unused enrolment secrets".to_owned())
            }
            Command::Resume(subject)
                if self.is_suspended(subject) && self.person_named_by(subject).is_some() =>
            {
                self.ending("the person's earlier logins, runs and ID tokens".to_owned())
            }
            Command::Suspend(subject) if self.identity_of(subject).is_some() => Consequences {
                side_effects: vec!["blocked new instances with the same identity".to_owned()],
                not_ended: None,
            },
            _ => Consequences::default(),
        }
    }

    /// Secrets from before version 27 do not name their maker.
    fn may_have_secrets_by(&self, operator: &PrincipalName) -> bool {
        let mut secrets = self.tables.enrolments.values();
        self.has_secrets_by(operator)
            || !self.ends_dependants() && secrets.any(|secret| secret.origin.is_none())
    }

    fn ending(&self, dependants: String) -> Consequences {
        match self.ends_dependants() {
            true => Consequences {
                side_effects: vec![format!("ended {dependants}")],
                not_ended: None,
            },
            false => Consequences {
                side_effects: Vec::new(),
                not_ended: Some(dependants),
            },
        }
    }

    fn for_instances(
        &self,
        name: &PrincipalName,
        next: Option<&IdentityProviderSpec>,
    ) -> Consequences {
        let Some(before) = self.identity_provider(name).map(|record| &record.spec) else {
            // The retry of a removal finds the provider gone.
            let has_left_some = next.is_none() && !self.agents_without_rule().is_empty();
            return Consequences {
                side_effects: Vec::new(),
                not_ended: has_left_some.then(|| OLDER_INSTANCES.to_owned()),
            };
        };
        let ended = self.count_instances_ended_by(before, next) as u64;
        let ended = (ended > 0).then(|| format!("ended {}", counted(ended, "instance")));
        Consequences {
            side_effects: ended.into_iter().collect(),
            not_ended: (self.leaves_older_instances(before, next))
                .then(|| OLDER_INSTANCES.to_owned()),
        }
    }
}

fn counted(count: u64, noun: &str) -> String {
    match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    }
}
