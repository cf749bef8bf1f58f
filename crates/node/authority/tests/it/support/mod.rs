//! Test support: one in-memory state that applies commands from named actors, and checks its
//! invariants after each.
#![allow(dead_code)]

pub mod budget;
pub mod consumers;
pub mod finding;
pub mod gateway;
pub mod histories;
pub mod identity_provider;
pub mod keys;
pub mod people;
pub mod sign_in;
pub mod standing;
pub mod trust_domain;
pub mod world;

pub use consumers::Consumers;
pub use keys::{key, later_peer_key, peer_key, signing_key};
pub use world::World;

use chancery_authority::{
    AgentSpec, Answer, Bootstrap, Event, IssuingCaCertificate, NodeSpec, OperatorSpec, Role, Roles,
    ServiceSpec, Settings, WorkloadCertification,
};
use chancery_credential::{
    ClusterId, Grant, GrantSetName, OwnerName, PrincipalName, SpiffeId, Subject,
};

pub const CLUSTER_ID: ClusterId = ClusterId {
    generation: 1,
    random: 0xc0ff_ee00_c0ff_ee00,
};

/// When the tests begin, in milliseconds since the Unix epoch.
pub const START_MS: u64 = 1_800_000_000_000;

pub fn settings() -> Settings {
    Settings::new("example.org".parse().unwrap(), "https://issuer.example.org")
}

pub fn agent_id(name: &str) -> SpiffeId {
    format!("spiffe://example.org/{name}").parse().unwrap()
}

pub fn owner(name: &str) -> OwnerName {
    name.parse().unwrap()
}

pub fn set(name: &str) -> GrantSetName {
    name.parse().unwrap()
}

pub fn principal(name: &str) -> PrincipalName {
    name.parse().unwrap()
}

pub fn agent(name: &str) -> Subject {
    Subject::Agent(agent_id(name))
}

/// A grant from `audience:scope`, for at most a minute and bound tokens only.
pub fn grant(text: &str) -> Grant {
    let (audience, scope) = text.split_once(':').unwrap();
    Grant {
        audience: audience.parse().unwrap(),
        scopes: vec![scope.parse().unwrap()],
        max_ttl_seconds: 60,
        bearer: false,
        limited: None,
    }
}

/// An agent owned by alice, with a key named after it and one grant.
pub fn agent_spec(name: &str) -> AgentSpec {
    let mut spec = AgentSpec::new(agent_id(name), owner("alice"), key(name));
    spec.terms_mut().grants = [grant("files:read")].into();
    spec
}

pub fn operator_spec(name: &str, roles: &[Role]) -> OperatorSpec {
    OperatorSpec {
        name: principal(name),
        roles: Roles::of(roles),
        keys: vec![key(name)],
        expires_at: 0,
        owners: Vec::new(),
    }
}

pub fn service_spec(name: &str) -> ServiceSpec {
    ServiceSpec {
        name: principal(name),
        audiences: vec!["files".parse().unwrap()],
        keys: vec![key(name)],
        introspection: Default::default(),
    }
}

pub fn node_spec(number: u64) -> NodeSpec {
    NodeSpec {
        name: format!("node-{number}"),
        api_address: format!("node-{number}.example.org:7443"),
        peer_address: format!("node-{number}.example.org:7444"),
        peer_key: peer_key(number).public().clone(),
        check_only: false,
    }
}

/// A cluster with four operators of one role each: root is the admin, rita the registrar, rob the
/// responder and ada the auditor.
pub fn bootstrap() -> Bootstrap {
    Bootstrap {
        cluster_id: CLUSTER_ID,
        version: Some(chancery_authority::CLUSTER_VERSION),
        settings: settings(),
        node: node_spec(1),
        operators: vec![
            operator_spec("root", &[Role::Admin]),
            operator_spec("rita", &[Role::Registrar]),
            operator_spec("rob", &[Role::Responder]),
            operator_spec("ada", &[Role::Auditor]),
        ],
    }
}

/// A workload certification with a dummy root and revocation list, which this crate does not parse.
pub fn certification(certificates: Vec<IssuingCaCertificate>) -> WorkloadCertification {
    WorkloadCertification {
        root: [1].into(),
        crl: [2].into(),
        certificates,
    }
}

/// What a command answered.
pub fn answer(events: &[Event]) -> Answer {
    match events.last() {
        Some(Event::Answer { answer, .. }) => answer.clone(),
        other => panic!("no answer, but {other:?}"),
    }
}
