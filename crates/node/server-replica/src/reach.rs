//! How far a command must reach before it is answered, and whose tokens it revokes.

use std::collections::BTreeSet;

use chancery_authority::{Actor, Answer, Command, DefaultWait, State};
use chancery_consensus::Wait;
use chancery_credential::{Grant, GrantSetName, SpiffeId, Subject};

/// What is known about a command before it is applied.
pub(crate) struct Reach {
    default: DefaultWait,
    is_of_operator: bool,
    /// The tokens that it revokes, if it revokes any.
    tokens: Option<Revoked>,
}

/// The tokens that a command revokes.
pub(crate) struct Revoked {
    pub(crate) subject: Subject,
    /// The audiences of the subject's grants before a command that changes them.
    pub(crate) audiences: BTreeSet<String>,
}

impl Reach {
    pub(crate) fn of(state: &State, command: &Command, actor: &Actor) -> Self {
        if let Command::Approve(number) = command
            && let Some(pending) = state.pending(*number)
        {
            // An approval waits for the nodes, even if its command would not.
            let mut reach = Self::of(state, &pending.command, actor);
            if reach.default == DefaultWait::Committed {
                reach.default = DefaultWait::Enforced;
            }
            return reach;
        }
        let default = match command {
            // Replacing an identity provider can end its people's logins.
            Command::PutIdentityProvider(spec) if state.identity_provider(&spec.name).is_some() => {
                DefaultWait::Verifiers
            }
            _ => command.properties().default_wait,
        };
        Self {
            default,
            is_of_operator: matches!(actor, Actor::Operator(_)),
            tokens: Revoked::by(state, command),
        }
    }

    /// Only its answer tells whether an update has narrowed anything.
    fn ends_access(&self, answer: &Answer) -> bool {
        self.default == DefaultWait::Verifiers || matches!(answer, Answer::TokensRevoked(true))
    }

    /// The stage that a command with this answer waits for by default.
    pub(crate) fn default_wait(&self, answer: &Answer) -> Wait {
        match self.default {
            DefaultWait::Committed => Wait::Committed,
            _ if self.is_of_operator && self.ends_access(answer) => Wait::Verifiers,
            _ => Wait::Nodes,
        }
    }

    /// The tokens that a command with this answer has revoked.
    pub(crate) fn revoked(self, answer: &Answer) -> Option<Revoked> {
        let ends_access = self.ends_access(answer);
        self.tokens.filter(|_| ends_access)
    }
}

impl Revoked {
    fn by(state: &State, command: &Command) -> Option<Self> {
        let unchanged = |subject| Self {
            subject,
            audiences: BTreeSet::new(),
        };
        Some(match command {
            Command::Suspend(subject) | Command::RevokeTokens(subject) => {
                unchanged(subject.clone())
            }
            Command::RevokeToken {
                agent: Some(id), ..
            } => unchanged(Subject::Agent(id.clone())),
            Command::UpdateAgent { spec, .. } => Self::of_agent(state, &spec.id),
            Command::RemoveAgent(id) => Self::of_agent(state, id),
            Command::PutGrantSet { name, .. } | Command::RemoveGrantSet(name) => Self {
                subject: Subject::GrantSet(name.clone()),
                audiences: audiences(grants_of(state, name)),
            },
            // These change what a verifier accepts, and revoke nothing.
            Command::UpdateService(_) | Command::RemoveService(_) => return None,
            _ => unchanged(Subject::Everything),
        })
    }

    fn of_agent(state: &State, id: &SpiffeId) -> Self {
        let grants = state.agent(id).into_iter().flat_map(|agent| {
            let sets = agent.terms.grant_sets.iter();
            let shared = sets.flat_map(|name| grants_of(state, name));
            agent.terms.grants.iter().chain(shared)
        });
        Self {
            subject: Subject::Agent(id.clone()),
            audiences: audiences(grants),
        }
    }
}

fn grants_of<'a>(
    state: &'a State,
    set: &GrantSetName,
) -> impl Iterator<Item = &'a Grant> + use<'a> {
    (state.grant_set(set).into_iter()).flat_map(|set| set.grants.iter())
}

fn audiences<'a>(grants: impl Iterator<Item = &'a Grant>) -> BTreeSet<String> {
    grants.map(|grant| grant.audience.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_operators_command_that_revokes_tokens_waits_for_verifiers_by_default() {
        let operator = Actor::Operator("rita".parse().unwrap());
        let agent = Actor::Agent("spiffe://example.org/billing".parse().unwrap());
        let suspend = Command::Suspend(Subject::Everything);
        let update = Command::PutGrantSet {
            name: "readers".parse().unwrap(),
            grants: Vec::new(),
            keep_tokens: false,
        };
        let add = Command::AddOwner {
            name: "team".parse().unwrap(),
            description: String::new(),
            is_tenant: false,
        };
        let [narrowed, widened] = [true, false].map(Answer::TokensRevoked);
        for (command, actor, answer, wait, revokes) in [
            (&suspend, &operator, &Answer::Nothing, Wait::Verifiers, true),
            (&suspend, &agent, &Answer::Nothing, Wait::Nodes, true),
            (&update, &operator, &narrowed, Wait::Verifiers, true),
            (&update, &operator, &widened, Wait::Nodes, false),
            (&add, &operator, &Answer::Nothing, Wait::Committed, false),
        ] {
            let reach = Reach::of(&State::default(), command, actor);
            assert_eq!(reach.default_wait(answer), wait);
            assert_eq!(reach.revoked(answer).is_some(), revokes);
        }
    }
}
