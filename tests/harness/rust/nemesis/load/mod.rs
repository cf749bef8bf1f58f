//! The load: mints, checks, registrations, revocations, suspensions and resumptions at every node.
//! Each operation is recorded with its response, for the checks of the history. That is why each
//! session waits for its response before it goes on, unlike `chancery_load`, which keeps a rate.

mod commands;
mod mints;
mod reads;
mod verifiers;

use std::{
    collections::VecDeque,
    sync::{Arc, Mutex},
    time::Duration,
};

use chancery_client::{Client, Identity, RetryPolicy};
use chancery_credential::CertificateThumbprint;
use tokio::{task::JoinSet, time::MissedTickBehavior};

use super::recorder::{Recorder, Session};
use crate::{
    agent::{Agent, OWNER, add_owner, register},
    cluster::Cluster,
    history::Responder,
};

/// An owner whose tokens are all revoked now and then.
const CHURNING_OWNER: &str = "travel";
/// The number of agents that are suspended and resumed all the time.
const CHURNING_AGENTS: usize = 4;
/// The number of verifiers that follow the cluster.
const VERIFIERS: u32 = 2;
/// The number of agents that are never suspended.
const STEADY: usize = 4;
/// The capacity of each of the two pools of recent tokens (valid and revoked) that checks draw on.
const TOKENS: usize = 64;
/// The deadline of requests that need no long wait.
const IMPATIENT: Duration = Duration::from_millis(900);
/// The deadline of requests that wait for enforcement.
const WAITING: Duration = Duration::from_secs(2);
/// The deadline of commands, long enough for an election and enforcement.
const PATIENT: Duration = Duration::from_secs(15);

/// The intervals between requests.
#[derive(Debug, Clone, Copy)]
pub struct Intervals {
    /// The interval between token checks at each node.
    pub check: Duration,
    /// The interval between mints at each node.
    pub mint: Duration,
    /// The interval between registrations.
    pub register: Duration,
    /// The interval between revocations. Every third one revokes all tokens of a subject.
    pub revoke: Duration,
}

impl Intervals {
    /// A load that two cores can sustain while also running four nodes.
    pub const MODEST: Self = Self {
        check: Duration::from_millis(12),
        mint: Duration::from_millis(40),
        register: Duration::from_millis(50),
        revoke: Duration::from_millis(100),
    };
}

/// A minted token, with what is needed to check it.
#[derive(Clone)]
struct MintedToken {
    token: String,
    id: String,
    agent: String,
    certificate: Vec<u8>,
}

impl MintedToken {
    fn thumbprint(&self) -> CertificateThumbprint {
        CertificateThumbprint::from_bytes(self.certificate.as_slice().try_into().unwrap())
    }
}

struct Caller {
    agent: Agent,
    owner: &'static str,
    certificate: Vec<u8>,
}

/// The state that all tasks of the load share.
pub struct Load {
    /// Where operations are recorded.
    pub recorder: Arc<Recorder>,
    intervals: Intervals,
    name: String,
    steady: Vec<Arc<Caller>>,
    fickle: Vec<Arc<Caller>>,
    in_force: Mutex<VecDeque<MintedToken>>,
    revoked: Mutex<VecDeque<MintedToken>>,
    /// The consistency token of the latest acknowledged registration.
    newest: Mutex<String>,
    operator: String,
    operator_certificate: String,
    root: String,
    apis: Vec<String>,
}

impl Load {
    /// Registers the agents and owners, and returns the load.
    pub async fn set_up(
        cluster: &Cluster,
        recorder: Arc<Recorder>,
        intervals: Intervals,
    ) -> Arc<Self> {
        Self::set_up_named(cluster, recorder, intervals, "").await
    }

    /// Like [`Self::set_up`], with a prefix for the names of all agents, which must be different
    /// for each load of a cluster.
    pub async fn set_up_named(
        cluster: &Cluster,
        recorder: Arc<Recorder>,
        intervals: Intervals,
        name: &str,
    ) -> Arc<Self> {
        let operator = cluster.operator();
        for owner in [OWNER, CHURNING_OWNER] {
            add_owner(&operator, owner).await;
        }
        let identity = cluster.operator_identity();
        let mut load = Self {
            recorder,
            intervals,
            name: name.to_owned(),
            steady: Vec::new(),
            fickle: Vec::new(),
            in_force: Mutex::default(),
            revoked: Mutex::default(),
            newest: Mutex::default(),
            operator: identity.private_key_pem().to_string(),
            operator_certificate: identity.certificate_pem(),
            root: cluster.root(),
            apis: cluster.nodes.iter().map(crate::node::Node::api).collect(),
        };
        for number in 0..STEADY {
            let path = format!("{name}steady/{number}");
            load.steady.push(enrol(&operator, &path, OWNER).await);
        }
        for number in 0..CHURNING_AGENTS {
            let owner = if number % 2 == 0 {
                OWNER
            } else {
                CHURNING_OWNER
            };
            let path = format!("{name}fickle/{number}");
            load.fickle.push(enrol(&operator, &path, owner).await);
        }
        Arc::new(load)
    }

    /// Starts all tasks. They end when [`Recorder::end`] is called.
    pub fn begin(self: &Arc<Self>, seed: u64) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        for position in 0..self.apis.len() {
            let seed = seed.wrapping_mul(31).wrapping_add(position as u64);
            tasks.spawn(self.clone().check_on(position, seed));
            tasks.spawn(self.clone().mint_on(position));
            tasks.spawn(self.clone().observe(position));
        }
        for number in 0..VERIFIERS {
            let seed = seed.wrapping_mul(37).wrapping_add(number.into());
            tasks.spawn(self.clone().verify_in(number, seed));
        }
        tasks.spawn(self.clone().register_on());
        for lane in 0..2 {
            tasks.spawn(self.clone().revoke_on(seed ^ lane));
        }
        for position in 0..self.fickle.len() {
            tasks.spawn(self.clone().suspend_and_resume(position, seed));
        }
        tasks
    }

    fn client(&self, positions: &[usize], identity: Identity, deadline: Duration) -> Client {
        Client::new(chancery_client::Config {
            endpoints: positions.iter().map(|at| self.apis[*at].clone()).collect(),
            root: self.root.clone(),
            identity: Some(identity),
            retry: RetryPolicy {
                deadline,
                try_timeout: deadline.min(Duration::from_secs(6)),
                ..RetryPolicy::default()
            },
        })
        .unwrap()
        .with_fixed_endpoints()
    }

    fn operator(&self) -> Identity {
        Identity::from_pem(&self.operator, Some(&self.operator_certificate)).unwrap()
    }

    /// A new operator session that calls only one node, with a short deadline.
    fn operator_at(&self, position: usize) -> Session {
        let client = self.client(&[position], self.operator(), IMPATIENT);
        Session::new(&self.recorder, Responder::Node(position as u64 + 1), client)
    }

    /// A new operator session that calls only one node, with a deadline that allows for
    /// enforcement.
    fn waiting_at(&self, position: usize) -> Session {
        let client = self.client(&[position], self.operator(), WAITING);
        Session::new(&self.recorder, Responder::Node(position as u64 + 1), client)
    }

    /// A new operator session that prefers node `first` and fails over to all others.
    fn operator_over_all(&self, first: usize) -> Session {
        let count = self.apis.len();
        let positions: Vec<usize> = (0..count).map(|at| (first + at) % count).collect();
        let client = self.client(&positions, self.operator(), PATIENT);
        Session::new(&self.recorder, Responder::Cluster, client)
    }

    fn intervals(every: Duration) -> tokio::time::Interval {
        let mut intervals = tokio::time::interval(every);
        intervals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        intervals
    }
}

async fn enrol(operator: &Client, path: &str, owner: &'static str) -> Arc<Caller> {
    let agent = Agent::unregistered(path, owner);
    register(operator, agent.spec()).await.unwrap();
    let certificate = agent
        .identity()
        .certificate_thumbprint()
        .as_bytes()
        .to_vec();
    Arc::new(Caller {
        agent,
        owner,
        certificate,
    })
}

fn push_bounded(pool: &Mutex<VecDeque<MintedToken>>, token: MintedToken) {
    let mut pool = pool.lock().unwrap();
    pool.push_back(token);
    if pool.len() > TOKENS {
        pool.pop_front();
    }
}
