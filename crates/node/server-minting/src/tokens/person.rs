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
        issuing: &IssuingState<'_>,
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
                || subject.is_some_and(|subject| self.directory.is_person(subject));
            return is_allowed.then_some(None).ok_or(MintRefusal::OnlyForPeople);
        };
        if is_svid {
            return Err(MintRefusal::CannotNamePerson);
        }
        if subject.is_some_and(|subject| *subject != person.id)
            || delegator.is_some_and(|delegator| delegator.tenant() != person.tenant)
        {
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
            tenant: person.tenant.clone(),
            expires_at,
            // The agent's authorization covers a suspension of its instance's person.
            is_quarantined: &|_| false,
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
        let kind = connection
            .map(|record| record.rule_kind())
            .unwrap_or_default();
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

#[cfg(test)]
mod tests {
    use chancery_authority::Command;
    use chancery_credential::{Subject, UnverifiedToken};
    use chancery_revocation::{Possession, Verdict, validate};
    use chancery_server_replica::test_support::{grant, key};

    use super::*;
    use crate::tokens::{
        MintError, Requester, TokenRequest,
        test_support::{MinterFixture, NOW, certificate, wanted_for},
    };

    const LEDGER: &str = "https://ledger.example/v1";

    /// Ann has a run of `billing`. She may use one ledger, and a service that the agent may not.
    fn fixture(age_s: u64) -> MinterFixture {
        let mut node = MinterFixture::default();
        let audiences = [LEDGER, "https://payroll.example"];
        let grants = audiences.map(|it| grant(it, &["*"], 0, false));
        node.fixture.trust_people(&node.agent, grants.into());
        node.fixture.run_for("ann", &node.agent, age_s);
        node
    }

    fn mint(
        node: &MinterFixture,
        requested: &TokenRequest,
        parent: Option<&str>,
    ) -> Result<String, &'static str> {
        let requester = Requester {
            key: key("ann"),
            ..node.requester()
        };
        let parent = parent.map(|it| UnverifiedToken::parse(it).unwrap());
        let delegator = parent.as_ref().map(|it| Delegator::Agent {
            extra: chancery_credential::ExtraClaims::NONE,
            key_id: it.key_id(),
            claims: it.claims(),
            is_proved: true,
        });
        match node.minter.mint_for(requester, requested, delegator) {
            Ok(minted) => Ok(minted.token),
            Err(MintError::Refused(refusal)) => Err(refusal.code().as_str()),
            Err(_) => Err("not delegated"),
        }
    }

    #[test]
    fn a_run_names_its_person_and_gets_only_what_both_may_do() {
        let node = fixture(0);
        let token = mint(&node, &wanted_for(LEDGER), None).unwrap();
        let exchanged = mint(&node, &wanted_for(LEDGER), Some(&token)).unwrap();
        for token in [token, exchanged] {
            let claims = node.accepted(&token, Possession::default());
            assert_eq!(claims.sub.as_str(), "spiffe://example.org/people/ann");
            assert_eq!(claims.acting_agent(), &node.agent);
        }
        for audience in ["https://ledger.example/v2", "https://payroll.example"] {
            assert!(
                mint(&node, &wanted_for(audience), None).is_err(),
                "{audience}"
            );
        }
    }

    #[test]
    fn a_run_cannot_get_a_token_without_its_person() {
        let node = fixture(0);
        let mut requested = wanted_for(LEDGER);
        assert_eq!(
            mint(&node, &requested, Some(&node.token())),
            Err("OTHER_PERSON")
        );
        requested = wanted_for("https://mail.example/v1");
        requested.scopes = "mail:send".parse().unwrap();
        (requested.narrowed.svid, requested.bearer) = (true, crate::tokens::Bearer::Yes);
        assert_eq!(mint(&node, &requested, None), Err("CANNOT_NAME_PERSON"));
    }

    #[test]
    fn a_token_ends_with_the_grace_period_and_with_a_suspension_of_its_person() {
        let mut node = fixture(590);
        let token = mint(&node, &wanted_for(LEDGER), None).unwrap();
        let claims = node.accepted(&token, Possession::default());
        assert_eq!(claims.exp, NOW.wall + 10);
        node.minter.clock.wall += 10;
        assert_eq!(
            mint(&node, &wanted_for(LEDGER), None),
            Err("LOGIN_REQUIRED")
        );

        node.fixture
            .order(Command::Suspend(Subject::Agent(claims.sub.clone())));
        let possession = Possession {
            certificate: Some(certificate()),
            ..Possession::default()
        };
        let verdict = validate(
            &token,
            &node.expected(),
            possession,
            &node.fixture.view,
            &NOW,
        );
        assert!(matches!(verdict, Verdict::Refused(_)));
    }
}
