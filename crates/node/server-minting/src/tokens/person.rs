//! Makes an instance that a person started act for that person in every token, whatever it requests.

use chancery_authority::{AccessDenial, Directory};
use chancery_credential::{Claims, Grant};
use chancery_revocation::Clock;

use super::{
    authorize::MintRefusal,
    delegate::{Delegator, SignedIn},
    minter::{IssuingState, Minter},
};

impl<C: Clock + Clone> Minter<C> {
    /// The person of the requester's instance, if it has one. Refuses a request that would get a token
    /// for anyone else, or without a person from an agent that acts only for people.
    pub(super) fn bound_person(
        &self,
        issuing: &IssuingState,
        delegator: Option<Delegator<'_>>,
        is_svid: bool,
    ) -> Result<Option<SignedIn<'static>>, MintRefusal> {
        let agent = &issuing.agent;
        let subject = delegator.map(|delegator| match delegator {
            Delegator::Agent {
                claims: Claims { sub, .. },
                ..
            } => sub,
            Delegator::Person(person) => &person.id,
        });
        let Some(person) = agent.person() else {
            let is_allowed = !agent.terms.limits.people_only
                || subject.is_some_and(|it| self.directory.is_person(it));
            return is_allowed.then_some(None).ok_or(MintRefusal::OnlyForPeople);
        };
        if is_svid {
            return Err(MintRefusal::CannotNamePerson);
        }
        if subject.is_some_and(|subject| *subject != person.id) {
            return Err(MintRefusal::OtherPerson(person.id.to_string()));
        }
        let grace_s = issuing.settings.person_grace_s;
        let expires_at = self
            .directory
            .person_valid_until(person, &agent.id, grace_s);
        if expires_at <= issuing.now {
            return Err(MintRefusal::AccessDenial(AccessDenial::LoginRequired));
        }
        Ok(Some(SignedIn {
            id: person.id.clone(),
            grant_set: person.grant_set.clone(),
            expires_at,
            // The agent's authorization covers a suspension of its instance's person.
            is_barred: &|| false,
        }))
    }
}

/// What an agent with the grants `own` may do for a person: the overlaps of their grants.
#[must_use]
pub fn common_grants(own: &[Grant], of_person: &[Grant], directory: &Directory) -> Vec<Grant> {
    let connections = directory.connections();
    let mut common: Vec<Grant> = Vec::new();
    for (one, other) in own
        .iter()
        .flat_map(|one| of_person.iter().map(move |other| (one, other)))
    {
        let name = one
            .audience
            .connection_name()
            .or(other.audience.connection_name());
        let connection = name.and_then(|name| connections.get(name));
        // No wildcard opens a connection.
        if connection.is_some() && one.connection_name() != other.connection_name() {
            continue;
        }
        let kind = connection.map(|it| it.rule_kind()).unwrap_or_default();
        let covers = |wide: &Grant, narrow: &Grant| {
            wide.connection_name() == narrow.connection_name() && wide.covers_as(narrow, kind)
        };
        if let Some(grant) = one.intersect(other, kind)
            && !common.iter().any(|known| covers(known, &grant))
        {
            common.push(grant);
        }
    }
    common
}
