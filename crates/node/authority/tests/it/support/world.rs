//! A test harness that applies commands from named actors to one state.

use std::collections::BTreeSet;

use chancery_authority::{
    Actor, Answer, Command, EnrolmentSpec, Event, Evidence, Meta, OpenSigningKey, Prechecked,
    Reason, Rejection, RequestId, Role, Row, SettingsChange, Stamp, Stamped, State, Table,
    open_signing_key_message,
};
use chancery_credential::{
    EpochNumber, InstanceNumber, KeyThumbprint, NodeNumber, PeerSigningKey, Revision, SecretHash,
    SigningKey, SigningKeyNumber,
};

use super::{
    CLUSTER_ID, Consumers, START_MS, agent_id, answer, bootstrap, key, later_peer_key,
    operator_spec, peer_key, people::person_id, principal, signing_key,
};

/// How long an enrolment secret of the tests can be used.
pub const SECRET_LASTS_MS: u64 = 10 * 60_000;
/// How long an instance of the tests lasts without being renewed.
pub const INSTANCE_LASTS_MS: u64 = 45 * 60_000;

/// A state, the log that led to it, and a clock that the test moves.
pub struct World {
    pub state: State,
    pub log: Vec<(Revision, Stamped)>,
    pub now_ms: u64,
    /// What the nodes' clocks show, if the leader corrects the cluster wall clock.
    pub wall_clock_ms: Option<u64>,
    /// The revocation view and the directory, which receive the events of each applied command.
    pub consumers: Consumers,
    requests: u64,
}

impl World {
    pub fn before_bootstrap() -> Self {
        Self {
            state: State::default(),
            log: Vec::new(),
            now_ms: START_MS,
            wall_clock_ms: None,
            consumers: Consumers::new(),
            requests: 0,
        }
    }

    /// A cluster with one node, one operator for each role, and no agent.
    pub fn bootstrapped() -> Self {
        let mut world = Self::before_bootstrap();
        world.bootstrap(bootstrap()).unwrap();
        world
    }

    /// A cluster with owners alice and bob, and grant set base.
    pub fn with_owners_and_set() -> Self {
        let mut world = Self::bootstrapped();
        for name in ["alice", "bob"] {
            let name = name.parse().unwrap();
            let description = String::new();
            world.must(
                "rita",
                Command::AddOwner {
                    name,
                    description,
                    is_tenant: false,
                },
            );
        }
        world.must(
            "rita",
            Command::PutGrantSet {
                name: "base".parse().unwrap(),
                grants: vec![super::grant("mail:send")],
                keep_tokens: false,
            },
        );
        world
    }

    pub fn bootstrap(
        &mut self,
        bootstrap: chancery_authority::Bootstrap,
    ) -> Result<Vec<Event>, Rejection> {
        let mut stamped = self.stamped(Actor::Bootstrap, None, Command::Bootstrap(bootstrap));
        stamped.meta.authorised_at = Revision(0);
        self.apply(stamped)
    }

    /// Parses an actor written as an operator's name, `agent:name`, `service:name`,
    /// `person:name` or `node:number`. Also returns its key.
    pub fn actor(name: &str) -> (Actor, Option<KeyThumbprint>) {
        match name.split_once(':') {
            None => (Actor::Operator(principal(name)), Some(key(name))),
            Some(("agent", id)) => (Actor::Agent(agent_id(id)), Some(key(id))),
            Some(("service", name)) => (Actor::Service(principal(name)), Some(key(name))),
            Some(("person", name)) => (Actor::Person(person_id(name)), Some(key(name))),
            Some(("node", number)) => (Actor::Node(NodeNumber(number.parse().unwrap())), None),
            Some(_) => panic!("no actor {name}"),
        }
    }

    /// Applies a command as a new request from the named actor.
    pub fn by(&mut self, name: &str, command: Command) -> Result<Vec<Event>, Rejection> {
        let (actor, key) = Self::actor(name);
        let stamped = self.stamped(actor, key, command);
        self.apply(stamped)
    }

    pub fn must(&mut self, name: &str, command: Command) -> Answer {
        let shown = format!("{name}: {command:?}");
        match self.by(name, command) {
            Ok(events) => answer(&events),
            Err(rejection) => panic!("{shown}: {rejection}"),
        }
    }

    /// Adds the operators anna and ben, and turns on two-person approval for `audience`.
    pub fn require_approval(&mut self, audience: &str) {
        for name in ["anna", "ben"] {
            self.must(
                "root",
                Command::AddOperator(operator_spec(name, &Role::ALL)),
            );
        }
        let settings = SettingsChange {
            two_person_approval: Some(true),
            sensitive: Some(vec![audience.parse().unwrap()]),
            ..SettingsChange::default()
        };
        self.must("root", Command::SetSettings(settings));
    }

    pub fn refused(&mut self, name: &str, command: Command) -> Reason {
        let shown = format!("{name}: {command:?}");
        match self.by(name, command) {
            Ok(events) => panic!("{shown}: {events:?}"),
            Err(rejection) => rejection.reason(),
        }
    }

    /// Makes an enrolment secret for an agent.
    pub fn add_secret(&mut self, agent: &str, secret: &str) {
        let spec = EnrolmentSpec {
            secret: SecretHash::of_secret(secret),
            agent: agent_id(agent),
            valid_ms: SECRET_LASTS_MS,
            lifetime_ms: INSTANCE_LASTS_MS,
            run: None,
        };
        self.must("rita", Command::AddEnrolment(spec));
    }

    /// Applies a command that is authenticated with an enrolment secret of `agent`.
    pub fn with_secret(
        &mut self,
        agent: &str,
        secret: &str,
        command: Command,
    ) -> Result<Vec<Event>, Rejection> {
        let mut stamped = self.stamped(Actor::Agent(agent_id(agent)), None, command);
        stamped.meta.evidence = Evidence::EnrolmentSecret(SecretHash::of_secret(secret));
        self.apply(stamped)
    }

    /// Enrols an instance whose key has this name.
    pub fn enrol(&mut self, agent: &str, name: &str) -> InstanceNumber {
        self.add_secret(agent, name);
        let command = Command::Enrol {
            key: key(name),
            description: format!("pod {name}").into(),
        };
        match answer(&self.with_secret(agent, name, command).unwrap()) {
            Answer::Instance(number) => number,
            other => panic!("{other:?}"),
        }
    }

    pub fn stamped(
        &mut self,
        actor: Actor,
        key: Option<KeyThumbprint>,
        command: Command,
    ) -> Stamped {
        self.requests += 1;
        let mut random = [0; 16];
        random[..8].copy_from_slice(&self.requests.to_be_bytes());
        let via = match actor {
            Actor::Node(number) => number,
            _ => self.node_to_call(),
        };
        let digest = KeyThumbprint::of_spki(format!("{command:?}").as_bytes());
        Stamped {
            command,
            meta: Meta {
                actor,
                evidence: key.into(),
                via,
                authorised_at: self.state.revision(),
                reason: "a test".to_owned(),
                request: RequestId {
                    time_ms: self.now_ms,
                    random,
                },
                digest: *digest.as_bytes(),
                is_from_files: false,
            },
            stamp: Stamp {
                time_ms: self.now_ms,
                wall_clock_ms: self.wall_clock_ms,
                entropy: [7; 32],
            },
        }
    }

    /// The node that a caller would choose: the first that is not quarantined.
    fn node_to_call(&self) -> NodeNumber {
        let stands =
            (self.state.nodes()).find(|node| !node.quarantined && node.removed_at.is_none());
        stands.map_or(NodeNumber(1), |node| node.number)
    }

    /// Builds, without applying it, a named actor's command as received by node `via`.
    pub fn through(&mut self, via: u64, name: &str, command: Command) -> Stamped {
        let (actor, key) = Self::actor(name);
        let mut stamped = self.stamped(actor, key, command);
        stamped.meta.via = NodeNumber(via);
        stamped
    }

    /// Readmits a node, with the next of its peer keys.
    pub fn readmit(&mut self, number: u64) {
        let times = (0..).find(|times| {
            let key = later_peer_key(number, *times).public().thumbprint();
            self.state.holder(&key).is_some()
        });
        let peer_key = later_peer_key(number, times.unwrap() + 1).public().clone();
        let node = NodeNumber(number);
        self.must("root", Command::ReadmitNode { node, peer_key });
    }

    /// Applies a command at the next revision, and checks what has to be true after every command.
    pub fn apply(&mut self, stamped: Stamped) -> Result<Vec<Event>, Rejection> {
        let revision = Revision(self.state.revision().0 + 1);
        let before = self.state.clone();
        self.state.take_changed_rows();
        let expected = before.precheck(&stamped);
        let outcome = self.state.apply(revision, &stamped);
        check_precheck(&before, &self.state, &expected, &outcome, &stamped);
        self.log.push((revision, stamped));
        self.state.validate().unwrap();
        self.check_changed_rows(&before);
        match &outcome {
            Ok(events) => {
                self.consumers.publish(&self.state, revision, events);
                answer(events);
            }
            Err(rejection) => check_rejection(&before, &self.state, rejection),
        }
        outcome
    }

    /// Checks that writing the reported changed rows, and no others, to a copy of the state before
    /// makes the state after.
    fn check_changed_rows(&mut self, before: &State) {
        let changed: BTreeSet<_> = self.state.clone().take_changed_rows().into_iter().collect();
        let mut copy = State::default();
        let unchanged = before.rows().filter(|row| !changed.contains(&row.key()));
        let written = changed.iter().filter_map(|key| self.state.row(key));
        unchanged.chain(written).for_each(|row| copy.load_row(row));
        assert!(
            copy == self.state,
            "the changed rows are not all: {changed:?}"
        );
        assert_eq!(copy.digest(), self.state.digest());
    }

    /// A signed request of a process for a signing key in the newest epoch.
    pub fn open_request(&self, node: u64, process: u64, key: &SigningKey) -> OpenSigningKey {
        let node = NodeNumber(node);
        let previous = self
            .state
            .node(node)
            .and_then(|node| node.newest_signing_key);
        let epoch = self
            .state
            .epoch()
            .map_or(EpochNumber(1), |epoch| epoch.number);
        Self::proved_by(&self.peer_key(node), node, epoch, process, previous, key)
    }

    /// The peer key that the node has now; its first, if it is not admitted.
    fn peer_key(&self, node: NodeNumber) -> PeerSigningKey {
        let mut later = (0..10).map(|times| later_peer_key(node.0, times));
        let own = later
            .find(|key| (self.state.node(node)).is_some_and(|node| node.peer_key == *key.public()));
        own.unwrap_or_else(|| peer_key(node.0))
    }

    /// A signing key registration, signed with the node's first peer key.
    pub fn proved(
        node: NodeNumber,
        epoch: EpochNumber,
        process: u64,
        previous: Option<SigningKeyNumber>,
        key: &SigningKey,
    ) -> OpenSigningKey {
        Self::proved_by(&peer_key(node.0), node, epoch, process, previous, key)
    }

    fn proved_by(
        peer_key: &PeerSigningKey,
        node: NodeNumber,
        epoch: EpochNumber,
        process: u64,
        previous: Option<SigningKeyNumber>,
        key: &SigningKey,
    ) -> OpenSigningKey {
        let keys = vec![key.public()];
        let mut request = OpenSigningKey {
            node,
            epoch,
            process,
            previous,
            keys,
            peer_signature: Vec::new(),
            key_signatures: Vec::new(),
            p256: None,
            persistent: false,
            shared: false,
        };
        let message = open_signing_key_message(CLUSTER_ID, &request);
        request.peer_signature = peer_key.sign(&message);
        request.key_signatures = vec![key.sign(&message).to_vec()];
        request
    }

    /// Registers a signing key that is derived from the current revision.
    pub fn open_signing_key(&mut self, node: u64, process: u64) -> SigningKeyNumber {
        let signing = signing_key(self.state.revision().0);
        let request = self.open_request(node, process, &signing);
        match self.must(&format!("node:{node}"), Command::OpenSigningKey(request)) {
            Answer::SigningKey(number) => {
                self.consumers.signers.insert(number, signing);
                number
            }
            other => panic!("{other:?}"),
        }
    }

    /// A token of the agent, as a node would mint it; or why it would not.
    pub fn mint(&self, agent: &str, issuer: SigningKeyNumber) -> Result<String, String> {
        self.consumers.mint(agent, issuer, self.now_ms / 1_000)
    }

    /// Validates a token, and returns `VALID` or the code of the refusal.
    pub fn validate(&self, token: &str) -> &'static str {
        self.consumers.validate(token, self.now_ms / 1_000)
    }

    pub fn pass_ms(&mut self, ms: u64) {
        self.now_ms += ms;
    }
}

/// Checks that the outcome is the predicted one.
fn check_precheck(
    before: &State,
    after: &State,
    expected: &Prechecked,
    outcome: &Result<Vec<Event>, Rejection>,
    stamped: &Stamped,
) {
    let recorded = |state: &State| {
        let mut id = stamped.meta.request;
        id.time_ms = id.time_ms.saturating_add_signed(after.ahead_ms());
        let key = chancery_authority::RequestKey {
            id,
            actor: stamped.meta.actor.clone(),
        };
        state
            .row(&chancery_authority::RowKey::Request(key))
            .is_some()
    };
    match (expected, outcome) {
        (Prechecked::Open, Ok(_)) => {}
        // Reasons that `precheck` does not check.
        (Prechecked::Open, Err(rejection)) => {
            let reason = rejection.reason();
            let unexpected = matches!(
                reason,
                Reason::NotBootstrapped
                    | Reason::AlreadyBootstrapped
                    | Reason::AuthorisedAhead
                    | Reason::RequestsFull
                    | Reason::PendingFull
            );
            let bootstrap = matches!(
                stamped.command,
                Command::Bootstrap(_)
                    | Command::Tick
                    | Command::RaiseVersion(_)
                    | Command::LeaseBudgets(_)
                    | Command::UpdateAccount(_)
            );
            assert!(unexpected || bootstrap, "{rejection} was not foreseen");
        }
        (Prechecked::Decided { revision, outcome }, Ok(events)) => {
            let answer = outcome.clone().unwrap();
            let revision = *revision;
            assert_eq!(events.last(), Some(&Event::Answer { revision, answer }));
        }
        (Prechecked::Decided { outcome, .. }, Err(rejection)) => {
            assert_eq!(outcome.as_ref(), Err(rejection));
        }
        (
            Prechecked::Rejected {
                rejection,
                remembered,
            },
            outcome,
        ) => {
            assert_eq!(outcome.as_ref(), Err(rejection));
            let now = recorded(after) && !recorded(before);
            assert_eq!(*remembered, now, "{rejection}");
        }
    }
}

/// Checks that a rejection only moved the clock and was recorded: nothing else is new, and no
/// reachable row was dropped.
fn check_rejection(before: &State, after: &State, rejection: &Rejection) {
    let counted = |row: &Row| {
        !matches!(
            row.key().table(),
            Table::Clock | Table::WallClock | Table::Request
        )
    };
    let reachable = |row: &Row| match row {
        Row::Watermark(_, revision) => *revision > before.gc_horizon(),
        Row::RevokedToken(token, at) => {
            before.signing_key(token.issuer()).is_some()
                && at.is_none_or(|at| at > before.gc_horizon())
        }
        _ => true,
    };
    let rows =
        |state: &State| -> Vec<Row> { state.rows().filter(counted).filter(reachable).collect() };
    assert!(rows(before) == rows(after), "{rejection} changed something");
}
