//! No command writes more than a bounded number of bytes, however large the state.

use std::{sync::Arc, time::Duration};

use chancery_authority::{
    Actor, AgentSpec, AgentTerms, Answer, Bootstrap, BudgetKey, BudgetLedger, BudgetPeriod,
    BudgetRecord, BudgetScope, BudgetSubject, BudgetUnit, Command, Connection, ConnectionSpec,
    Event, GatewaySpec, Limits, MAX_AGENT_GRANT_SETS, MAX_AGENT_OWNERS, MAX_BUDGETS,
    MAX_CIPHERTEXT_BYTES, MAX_DESCRIPTION_BYTES, MAX_KEYS, MAX_NODE_SIGNING_KEYS, MAX_NODES,
    MAX_SLICE_REPORTS, MAX_SLICES, MAX_UPSTREAMS, Meta, NodeRecord, NodeSpec, OperatorSpec, Reason,
    Rejection, RequestId, RequestKey, RequestRecord, Role, Roles, Row, SWEPT_ROWS, SealedSecret,
    Settings, SigningKeyRecord, SigningKeyStatus, Slice, SliceReport, Stamp, Stamped, State,
    Upstream, UpstreamCredential,
};
use chancery_credential::{
    ConnectionName, EpochNumber, Grant, KeyThumbprint, NodeNumber, Revision, SigningKey,
    SigningKeyNumber, SpiffeId,
};

use super::cluster::{CLUSTER_ID, new_peer_key};
use crate::{
    HistoryBounds, HistoryEntry, PeerIdentity,
    codec::{encode_key, encode_row},
    history::{is_recorded, named},
    tests::history_fixture::TestHistory,
};

/// The most that one command writes, keys and values together. It counts expired rows that the
/// command removes ([`SWEPT_ROWS`], whose longest keys name an agent), the rows that it changes,
/// its entry in the audit log, and the old entries that are removed for that. The largest change is
/// the revocation of an epoch in which every node has as many signing keys as it can have.
const MAX_BYTES: usize = 12 << 20;

const NOW_MS: u64 = 1_800_000_000_000;

fn node_spec(name: &str) -> NodeSpec {
    NodeSpec {
        name: name.into(),
        api_address: "127.0.0.1:1".into(),
        peer_address: "127.0.0.1:2".into(),
        peer_key: peer_key(),
        check_only: false,
    }
}

/// A state and its audit log, for measuring how many bytes each command writes.
struct World {
    state: State,
    requests: u64,
    history: TestHistory,
}

impl World {
    fn bootstrapped() -> Self {
        let mut world = Self {
            state: State::default(),
            requests: 0,
            history: TestHistory::within(HistoryBounds::default()),
        };
        let operator = OperatorSpec {
            name: "root".parse().unwrap(),
            roles: Roles::of(&Role::ALL),
            keys: vec![root_key()],
            expires_at: 0,
            owners: Vec::new(),
        };
        let bootstrap = Bootstrap {
            cluster_id: CLUSTER_ID,
            version: Some(chancery_authority::CLUSTER_VERSION),
            settings: Settings::new(
                "example.org".parse().unwrap(),
                "https://chancery.example.org",
            ),
            node: node_spec("n1"),
            operators: vec![operator],
        };
        world.write(Actor::Bootstrap, Command::Bootstrap(bootstrap));
        world
    }

    /// Applies a command that must succeed, and returns the size of its writes.
    fn write(&mut self, actor: Actor, command: Command) -> usize {
        self.requests += 1;
        let mut random = [0; 16];
        random[..8].copy_from_slice(&self.requests.to_be_bytes());
        let key = match actor {
            Actor::Operator(_) => Some(root_key()),
            Actor::Service(_) => Some(gateway_key()),
            _ => None,
        };
        let meta = Meta {
            actor,
            evidence: key.into(),
            via: NodeNumber(1),
            authorised_at: self.state.revision(),
            reason: "a test".into(),
            request: RequestId {
                time_ms: NOW_MS,
                random,
            },
            digest: [0; 32],
            is_from_files: false,
        };
        let stamp = Stamp {
            time_ms: NOW_MS,
            wall_clock_ms: None,
            entropy: [0; 32],
        };
        let stamped = Stamped {
            command,
            meta,
            stamp,
        };
        let next = Revision(self.state.revision().0 + 1);
        self.state.take_changed_rows();
        let named = named(&self.state, &stamped);
        let events = self.state.apply(next, &stamped).unwrap();
        let Some(Event::Answer { revision, answer }) = events.last() else {
            panic!("{events:?}");
        };
        let entry = is_recorded(&stamped.command).then(|| HistoryEntry {
            revision: self.history.next(),
            log_time_ms: self.state.log_time_ms(),
            ahead_ms: 0,
            command: stamped.command.without_ciphertext(),
            named,
            meta: stamped.meta,
            verdict: Ok(answer.clone()),
            decided_at: *revision,
        });
        let history_bytes = self.history.apply(entry.as_slice());
        let changed = self.state.take_changed_rows();
        let of_row = |key| {
            let value = self.state.row(key).map(|row| encode_row(&row).len());
            encode_key(key).len() + value.unwrap_or(0)
        };
        history_bytes + changed.iter().map(of_row).sum::<usize>()
    }

    /// Fills the audit log with small entries, then sets its limits to zero so that all are due for
    /// removal.
    fn expire_the_history(&mut self) {
        let actors = [
            Actor::Operator("r".parse().unwrap()),
            Actor::Node(NodeNumber(1)),
            Actor::Agent("spiffe://a/b".parse().unwrap()),
        ];
        for actor in &actors {
            for _ in 0..8 {
                let done = |_| self.history.entry(actor.clone(), 1, 0);
                let done: Vec<_> = (0..500).map(done).collect();
                self.history.apply(&done);
                let refused = |_| {
                    let why = Rejection::new(Reason::OwnerUnknown, "");
                    TestHistory::refused(self.history.entry(actor.clone(), 1, 0), why)
                };
                let refused: Vec<_> = (0..500).map(refused).collect();
                self.history.apply(&refused);
            }
        }
        self.history.set_bounds(HistoryBounds {
            bytes: 0,
            age: Duration::ZERO,
        });
    }

    fn by_root(&mut self, command: Command) -> usize {
        self.write(Actor::Operator("root".parse().unwrap()), command)
    }

    /// Adds records of requests that have long expired, with the longest keys that there can be.
    fn add_expired_requests(&mut self, count: usize) {
        for number in 0..count {
            let mut random = [0; 16];
            random[8..].copy_from_slice(&number.to_be_bytes());
            let key = RequestKey {
                id: RequestId { time_ms: 1, random },
                actor: Actor::Agent(longest_id(number)),
            };
            let record = RequestRecord {
                digest: [0; 32],
                revision: Revision(1),
                outcome: Ok(Answer::Nothing),
            };
            self.state.load_row(Row::Request(key, Arc::new(record)));
        }
    }

    /// Adds the maximum number of nodes and signing keys, all in the first epoch.
    fn add_all_issuers(&mut self) {
        let mut issuer = 0;
        for number in 1..=MAX_NODES as u64 {
            if number > 1 {
                let spec = node_spec(&format!("n{number}"));
                let record = NodeRecord::new(NodeNumber(number), spec, Revision(1));
                self.state.load_row(Row::Node(Arc::new(record)));
            }
            for _ in 0..MAX_NODE_SIGNING_KEYS {
                issuer += 1;
                let mut seed = [0; 32];
                seed[..4].copy_from_slice(&u32::to_be_bytes(issuer));
                let record = SigningKeyRecord {
                    number: SigningKeyNumber(issuer),
                    node: NodeNumber(number),
                    epoch: EpochNumber(1),
                    process: u64::MAX,
                    keys: SigningKey::from_seed(&seed).public().into(),
                    opened_at: Revision(1),
                    expiry_ms: 1,
                    status: SigningKeyStatus::Retired(Revision(1)),
                    lasts_until_ms: None,
                    shared: None,
                };
                self.state.load_row(Row::SigningKey(Arc::new(record)));
            }
        }
    }
}

fn root_key() -> KeyThumbprint {
    KeyThumbprint::of_spki(b"the root operator's key")
}

fn gateway_key() -> KeyThumbprint {
    KeyThumbprint::of_spki(b"the gateway's key")
}

fn peer_key() -> chancery_credential::PeerPublicKey {
    let identity = PeerIdentity::from_pkcs8(&new_peer_key()).unwrap();
    chancery_credential::PeerPublicKey::from_spki(identity.spki()).unwrap()
}

/// An agent's id of 2,048 bytes, the longest that there can be.
fn longest_id(number: usize) -> SpiffeId {
    let prefix = "spiffe://example.org/";
    let path = format!("{number:0>width$}", width = 2_048 - prefix.len());
    format!("{prefix}{path}").parse().unwrap()
}

#[test]
fn removing_expired_rows_writes_a_bounded_number_of_bytes() {
    let mut world = World::bootstrapped();
    world.expire_the_history();
    world.add_expired_requests(2 * SWEPT_ROWS);
    let written = world.by_root(Command::OpenEpoch { emergency: false });
    assert!(
        written > SWEPT_ROWS * 2_048,
        "{written} bytes: the longest rows were removed"
    );
    assert!(written <= MAX_BYTES, "{written} bytes");
}

#[test]
fn revoking_a_whole_epoch_writes_a_bounded_number_of_bytes() {
    let mut world = World::bootstrapped();
    world.expire_the_history();
    world.add_all_issuers();
    world.add_expired_requests(2 * SWEPT_ROWS);
    let written = world.by_root(Command::RevokeEpoch(EpochNumber(1)));
    let revoked = |issuer: &Arc<SigningKeyRecord>| {
        matches!(issuer.status, SigningKeyStatus::Revoked(_)) && issuer.epoch == EpochNumber(1)
    };
    let count = world
        .state
        .signing_keys()
        .filter(|issuer| revoked(issuer))
        .count();
    assert_eq!(count, MAX_NODES * MAX_NODE_SIGNING_KEYS);
    assert!(written <= MAX_BYTES, "{written} bytes");
}

#[test]
fn the_largest_registration_writes_a_bounded_number_of_bytes() {
    let mut world = World::bootstrapped();
    let name = |kind: char, number: usize| format!("{kind}{number:0>127}");
    for number in 0..MAX_AGENT_OWNERS {
        world.by_root(Command::AddOwner {
            name: name('o', number).parse().unwrap(),
            description: String::new(),
            is_tenant: false,
        });
    }
    for number in 0..MAX_AGENT_GRANT_SETS {
        world.by_root(Command::PutGrantSet {
            name: name('s', number).parse().unwrap(),
            grants: Vec::new(),
            keep_tokens: false,
        });
    }
    // 64 grants of 256 bytes.
    let grant = |number: usize| Grant {
        audience: format!("https://a.example/{number:0>226}/*")
            .parse()
            .unwrap(),
        scopes: vec!["a:*".parse().unwrap()],
        max_ttl_seconds: u32::MAX,
        bearer: true,
        limited: None,
    };
    let terms = AgentTerms {
        owners: (0..MAX_AGENT_OWNERS)
            .map(|number| name('o', number).parse().unwrap())
            .collect(),
        grants: (0..64).map(grant).collect(),
        grant_sets: (0..MAX_AGENT_GRANT_SETS)
            .map(|number| name('s', number).parse().unwrap())
            .collect(),
        limits: Limits {
            rate: u32::MAX,
            people_only: false,
            any_tenant: false,
        },
    };
    let owner = name('o', 0).parse().unwrap();
    let spec = AgentSpec {
        keys: (0..MAX_KEYS)
            .map(|number| KeyThumbprint::of_spki(&number.to_be_bytes()))
            .collect(),
        terms: Arc::new(terms),
        expires_at: u64::MAX,
        description: "x".repeat(MAX_DESCRIPTION_BYTES).into(),
        ..AgentSpec::new(longest_id(1), owner, root_key())
    };
    // The written bytes include both the agent's row and the command's audit log entry.
    let written = world.by_root(Command::RegisterAgent(spec));
    assert!((32 << 10..128 << 10).contains(&written), "{written} bytes");
    // The suspension of everything is one row.
    let written = world.by_root(Command::Suspend(chancery_credential::Subject::Everything));
    assert!(written < 1 << 10, "{written} bytes");
}

#[test]
fn the_largest_connection_and_budget_commands_write_a_bounded_number_of_bytes() {
    let mut world = World::bootstrapped();
    let upstream = |number: usize| Upstream {
        host: format!("{0}.{0}.{0}.h{number:0>60}", "a".repeat(63)),
        port: u16::MAX,
        credential: UpstreamCredential::Header {
            name: "n".repeat(64),
            prefix: "p".repeat(128),
        },
    };
    let connection = Box::new(Connection {
        spec: ConnectionSpec {
            name: "c".repeat(48).parse().unwrap(),
            upstreams: (0..MAX_UPSTREAMS).map(upstream).collect(),
            mcp_path: format!("/{:0>255}", 0),
            error_format: "anthropic".into(),
            key_variables: (0..8).map(|index| format!("V{index:0>59}_KEY")).collect(),
            placeholder_prefix: "p".repeat(32),
            base_url_variable: format!("V{:0>59}_URL", 0),
            base_url_path: format!("/{:0>255}", 0),
            api_kind: None,
            provider: None,
        },
        secret: Some(SealedSecret {
            key_id: "0".repeat(16),
            ciphertext: [7; MAX_CIPHERTEXT_BYTES].into(),
        }),
    });
    let name = connection.spec.name.clone();
    let written = world.by_root(Command::PutConnection {
        connection,
        replaces: None,
    });
    assert!((32 << 10..40 << 10).contains(&written), "{written} bytes");
    check_budgets_are_bounded(&mut world, &name);
    let written = world.by_root(Command::RemoveConnection(name));
    assert!(written < 1 << 20, "{written} bytes");
    assert_eq!(world.state.budget_count(), 0);
}

/// Fills the table of budgets, and leases as many of the largest ones as a command can.
fn check_budgets_are_bounded(world: &mut World, connection: &ConnectionName) {
    let slice = |id| Slice {
        id,
        sequence: u64::MAX - 1,
        size: u64::MAX,
        spent: u64::MAX,
        updated_ms: NOW_MS,
    };
    for number in 0..MAX_BUDGETS {
        let mut ledger = BudgetLedger::new(BudgetPeriod::Day, 1);
        let mut subject = BudgetSubject::Owner(format!("o{number}").parse().unwrap());
        if number < MAX_SLICE_REPORTS {
            subject = BudgetSubject::Agent(longest_id(number));
            ledger.slices = (0..MAX_SLICES as u64).map(slice).collect();
            ledger.resets_ms = u64::MAX;
        }
        let key = BudgetKey {
            connection: BudgetScope::Connection(connection.clone()),
            subject,
            unit: BudgetUnit::Calls,
            period: ledger.period,
        };
        let record = BudgetRecord {
            id: Revision(number as u64),
            key,
            asked_ms: NOW_MS,
            warned: false,
            refused: None,
            ledger,
        };
        world.state.load_row(Row::Budget(Arc::new(record)));
    }
    let spec = GatewaySpec {
        name: "g".parse().unwrap(),
        keys: vec![gateway_key()],
        addresses: vec!["127.0.0.1:3".into()],
    };
    let gateway = Actor::Service(spec.name.clone());
    world.by_root(Command::PutGateway(spec));
    world.add_expired_requests(SWEPT_ROWS);
    let report = |id| SliceReport {
        budget: Revision(id),
        slice: 0,
        sequence: u64::MAX,
        spent: 0,
        wanted: u64::MAX,
        needed: 0,
        is_new: false,
        overdraft: Default::default(),
        person: None,
    };
    let reports = (0..MAX_SLICE_REPORTS as u64).map(report).collect();
    let written = world.write(gateway, Command::LeaseBudgets(reports));
    assert!((10 << 20..=MAX_BYTES).contains(&written), "{written} bytes");
}
