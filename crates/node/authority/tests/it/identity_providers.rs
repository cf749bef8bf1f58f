//! Identity providers: which of their tokens enrol an instance of which agent, and how often.

use crate::support::{
    World, agent, agent_id, agent_spec,
    identity_provider::{HOUR_MS, identity_provider},
    key, principal,
};
use chancery_authority::{
    Actor, Answer, Command, Event, Evidence, IdentityProviderSpec, Reason, Table,
};
use chancery_credential::{InstanceNumber, SecretHash, SigningKeyNumber, Subject};

struct ProviderFixture {
    world: World,
    signing_key: SigningKeyNumber,
}

impl ProviderFixture {
    fn new() -> Self {
        let mut world = World::with_owners_and_set();
        for name in ["a", "b", "template"] {
            let mut spec = agent_spec(name);
            if name != "b" {
                spec.keys = [].into();
            }
            world.must("rita", Command::RegisterAgent(spec));
        }
        world.must("rita", Command::PutIdentityProvider(identity_provider()));
        let issuer = world.open_signing_key(1, 100);
        Self {
            world,
            signing_key: issuer,
        }
    }

    /// Enrols with the provider token `token` and the claims `shown`, using the key called `name`.
    fn show(
        &mut self,
        token: &str,
        shown: &[(&str, &str)],
        name: &str,
    ) -> Result<InstanceNumber, Reason> {
        let events = self.world.show_token(token, shown, name);
        let events = events.map_err(|rejection| rejection.reason())?;
        match events.last() {
            Some(Event::Answer {
                answer: Answer::Instance(number),
                ..
            }) => Ok(*number),
            other => panic!("no instance: {other:?}"),
        }
    }

    fn show_pod(&mut self, token: &str, name: &str) -> Result<InstanceNumber, Reason> {
        let shown = [
            ("/kubernetes.io/namespace", "prod"),
            ("/kubernetes.io/pod/uid", token),
        ];
        self.show(token, &shown, name)
    }

    fn mint(&self, name: &str) -> Result<String, String> {
        let now_s = self.world.now_ms / 1_000;
        self.world
            .consumers
            .mint_with(key(name), self.signing_key, now_s)
    }

    fn rows_left(&self) -> usize {
        let tables = [Table::Instance, Table::ProviderToken];
        let rows = self.world.state.rows();
        rows.filter(|row| tables.contains(&row.key().table()))
            .count()
    }
}

#[test]
fn a_token_enrols_an_instance_of_the_agent_that_its_claims_name() {
    let mut trusting = ProviderFixture::new();
    trusting.show_pod("t1", "p1").unwrap();
    let token = trusting.mint("p1").unwrap();
    assert_eq!(trusting.world.validate(&token), "VALID");
    trusting.world.must("rob", Command::Suspend(agent("a")));
    assert_eq!(trusting.world.validate(&token), "AGENT_REVOKED");
    assert_eq!(trusting.show_pod("t2", "p2"), Err(Reason::ActorSuspended));

    let other = trusting.show("t3", &[("/kubernetes.io/namespace", "dev")], "p3");
    assert_eq!(other, Err(Reason::ProviderNoRule));
    let none = trusting.show("t3", &[], "p3");
    assert_eq!(none, Err(Reason::ProviderNoRule));
}

#[test]
fn a_crashed_container_can_re_enrol_but_a_suspended_one_cannot() {
    let mut trusting = ProviderFixture::new();
    trusting.show_pod("t1", "before").unwrap();
    let previous = trusting.mint("before").unwrap();
    let present = trusting.show_pod("t1", "after").unwrap();
    assert_eq!(trusting.world.validate(&previous), "GRANT_SET_REVOKED");
    assert_eq!(trusting.mint("before").unwrap_err(), "UNKNOWN_KEY");
    let token = trusting.mint("after").unwrap();
    assert_eq!(trusting.world.validate(&token), "VALID");

    // The instance removes itself, as on a clean exit, and then starts again.
    let stamped = trusting.world.stamped(
        Actor::Agent(agent_id("a")),
        Some(key("after")),
        Command::EndInstance(present),
    );
    trusting.world.apply(stamped).unwrap();
    let again = trusting.show_pod("t1", "again").unwrap();

    trusting
        .world
        .must("rob", Command::Suspend(again.subject()));
    assert_eq!(
        trusting.show_pod("t1", "p4"),
        Err(Reason::ProviderTokenBlocked)
    );
    trusting.world.must("rob", Command::EndInstance(again));
    assert_eq!(
        trusting.show_pod("t1", "p4"),
        Err(Reason::ProviderTokenBlocked)
    );
    trusting.show_pod("another token", "p4").unwrap();
}

#[test]
fn a_template_registers_an_agent_for_each_value_of_a_claim() {
    let mut trusting = ProviderFixture::new();
    let of = |id| [("owner_id", "7"), ("repository_id", id)];
    trusting.show("t1", &of("42"), "p1").unwrap();
    let registered = trusting.world.state.agent(&agent_id("repo-42")).unwrap();
    let template = trusting.world.state.agent(&agent_id("template")).unwrap();
    assert_eq!(registered.terms, template.terms);
    assert!(registered.keys.is_empty());
    let token = trusting.mint("p1").unwrap();
    assert_eq!(trusting.world.validate(&token), "VALID");
    trusting.show("t2", &of("42"), "p2").unwrap();

    let climbing = trusting.show("t3", &of("42/../a"), "p3");
    assert_eq!(climbing, Err(Reason::IdentityProviderAgent));
    // A suspended agent id cannot enrol, whether or not it is registered.
    trusting
        .world
        .must("rob", Command::Suspend(agent("repo-43")));
    assert_eq!(
        trusting.show("t3", &of("43"), "p3"),
        Err(Reason::ActorSuspended)
    );
    assert!(trusting.world.state.agent(&agent_id("repo-43")).is_none());
    trusting
        .world
        .must("rob", Command::Suspend(agent("template")));
    assert_eq!(
        trusting.show("t3", &of("44"), "p3"),
        Err(Reason::ActorSuspended)
    );
    assert_eq!(
        trusting.show("t4", &of("42"), "p4"),
        Err(Reason::ActorSuspended)
    );
}

#[test]
fn a_provider_token_cannot_manage_unrelated_agents_or_enrol_with_a_key_in_use() {
    let mut trusting = ProviderFixture::new();
    for command in [
        Command::Suspend(agent("b")),
        Command::RegisterAgent(agent_spec("c")),
        Command::EndInstance(InstanceNumber(1)),
    ] {
        let actor = Actor::IdentityProvider(principal("ci"));
        let mut stamped = trusting.world.stamped(actor, None, command);
        stamped.meta.evidence = Evidence::ProviderToken(SecretHash::of_secret("t1"));
        let refused = trusting.world.apply(stamped).unwrap_err();
        assert_eq!(refused.reason(), Reason::RoleMissing);
    }
    // An instance cannot enrol with another principal's key.
    assert_eq!(trusting.show_pod("t1", "b"), Err(Reason::KeyInUse));
    let remove = Command::RemoveIdentityProvider(principal("ci"));
    trusting.world.must("rita", remove);
    assert_eq!(trusting.show_pod("t1", "p1"), Err(Reason::ActorUnknown));
}

#[test]
fn an_identity_provider_can_suspend_only_agents_that_it_enrols() {
    let mut trusting = ProviderFixture::new();
    trusting.show_pod("t1", "p1").unwrap();
    let stop = |trusting: &mut ProviderFixture, name, evidence| {
        let actor = Actor::IdentityProvider(principal("ci"));
        let mut stamped = trusting
            .world
            .stamped(actor, None, Command::Suspend(agent(name)));
        stamped.meta.evidence = evidence;
        trusting.world.apply(stamped).map(drop)
    };
    let said = || Evidence::ProviderToken(SecretHash::of_secret("it is stopped"));
    // It may suspend any id that its rules can produce, registered or not.
    stop(&mut trusting, "repo-42", said()).unwrap();
    let nothing = stop(&mut trusting, "a", Evidence::Nothing).unwrap_err();
    assert_eq!(nothing.reason(), Reason::ActorKeyNotTheirs);
    assert!(trusting.mint("p1").is_ok());
    stop(&mut trusting, "a", said()).unwrap();
    assert!(trusting.mint("p1").is_err());
    // It may not suspend other agents, and only operators may resume.
    let other = stop(&mut trusting, "template", said()).unwrap_err();
    assert_eq!(other.reason(), Reason::RoleMissing);
    let actor = Actor::IdentityProvider(principal("ci"));
    let mut resume = trusting
        .world
        .stamped(actor, None, Command::Resume(agent("a")));
    resume.meta.evidence = said();
    assert_eq!(
        trusting.world.apply(resume).unwrap_err().reason(),
        Reason::RoleMissing
    );
}

#[test]
fn an_expired_provider_token_leaves_no_rows() {
    let mut trusting = ProviderFixture::new();
    let number = trusting.show_pod("t1", "p1").unwrap();
    trusting.world.must("rob", Command::EndInstance(number));
    assert_eq!(trusting.rows_left(), 1, "it keeps the token out");
    trusting.world.pass_ms(HOUR_MS);
    trusting.world.must("node:1", Command::ExpireInstances);
    assert_eq!(trusting.rows_left(), 0);
}

#[test]
fn an_invalid_identity_provider_is_rejected() {
    let mut trusting = ProviderFixture::new();
    let mut refused = |change: &dyn Fn(&mut IdentityProviderSpec)| {
        let mut spec = identity_provider();
        change(&mut spec);
        trusting
            .world
            .refused("rita", Command::PutIdentityProvider(spec))
    };
    let invalid = Reason::IdentityProviderInvalid;
    assert_eq!(
        refused(&|it| it.issuer = "http://issuer.example".into()),
        invalid
    );
    assert_eq!(refused(&|it| it.audience.clear()), invalid);
    assert_eq!(refused(&|it| it.rules.clear()), invalid);
    assert_eq!(refused(&|it| it.name = principal("copy")), invalid);
    let joined = "spiffe://example.org/{owner_id}-{repository_id}";
    assert_eq!(
        refused(&|it| it.rules[0].agent = joined.into()),
        Reason::ProviderRule
    );
    assert_eq!(
        refused(&|it| it.rules[0].claims.clear()),
        Reason::ProviderRule
    );
    let elsewhere = "spiffe://other.org/{owner_id}";
    assert_eq!(
        refused(&|it| it.rules[0].agent = elsewhere.into()),
        Reason::OutsideTrustDomain
    );
    assert_eq!(
        refused(&|it| it.rules[0].like = Some(agent_id("nobody"))),
        Reason::AgentUnknown
    );
    assert_eq!(
        refused(&|it| it.rules[0].lifetime_ms = 1),
        Reason::InstanceLifetime
    );
    trusting
        .world
        .must("rob", Command::Suspend(Subject::Everything));
    assert_eq!(trusting.show_pod("t1", "p1"), Err(Reason::ActorSuspended));
}

#[test]
fn suspending_an_expired_instance_blocks_its_provider_token() {
    let mut trusting = ProviderFixture::new();
    let number = trusting.show_pod("t1", "p1").unwrap();
    trusting.world.pass_ms(46 * 60_000);
    trusting.world.must("node:1", Command::ExpireInstances);
    trusting
        .world
        .must("rob", Command::Suspend(number.subject()));
    assert_eq!(
        trusting.show_pod("t1", "p2"),
        Err(Reason::ProviderTokenBlocked)
    );
}

#[test]
fn a_re_enrolled_instance_keeps_its_number_and_can_be_suspended_by_it() {
    let mut trusting = ProviderFixture::new();
    let number = trusting.show_pod("t1", "p1").unwrap();
    assert_eq!(trusting.show_pod("t1", "p2"), Ok(number));
    trusting
        .world
        .must("rob", Command::Suspend(number.subject()));
    assert_eq!(trusting.mint("p2").unwrap_err(), "INSTANCE_SUSPENDED");
}

#[test]
fn enrolment_is_rejected_if_the_providers_keys_changed_after_the_token_check() {
    let mut trusting = ProviderFixture::new();
    let actor = Actor::IdentityProvider(principal("ci"));
    let checked_by = trusting
        .world
        .state
        .identity_provider(&principal("ci"))
        .unwrap()
        .changed_at;
    let shown = [("/kubernetes.io/namespace", "prod")];
    let command = crate::support::identity_provider::enrolment(&shown, "p1", checked_by);
    let mut stamped = trusting.world.stamped(actor, None, command);
    stamped.meta.evidence = Evidence::ProviderToken(SecretHash::of_secret("t1"));
    // Meanwhile a registrar replaces the keys, because one was stolen.
    let mut spec = identity_provider();
    spec.keys = chancery_authority::ProviderKeySource::Given("{\"keys\":[]}".to_owned());
    trusting
        .world
        .must("rita", Command::PutIdentityProvider(spec));
    let refused = trusting.world.apply(stamped).unwrap_err();
    assert_eq!(refused.reason(), Reason::IdentityProviderChanged);
}
