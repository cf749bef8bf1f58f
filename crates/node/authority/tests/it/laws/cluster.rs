//! A state that is cheap to copy, so that the model can try requests without changing it.

use std::{fmt, rc::Rc};

use chancery_authority::{
    Actor, Answer, Command, Evidence, Linked, Meta, OperatorSpec, Prechecked, Reason, RequestId,
    Role, Row, SettingsChange, Stamp, Stamped, State,
};
use chancery_credential::{ClusterId, KeyThumbprint, NodeNumber, Revision, Subject};

use super::{
    access::CONNECTION,
    commands::{SENSITIVE, TENANTS, add_tenant, first_registry},
};
use crate::support::{
    World, answer, key, node_spec, operator_spec, owner, people::staff, principal, service_spec,
};

#[derive(Clone)]
pub struct Cluster {
    pub state: State,
    pub now_ms: u64,
    /// One request of each kind of command.
    pub samples: Rc<Vec<Request>>,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub actor: Actor,
    pub evidence: Evidence,
    pub command: Command,
    /// How far the sender's clock is ahead.
    pub ahead_ms: u64,
}

impl Request {
    /// A request of an actor that is named as for [`World::actor`].
    pub fn by(name: &str, command: Command) -> Self {
        let (actor, key) = World::actor(name);
        Self::of(actor, key.into(), command)
    }

    pub const fn of(actor: Actor, evidence: Evidence, command: Command) -> Self {
        Self {
            actor,
            evidence,
            command,
            ahead_ms: 0,
        }
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (actor, command) = (&self.actor, &self.command);
        let (name, about) = (command.name(), command.about().join(" "));
        let text = format!("{actor} {name} {about} {}", command.details());
        f.write_str(&text.replace("spiffe://example.org/", ""))
    }
}

impl Cluster {
    /// Creates a two-node cluster with the initial registry and extra operators. Anna, ben and eve
    /// have all roles, and ron is a registrar. Tina is a registrar and responder for the owner
    /// alice, and tess a registrar for alice and bob.
    pub fn new(two_person_approval: bool) -> Self {
        let mut world = World::with_owners_and_set();
        world.must("root", Command::AdmitNode(node_spec(2)));
        world.open_signing_key(1, 100);
        world.open_signing_key(2, 100);
        world.must("rita", Command::AddService(service_spec("s")));
        let tina = OperatorSpec {
            owners: vec![owner("alice")],
            ..operator_spec("tina", &[Role::Registrar, Role::Responder])
        };
        let admins = ["anna", "ben", "eve"].map(|name| operator_spec(name, &Role::ALL));
        let tess = OperatorSpec {
            owners: vec![owner("alice"), owner("bob")],
            ..operator_spec("tess", &[Role::Registrar])
        };
        let others = [tina, tess, operator_spec("ron", &[Role::Registrar])];
        for spec in admins.into_iter().chain(others) {
            world.must("root", Command::AddOperator(spec));
        }
        for command in first_registry().into_iter().chain([add_tenant(TENANTS[0])]) {
            world.must("anna", command);
        }
        let settings = SettingsChange {
            two_person_approval: Some(two_person_approval),
            sensitive: Some([SENSITIVE, CONNECTION].map(|it| it.parse().unwrap()).into()),
            ..SettingsChange::default()
        };
        world.must("root", Command::SetSettings(settings));
        let samples = crate::permissions::table(&world).into_iter();
        let sample = |(command, senders): (_, &[&str])| {
            Request::by(senders.first().unwrap_or(&"root"), command)
        };
        Self {
            samples: Rc::new(samples.map(sample).collect()),
            state: world.state,
            now_ms: world.now_ms,
        }
    }

    /// Like [`Self::new`], with people who may run the agents `a` and `b`.
    pub fn with_people(two_person_approval: bool) -> Self {
        let mut cluster = Self::new(two_person_approval);
        let put = Request::by("anna", Command::PutIdentityProvider(staff(&["a", "b"])));
        if let Answer::Pending(number) = cluster.send(&put).unwrap() {
            cluster
                .send(&Request::by("ben", Command::Approve(number)))
                .unwrap();
        }
        cluster
    }

    fn stamped(&self, request: &Request) -> Stamped {
        let revision = self.state.revision();
        let node = (self.state.nodes()).find(|node| !node.quarantined && node.removed_at.is_none());
        let digest = KeyThumbprint::of_spki(request.to_string().as_bytes());
        Stamped {
            command: request.command.clone(),
            meta: Meta {
                actor: request.actor.clone(),
                evidence: request.evidence,
                via: node.map_or(NodeNumber(1), |node| node.number),
                authorised_at: revision,
                reason: String::new(),
                request: RequestId {
                    time_ms: self.now_ms + request.ahead_ms,
                    random: u128::from(revision.0).to_be_bytes(),
                },
                digest: *digest.as_bytes(),
                is_from_files: false,
            },
            stamp: Stamp {
                time_ms: self.now_ms,
                wall_clock_ms: None,
                entropy: [7; 32],
            },
        }
    }

    pub fn send(&mut self, request: &Request) -> Result<Answer, Reason> {
        let stamped = self.stamped(request);
        let revision = Revision(self.state.revision().0 + 1);
        let events = self.state.apply(revision, &stamped);
        self.state.take_changed_rows();
        events.map(|it| answer(&it)).map_err(|it| it.reason())
    }

    /// Applies a request, then checks the state's invariants, and that any rejection predicted by
    /// `precheck` occurred.
    pub fn send_checked(&mut self, request: &Request) -> Result<Answer, Reason> {
        let predicted = self.state.precheck(&self.stamped(request));
        let outcome = self.send(request);
        if let Prechecked::Rejected { rejection, .. } = predicted {
            assert_eq!(outcome, Err(rejection.reason()), "{request}");
        }
        self.state.validate().unwrap();
        outcome
    }

    /// Applies the request to a copy of the cluster. Returns `None` if it is rejected or needs
    /// approval.
    pub fn after(&self, request: &Request) -> Option<Self> {
        let mut copy = self.clone();
        let outcome = copy.send(request).ok();
        outcome.filter(|it| it.pending().is_none()).map(|_| copy)
    }

    pub fn restore(&mut self, operator: &str) {
        let generation = self.state.cluster_id().unwrap().generation + 1;
        let cluster_id = ClusterId {
            generation,
            random: 9,
        };
        self.state.succeed(cluster_id, None).unwrap();
        self.state.admit_first(&node_spec(50 + generation)).unwrap();
        let reserved = self.state.reserve_resumption(&key(operator));
        assert!(reserved.is_none_or(|name| name == principal(operator)));
    }

    /// A copy without two-person approval, in which nothing is suspended but `subject`.
    pub fn only_suspended(&self, subject: Option<&Subject>) -> Self {
        let mut state = State::default();
        for row in self.state.rows() {
            match row {
                Row::Suspension(other, _) if Some(&other) != subject => {}
                Row::Link(link, 0)
                    if Some(&link.subject) != subject
                        && !matches!(link.to, Linked::Removal | Linked::RemovedKey(_)) => {}
                Row::Request(..) | Row::Pending(_) | Row::Watermark(..) => {}
                Row::Settings(mut settings) => {
                    std::sync::Arc::make_mut(&mut settings).two_person_approval = false;
                    state.load_row(Row::Settings(settings));
                }
                row => state.load_row(row),
            }
        }
        Self {
            state,
            now_ms: self.now_ms,
            samples: Rc::clone(&self.samples),
        }
    }
}
