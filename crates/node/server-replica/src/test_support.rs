//! A cluster state for tests and benchmarks: bootstrapped, with one node, one operator with every
//! role, and whatever a test adds.

#![allow(clippy::unwrap_used, clippy::panic)]

use std::sync::Arc;

use chancery_authority::{
    Actor, AgentSpec, Answer, Bootstrap, Command, Directory, EnrolmentSpec, Event, Evidence,
    IdentityProviderSpec, LogIn, Meta, NodeSpec, OpenSigningKey, OperatorSpec, People,
    ProvedP256Key, ProviderClaim, ProviderKeySource, ProviderRule, RequestId, Role, Roles,
    RunStart, Settings, SigningKeyRecord, Stamp, Stamped, State, open_signing_key_message,
};
use chancery_credential::{
    ClusterId, Grant, GrantSetName, KeyThumbprint, NodeNumber, P256SigningKey, PeerSigningKey,
    Revision, SecretHash, SigningKey, SigningKeyNumber, SpiffeId, Subject,
};
use chancery_revocation::{Change, View};

const CLUSTER_ID: ClusterId = ClusterId {
    generation: 1,
    random: 5,
};
/// The time of every command until [`StateFixture::advance_time_to`] moves it, milliseconds since the Unix
/// epoch.
pub const NOW_MS: u64 = 1_800_000_000_000;
const HOUR_MS: u64 = 3_600_000;

/// The replicated state, with the directory and the view that a node publishes of it.
pub struct StateFixture {
    pub state: State,
    pub directory: Arc<Directory>,
    pub view: Arc<View>,
    peer: PeerSigningKey,
    requests: u64,
    /// The timestamp of the next commands, in milliseconds since the Unix epoch.
    now_ms: u64,
}

impl StateFixture {
    pub fn bootstrapped() -> Self {
        let peer = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
        let mut fixture = Self {
            state: State::default(),
            directory: Arc::new(Directory::new()),
            view: Arc::new(View::new(CLUSTER_ID)),
            peer: PeerSigningKey::from_pkcs8_der(&peer.serialize_der()).unwrap(),
            requests: 0,
            now_ms: NOW_MS,
        };
        let bootstrap = Bootstrap {
            cluster_id: CLUSTER_ID,
            version: Some(chancery_authority::CLUSTER_VERSION),
            settings: Settings::new("example.org".parse().unwrap(), "https://chancery.example"),
            node: NodeSpec {
                name: "node-1".into(),
                api_address: "node-1:7411".into(),
                peer_address: "node-1:7412".into(),
                peer_key: fixture.peer.public().clone(),
                check_only: false,
            },
            operators: vec![OperatorSpec {
                name: "root".parse().unwrap(),
                roles: Roles::of(&Role::ALL),
                keys: vec![key("root")],
                expires_at: 0,
                owners: Vec::new(),
            }],
        };
        fixture.apply(Actor::Bootstrap, None, Command::Bootstrap(bootstrap));
        let (name, description) = ("payments".parse().unwrap(), String::new());
        fixture.order(Command::AddOwner {
            name,
            description,
            is_tenant: false,
        });
        fixture
    }

    /// Applies a command of the operator. Returns its events; the last one is its answer.
    pub fn order(&mut self, command: Command) -> Vec<Event> {
        let root = Actor::Operator("root".parse().unwrap());
        self.apply(root, Some(key("root")), command)
    }

    /// Applies a command of the node.
    pub fn node(&mut self, command: Command) -> Vec<Event> {
        self.apply(Actor::Node(NodeNumber(1)), None, command)
    }

    fn apply(&mut self, actor: Actor, key: Option<KeyThumbprint>, command: Command) -> Vec<Event> {
        self.apply_by(actor, key.into(), command)
    }

    /// Enrols an instance of an agent, with a key that is made from its name.
    pub fn enrol(&mut self, agent: &SpiffeId, name: &str) {
        let secret = SecretHash::of_secret(name);
        self.order(Command::AddEnrolment(EnrolmentSpec {
            secret,
            agent: agent.clone(),
            valid_ms: HOUR_MS,
            lifetime_ms: 24 * HOUR_MS,
            run: None,
        }));
        self.use_secret(agent, name);
    }

    fn use_secret(&mut self, agent: &SpiffeId, name: &str) {
        let secret = SecretHash::of_secret(name);
        let command = Command::Enrol {
            key: key(name),
            description: name.into(),
        };
        let actor = Actor::Agent(agent.clone());
        self.apply_by(actor, Evidence::EnrolmentSecret(secret), command);
    }

    /// Adds the identity provider `staff`, whose people may run `agent` within `grants`.
    pub fn trust_people(&mut self, agent: &SpiffeId, grants: Vec<Grant>) {
        let grant_set: GrantSetName = "people".parse().unwrap();
        self.order(Command::PutGrantSet {
            name: grant_set.clone(),
            grants,
            keep_tokens: false,
        });
        let agents = vec![agent.clone()];
        self.order(Command::PutIdentityProvider(IdentityProviderSpec {
            name: "staff".parse().unwrap(),
            issuer: "https://staff.example".to_owned(),
            audience: "staff".to_owned(),
            keys: ProviderKeySource::Given("{}".to_owned()),
            review_url: String::new(),
            tenant: Default::default(),
            account_claim: Default::default(),
            rules: vec![ProviderRule {
                claims: vec![claim("groups", "developers")],
                agent: "spiffe://example.org/people/{sub}".to_owned(),
                like: None,
                lifetime_ms: HOUR_MS,
                people: Some(Box::new(People { grant_set, agents })),
                operators: None,
            }],
        }));
    }

    /// Logs a person in and starts their run, whose key is made from their name. Their ID token
    /// is `age_s` seconds old.
    pub fn run_for(&mut self, name: &str, agent: &SpiffeId, age_s: u64) {
        let identity_provider = self
            .state
            .identity_provider(&"staff".parse().unwrap())
            .unwrap();
        let claims = [claim("groups", "developers"), claim("sub", name)];
        let issued_at = self.now_ms / 1_000 - age_s;
        let person = self
            .state
            .person_in(identity_provider, &claims, issued_at)
            .unwrap();
        let (login, secret) = (key(&format!("{name}'s login")), SecretHash::of_secret(name));
        let log_in = LogIn {
            person: person.clone(),
            key: login,
            lasts_ms: HOUR_MS,
        };
        let provider = Actor::IdentityProvider(person.identity_provider.clone());
        self.apply_by(
            provider,
            Evidence::ProviderToken(secret),
            Command::LogIn(Box::new(log_in)),
        );
        let actor = Actor::Person(person.id.clone());
        let run = RunStart {
            is_isolated: true,
            person: Some(person),
        };
        let spec = EnrolmentSpec {
            secret,
            agent: agent.clone(),
            valid_ms: HOUR_MS,
            lifetime_ms: 24 * HOUR_MS,
            run: Some(Box::new(run)),
        };
        self.apply(actor, Some(login), Command::AddEnrolment(spec));
        self.use_secret(agent, name);
    }

    fn apply_by(&mut self, actor: Actor, evidence: Evidence, command: Command) -> Vec<Event> {
        self.requests += 1;
        let mut random = [0; 16];
        random[..8].copy_from_slice(&self.requests.to_be_bytes());
        let revision = Revision(self.state.revision().0 + 1);
        let stamped = Stamped {
            command,
            meta: Meta {
                actor,
                evidence,
                via: NodeNumber(1),
                authorised_at: self.state.revision(),
                reason: "a story".to_owned(),
                request: RequestId {
                    time_ms: self.now_ms,
                    random,
                },
                digest: [0; 32],
                is_from_files: false,
            },
            stamp: Stamp {
                time_ms: self.now_ms,
                wall_clock_ms: None,
                entropy: [7; 32],
            },
        };
        let events = self.state.apply(revision, &stamped).unwrap();
        let changes: Vec<Change> = events
            .iter()
            .filter_map(|event| match event {
                Event::View(change) => Some(change.clone()),
                _ => None,
            })
            .collect();
        self.view
            .publish_entries([(revision, changes.as_slice())], revision, || {
                self.directory.publish(&self.state, &events);
            });
        events
    }

    /// Moves the time to `now_ms`, and applies a tick.
    pub fn advance_time_to(&mut self, now_ms: u64) -> Vec<Event> {
        self.now_ms = now_ms;
        self.node(Command::Tick)
    }

    /// The numbers of the signing keys that have not expired.
    pub fn signing_keys(&self) -> Vec<SigningKeyNumber> {
        let signing_keys = self.state.signing_keys();
        signing_keys.map(|signing_key| signing_key.number).collect()
    }

    /// Registers an agent that expires at `expires_at`, seconds since the Unix epoch; 0: never.
    pub fn register(&mut self, name: &str, expires_at: u64) -> Subject {
        let spec = AgentSpec {
            expires_at,
            ..agent(name, Vec::new())
        };
        let subject = Subject::Agent(spec.id.clone());
        self.order(Command::RegisterAgent(spec));
        subject
    }

    /// Opens a signing key of process 1 in the newest epoch. Returns its number and its key.
    pub fn open_signing_key(&mut self) -> (SigningKeyNumber, SigningKey) {
        let (opened, _) = self.open_signing_key_with_events();
        opened
    }

    /// As [`open_signing_key`](Self::open_signing_key), and returns the events of the command too.
    pub(crate) fn open_signing_key_with_events(
        &mut self,
    ) -> ((SigningKeyNumber, SigningKey), Vec<Event>) {
        self.register_key(None)
    }

    /// Makes `key` the cluster's shared ES256 key, and returns its record.
    pub fn share_key(&mut self, key: &P256SigningKey) -> Arc<SigningKeyRecord> {
        let ((number, _), _) = self.register_key(Some(key));
        self.node(Command::ReleaseSigningKey(number));
        self.state.signing_key(number).unwrap().clone()
    }

    fn register_key(
        &mut self,
        shared: Option<&P256SigningKey>,
    ) -> ((SigningKeyNumber, SigningKey), Vec<Event>) {
        self.requests += 1;
        let seed = [u8::try_from(self.requests).unwrap(); 32];
        let signing = SigningKey::from_seed(&seed);
        let (node, process, keys) = (NodeNumber(1), 1, vec![signing.public()]);
        let epoch = self.state.epoch().unwrap().number;
        let previous = self.state.node(node).unwrap().newest_signing_key;
        let mut request = OpenSigningKey {
            node,
            epoch,
            process,
            previous,
            keys,
            peer_signature: Vec::new(),
            key_signatures: Vec::new(),
            p256: shared.map(|key| ProvedP256Key {
                key: *key.public(),
                signature: Vec::new(),
            }),
            persistent: false,
            shared: shared.is_some(),
        };
        let message = open_signing_key_message(CLUSTER_ID, &request);
        request.peer_signature = self.peer.sign(&message);
        request.key_signatures = vec![signing.sign(&message).to_vec()];
        if let Some((proved, key)) = request.p256.as_mut().zip(shared) {
            proved.signature = key.sign(&message).to_vec();
        }
        let events = self.node(Command::OpenSigningKey(request));
        match events.last() {
            Some(Event::Answer {
                answer: Answer::SigningKey(number),
                ..
            }) => ((*number, signing), events),
            other => panic!("no issuer: {other:?}"),
        }
    }
}

fn claim(name: &str, value: &str) -> ProviderClaim {
    ProviderClaim {
        name: name.to_owned(),
        value: value.to_owned(),
    }
}

/// The thumbprint of a key that is made from a name.
pub fn key(name: &str) -> KeyThumbprint {
    KeyThumbprint::of_spki(name.as_bytes())
}

/// An agent of the owner `payments`, with a key that is made from its name.
pub fn agent(name: &str, grants: Vec<Grant>) -> AgentSpec {
    let id = format!("spiffe://example.org/{name}").parse().unwrap();
    let mut spec = AgentSpec::new(id, "payments".parse().unwrap(), key(name));
    spec.terms_mut().grants = grants.into();
    spec
}

/// A grant of scopes for an audience, for at most `max_ttl_seconds`.
pub fn grant(audience: &str, scopes: &[&str], max_ttl_seconds: u32, bearer: bool) -> Grant {
    Grant {
        audience: audience.parse().unwrap(),
        scopes: scopes.iter().map(|scope| scope.parse().unwrap()).collect(),
        max_ttl_seconds,
        bearer,
        limited: None,
    }
}
