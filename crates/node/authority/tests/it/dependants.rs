//! What ends with a template or an identity provider's rule, and programs that share a machine's token.

use std::sync::Arc;

use chancery_authority::{
    AgentRecord, AgentSpec, Answer, Bootstrap, Command, Directory, EnrolmentSpec, InstanceRecord,
    MIN_CLUSTER_VERSION, Principal, Reason, Role, Row, State,
};
use chancery_credential::{InstanceNumber, Revision, SecretHash};

use crate::support::{
    World, agent_id, agent_spec, answer, bootstrap, grant,
    identity_provider::{HOUR_MS, identity_provider},
    key, operator_spec, owner, principal,
    trust_domain::trust_domain,
};

const JOB: &[(&str, &str)] = &[("owner_id", "7"), ("repository_id", "1")];
const MACHINE: &[(&str, &str)] = &[("/kubernetes.io/namespace", "prod"), ("sub", "vm")];
const MOST_ROWS: usize = 4_096;

fn template(grants: &[&str]) -> AgentSpec {
    let mut spec = agent_spec("template");
    spec.terms_mut().grants = grants.iter().map(|it| grant(it)).collect();
    spec
}

fn update(spec: AgentSpec) -> Command {
    Command::UpdateAgent {
        spec,
        keep_tokens: false,
        changed_at: None,
    }
}

fn with_provider(mut world: World) -> World {
    for command in [
        Command::RegisterAgent(agent_spec("a")),
        Command::RegisterAgent(template(&["files:read", "files:write"])),
        Command::PutIdentityProvider(identity_provider()),
    ] {
        world.must("rita", command);
    }
    world
}

fn enrol(world: &mut World, token: &str, claims: &[(&str, &str)], name: &str) -> InstanceNumber {
    match answer(&world.show_token(token, claims, name).unwrap()) {
        Answer::Instance(number) => number,
        other => panic!("{other:?}"),
    }
}

fn grant_count(directory: &Directory, name: &str) -> Option<usize> {
    match directory.active_principal(&key(name), 0) {
        Ok(Principal::Agent(agent)) => Some(agent.terms.grants.len()),
        _ => None,
    }
}

/// A cluster with many instances of the template's rule, each of its own agent.
struct Fleet {
    world: World,
    state: State,
    directory: Directory,
    size: u64,
}

impl Fleet {
    fn new(size: u64) -> Self {
        let mut world = with_provider(World::with_owners_and_set());
        let first = enrol(&mut world, "token", JOB, "job");
        let mut state = world.state.clone();
        let instance = Arc::clone(state.instance(first).unwrap());
        let agent = Arc::clone(state.agent(&instance.agent).unwrap());
        for index in 1..=size {
            let mut agent = AgentRecord::clone(&agent);
            agent.spec.id = agent_id(&format!("repo-x{index}"));
            state.load_row(Row::Instance(Arc::new(InstanceRecord {
                number: InstanceNumber(first.0 + index),
                agent: agent.id.clone(),
                key: key(&format!("job {index}")),
                workload: None,
                ..InstanceRecord::clone(&instance)
            })));
            state.load_row(Row::Agent(Arc::new(agent)));
        }
        state.advance(Revision(first.0 + size));
        let directory = Directory::new();
        directory.replace(&state);
        Self {
            world,
            state,
            directory,
            size,
        }
    }

    /// Applies a command, and checks that it changes few rows.
    fn apply(&mut self, actor: &str, command: Command) -> Result<(), Reason> {
        let request = self.world.through(1, actor, command);
        let revision = Revision(self.state.revision().0 + 1);
        let events = self.state.apply(revision, &request);
        assert!(self.state.take_changed_rows().len() <= MOST_ROWS);
        let events = events.map_err(|it| it.reason())?;
        self.directory.publish(&self.state, &events);
        Ok(())
    }

    fn sweep(&mut self) {
        while self.state.has_expired_registrations() {
            self.apply("node:1", Command::ExpireRegistrations).unwrap();
        }
    }

    /// The number of grants of the instance that a sweep reaches last.
    fn last_grant_count(&self) -> Option<usize> {
        grant_count(&self.directory, &format!("job {}", self.size - 1))
    }

    fn has_revoked_the_templates_tokens(&self) -> bool {
        let name = chancery_credential::GrantSetName::of_template(&agent_id("template"));
        let subject = chancery_credential::Subject::GrantSet(name);
        self.state.watermark(&subject) == Some(self.state.revision())
    }
}

#[test]
fn dependants_end_at_once_and_are_dropped_in_batches() {
    narrow_and_remove_template(Fleet::new(5_000));
    remove_provider(Fleet::new(5_000));
}

#[test]
#[ignore = "under load or faults: make test-load"]
fn no_command_changes_many_rows_for_a_hundred_thousand_dependants() {
    narrow_and_remove_template(Fleet::new(100_000));
    remove_provider(Fleet::new(100_000));
}

fn narrow_and_remove_template(mut fleet: Fleet) {
    assert_eq!(fleet.last_grant_count(), Some(2));
    let narrowed = update(template(&["files:read"]));
    fleet.apply("rita", narrowed).unwrap();
    assert_eq!(fleet.last_grant_count(), Some(1));
    assert!(fleet.has_revoked_the_templates_tokens());

    let remove = Command::RemoveAgent(agent_id("template"));
    fleet.apply("rita", remove).unwrap();
    assert_eq!(fleet.last_grant_count(), None);
    assert!(fleet.has_revoked_the_templates_tokens());
    let register = Command::RegisterAgent(template(&["files:read"]));
    let early = fleet.apply("rita", register.clone());
    assert_eq!(early, Err(Reason::TemplateInRemoval));
    fleet.sweep();
    fleet.apply("rita", register).unwrap();
    assert_eq!(fleet.last_grant_count(), None);
    assert_eq!(fleet.state.agent_count(), 2);
}

fn remove_provider(mut fleet: Fleet) {
    let remove = Command::RemoveIdentityProvider(principal("ci"));
    fleet.apply("rita", remove).unwrap();
    assert_eq!(fleet.last_grant_count(), None);
    assert!(fleet.has_revoked_the_templates_tokens());
    fleet.sweep();
    assert_eq!(fleet.state.instances().count(), 0);
}

#[test]
fn an_agent_cannot_be_given_more_than_its_template_has() {
    let mut world = with_provider(World::with_owners_and_set());
    enrol(&mut world, "token", JOB, "job");
    let mut spec = world.state.agent(&agent_id("repo-1")).unwrap().spec.clone();
    spec.terms_mut().grants = [grant("files:read"), grant("mail:send")].into();
    let refusal = world.refused("rita", update(spec.clone()));
    assert_eq!(refusal, Reason::TemplateExceeded);
    world.must("rita", update(template(&["files:*", "mail:send"])));
    world.must("rita", update(spec));
}

#[test]
fn a_rule_with_a_narrower_template_does_not_enrol_for_the_previous_templates_agent() {
    let mut world = with_provider(World::with_owners_and_set());
    enrol(&mut world, "first", JOB, "first");
    let mut spec = identity_provider();
    spec.rules[1].like = Some(agent_id("a"));
    world.must("rita", Command::PutIdentityProvider(spec));
    let refusal = world.show_token("second", JOB, "second").unwrap_err();
    assert_eq!(refusal.reason(), Reason::TemplateDiffers);
    world.must("rita", Command::RemoveAgent(agent_id("template")));
    enrol(&mut world, "second", JOB, "second");
    assert_eq!(grant_count(&world.consumers.directory, "second"), Some(1));
}

#[test]
fn programs_share_a_machines_token_and_a_suspension_blocks_its_identity() {
    let mut world = with_provider(World::with_owners_and_set());
    let first = enrol(&mut world, "token", MACHINE, "first");
    enrol(&mut world, "token", MACHINE, "second");
    let stands = |world: &World| {
        ["first", "second"].map(|name| grant_count(&world.consumers.directory, name).is_some())
    };
    assert_eq!(stands(&world), [true, true]);
    world.must("rob", Command::Suspend(first.subject()));
    assert_eq!(stands(&world), [false, false]);
    let refusal = world.show_token("next token", MACHINE, "third");
    assert_eq!(refusal.unwrap_err().reason(), Reason::ActorSuspended);
    let other = [MACHINE[0], ("sub", "other")];
    enrol(&mut world, "other token", &other, "other");
    world.must("rob", Command::Resume(first.subject()));
    enrol(&mut world, "next token", MACHINE, "third");
}

#[test]
fn a_federated_cluster_remembers_which_agents_it_has_removed() {
    let mut world = with_provider(World::with_owners_and_set());
    world.must("root", Command::PutTrustDomain(trust_domain("partner.org")));
    enrol(&mut world, "token", JOB, "job");
    let has_lost_access = |world: &World| {
        ["a", "repo-1", "unknown"].map(|name| world.state.has_lost_access(&agent_id(name)))
    };
    assert_eq!(has_lost_access(&world), [false; 3]);
    for name in ["a", "template"] {
        world.must("rita", Command::RemoveAgent(agent_id(name)));
    }
    assert_eq!(has_lost_access(&world), [true, true, false]);
}

#[test]
fn before_the_raise_a_removal_says_that_its_dependants_remain() {
    let mut world = World::before_bootstrap();
    let version = Some(MIN_CLUSTER_VERSION);
    (world.bootstrap(Bootstrap {
        version,
        ..bootstrap()
    }))
    .unwrap();
    let alice = Command::AddOwner {
        name: owner("alice"),
        description: String::new(),
        is_tenant: false,
    };
    world.must("rita", alice);
    let mut world = with_provider(world);
    enrol(&mut world, "token", JOB, "job");
    let commands = [
        Command::RemoveIdentityProvider(principal("ci")),
        Command::RemoveAgent(agent_id("template")),
        update(template(&["files:read"])),
    ];
    for command in &commands {
        assert!(world.state.consequences(command).not_ended.is_some());
    }
    world.must("root", Command::RaiseVersion(MIN_CLUSTER_VERSION + 1));
    let effects = commands.map(|command| {
        let consequences = world.state.consequences(&command);
        assert_eq!(consequences.not_ended, None);
        consequences.side_effects.concat()
    });
    let expected = [
        "ended 1 instance",
        "ended this template's 1 agent",
        "ended the tokens of this template's 1 agent",
    ];
    assert_eq!(effects, expected);
}

#[test]
fn removed_access_is_recognized_whatever_its_conditions_and_also_after_it_expired() {
    let mut world = with_provider(World::with_owners_and_set());
    let restored = |world: &World, command: &Command| {
        let access = world.state.access_restored_by(command);
        Vec::from_iter(access.iter().map(ToString::to_string))
    };
    world.must("rita", update(template(&["files:read"])));
    let mut edited = template(&["files:read", "files:write"]);
    edited.terms_mut().grants[1].bearer = true;
    assert_eq!(
        restored(&world, &update(edited)),
        ["the grant for files write"]
    );

    let mut limited = agent_spec("a");
    limited.terms_mut().limits.rate = 1;
    world.must("rita", update(limited));
    let unlimited = update(agent_spec("a"));
    assert_eq!(restored(&world, &unlimited), ["a higher rate limit"]);

    let mut expiring = agent_spec("a");
    expiring.expires_at = world.now_ms / 1_000 + 3;
    world.must("rita", update(expiring));
    world.pass_ms(5_000);
    world.must("node:1", Command::ExpireRegistrations);
    let register = Command::RegisterAgent(agent_spec("a"));
    assert_eq!(restored(&world, &register), ["the registration"]);
}

#[test]
fn a_secret_expires_with_its_makers_registration() {
    let mut world = with_provider(World::with_owners_and_set());
    let mut maker = operator_spec("maker", &[Role::Registrar]);
    maker.expires_at = world.now_ms / 1_000 + 3;
    world.must("root", Command::AddOperator(maker));
    let spec = EnrolmentSpec {
        secret: SecretHash::of_secret("secret"),
        agent: agent_id("a"),
        valid_ms: HOUR_MS,
        lifetime_ms: HOUR_MS,
        run: None,
    };
    world.must("maker", Command::AddEnrolment(spec));
    world.pass_ms(5_000);
    let (key, description) = (key("instance"), "".into());
    let refusal = world.with_secret("a", "secret", Command::Enrol { key, description });
    assert_eq!(refusal.unwrap_err().reason(), Reason::EnrolmentUnknown);
}
