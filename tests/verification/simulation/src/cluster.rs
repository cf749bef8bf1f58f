//! The names, keys and settings of a simulated cluster.

use std::collections::BTreeMap;

use chancery_authority::{AgentSpec, Bootstrap, NodeSpec, OperatorSpec, Role, Roles, Settings};
use chancery_consensus::{PeerIdentity, PeerRecord};
use chancery_credential::{
    ClusterId, Grant, KeyThumbprint, PeerPublicKey, PeerSigningKey, SpiffeId,
};
use p256::pkcs8::EncodePrivateKey as _;
use parking_lot::Mutex;

use crate::{
    network::{Port, address_of},
    plan::Plan,
};

pub const CLUSTER_ID: ClusterId = ClusterId {
    generation: 1,
    random: 0x51,
};

/// The number of agents that mint.
pub const AGENTS: usize = 7;
/// The last agent, which only the responder suspends and resumes.
pub const STOPPED: usize = AGENTS - 1;

/// A node's peer key, the same in every run.
pub fn peer_key(node: u64) -> Vec<u8> {
    let mut bytes = [0x5a; 32];
    bytes[24..].copy_from_slice(&node.to_be_bytes());
    let key = p256::SecretKey::from_slice(&bytes).expect("a scalar");
    key.to_pkcs8_der().expect("a key").as_bytes().to_vec()
}

pub fn peer_identity(node: u64) -> PeerIdentity {
    PeerIdentity::from_pkcs8(&peer_key(node)).expect("a peer key")
}

pub fn peer_signer(node: u64) -> PeerSigningKey {
    PeerSigningKey::from_pkcs8_der(&peer_key(node)).expect("a peer key")
}

/// A node's peer record, cached because deriving its public key is slow.
pub fn record(node: u64) -> PeerRecord {
    static MADE: Mutex<BTreeMap<u64, PeerRecord>> = Mutex::new(BTreeMap::new());
    let mut made = MADE.lock();
    made.entry(node)
        .or_insert_with(|| make_record(node))
        .clone()
}

fn make_record(node: u64) -> PeerRecord {
    PeerRecord {
        name: format!("node-{node}"),
        peer_address: address_of(node, Port::Peers),
        api_address: address_of(node, Port::Api),
        peer_public_key: peer_signer(node).public().spki().to_vec(),
    }
}

pub fn node_spec(node: u64) -> NodeSpec {
    let record = record(node);
    NodeSpec {
        name: record.name,
        api_address: record.api_address,
        peer_address: record.peer_address,
        peer_key: PeerPublicKey::from_spki(&record.peer_public_key).expect("a peer key"),
        check_only: false,
    }
}

pub fn operator_key() -> KeyThumbprint {
    KeyThumbprint::of_spki(b"the root operator's key")
}

pub fn agent_key(agent: usize) -> KeyThumbprint {
    KeyThumbprint::of_spki(format!("the key of agent {agent}").as_bytes())
}

pub fn agent_id(agent: usize) -> SpiffeId {
    let id = format!("spiffe://example.org/agent/{agent}");
    id.parse().expect("an id")
}

pub fn agent_spec(agent: usize) -> AgentSpec {
    let owner = "payments".parse().expect("an owner");
    let mut spec = AgentSpec::new(agent_id(agent), owner, agent_key(agent));
    let grant = Grant {
        audience: "https://api.example.org".parse().expect("an audience"),
        scopes: Vec::new(),
        max_ttl_seconds: 0,
        bearer: true,
        limited: None,
    };
    spec.terms_mut().grants = [grant].into();
    spec
}

/// The cluster settings, with durations scaled by the plan's pace. Token and epoch lifetimes are
/// short enough to expire within a run.
pub fn settings(plan: &Plan) -> Settings {
    let mut settings = Settings::new(
        "example.org".parse().expect("a trust domain"),
        "https://chancery.example.org",
    );
    settings.freshness_ms = plan.freshness_ms();
    (settings.v_default_ms, settings.v_max_ms) = (plan.v_ms(), plan.v_ms());
    settings.tick_ms = plan.tick_ms;
    settings.heartbeat_ms *= plan.pace;
    settings.election_min_ms *= plan.pace;
    settings.election_max_ms *= plan.pace;
    settings.ttl_default_s = 8 * plan.pace;
    settings.ttl_cap_s = 10 * plan.pace;
    settings.jwks_max_age_s = plan.pace;
    settings.epoch_s = 20 * plan.pace;
    settings.check().expect("settings that fit together");
    settings
}

pub fn bootstrap(plan: &Plan) -> Bootstrap {
    let root = OperatorSpec {
        name: "root".parse().expect("a name"),
        roles: Roles::of(&Role::ALL),
        keys: vec![operator_key()],
        expires_at: 0,
        owners: Vec::new(),
    };
    Bootstrap {
        cluster_id: CLUSTER_ID,
        settings: settings(plan),
        node: node_spec(1),
        operators: vec![root],
        version: Some(chancery_authority::MIN_CLUSTER_VERSION),
    }
}
