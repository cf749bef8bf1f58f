//! Prepares a cluster for a benchmark: registers an owner, and agents whose registrations expire.

use std::time::{Duration, SystemTime};

use chancery_admin::{ClusterAccess, Failure, time::Expiry};
use chancery_client::{Client, Error, Identity, meta, v1};
use chancery_credential::CertificateThumbprint;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use tonic::Code;

/// The owner of the agents.
const OWNER: &str = "bench";
/// The audience and the scope that the agents may mint for.
const AUDIENCE: &str = "https://bench.example/orders";
const SCOPE: &str = "orders:read";
/// How long after the load test the agents' registrations expire.
const MARGIN: Duration = Duration::from_secs(600);
/// The number of agents in one registration message, and of such messages at a time.
const BATCH: usize = 128;
const AT_ONCE: usize = 4;
/// How many tokens to mint in advance for each second of `bench check --new`.
const CHECKS_A_SECOND: u64 = 10_000;

/// A cluster that is prepared for a load.
pub(crate) struct LoadSetup {
    cluster: ClusterAccess,
    operator: Client,
    trust_domain: String,
    /// A random part of the agents' ids, which distinguishes the runs.
    run: String,
    ends_at: u64,
    duration: Duration,
}

/// A temporary agent of the load test, with its own connection.
pub(crate) struct Agent {
    pub(crate) id: String,
    pub(crate) client: Client,
    /// The certificate to which its tokens are bound.
    pub(crate) certificate: CertificateThumbprint,
}

impl LoadSetup {
    /// Prepares a cluster for a load of this duration. The profile needs the role
    /// registrar.
    pub(crate) async fn prepare(
        cluster: &ClusterAccess,
        duration: Duration,
    ) -> Result<Self, Failure> {
        let operator = cluster.client()?;
        let status = operator.send(v1::StatusRequest::default()).await?;
        add_owner(&operator).await?;
        let mut run = [0; 6];
        getrandom::fill(&mut run).map_err(Failure::local)?;
        Ok(Self {
            cluster: cluster.clone(),
            operator,
            trust_domain: status.trust_domain,
            run: hex::encode(run),
            duration,
            ends_at: Expiry::In(duration.saturating_add(MARGIN)).seconds(SystemTime::now()),
        })
    }

    /// A client of the operator with its own connection, which prefers the node at position
    /// `number`, modulo the number of nodes.
    pub(crate) fn operator_at(&self, number: usize) -> Result<Client, Failure> {
        self.cluster.client_at(number)
    }

    /// Registers this many agents, each with its own key.
    pub(crate) async fn agents(&self, count: u32) -> Result<Vec<Agent>, Failure> {
        let numbers: Vec<u32> = (0..count).collect();
        let registered: Vec<Vec<Agent>> = stream::iter(numbers.chunks(BATCH))
            .map(|numbers| self.register_batch(numbers))
            .buffered(AT_ONCE)
            .try_collect()
            .await?;
        Ok(registered.into_iter().flatten().collect())
    }

    async fn register_batch(&self, numbers: &[u32]) -> Result<Vec<Agent>, Failure> {
        let (mut agents, mut specs) = (Vec::new(), Vec::new());
        for number in numbers {
            let identity = Identity::generate().map_err(Failure::local)?;
            let spec = v1::AgentSpec {
                public_keys: vec![identity.public_key().to_vec()],
                ..self.spec(&number.to_string())
            };
            let position = usize::try_from(*number).unwrap_or(0);
            agents.push(Agent {
                id: spec.id.clone(),
                certificate: identity.certificate_thumbprint(),
                client: self.cluster.client_as(identity, position)?,
            });
            specs.push(spec);
        }
        register_all(&self.operator, specs).await?;
        Ok(agents)
    }

    /// A request for a token that stays valid until the load test ends.
    pub(crate) fn long_lived_request(&self) -> v1::MintRequest {
        let seconds = self.duration.as_secs().saturating_add(60);
        v1::MintRequest {
            ttl_seconds: u32::try_from(seconds).unwrap_or(u32::MAX),
            ..mint_request()
        }
    }

    /// How many tokens each sender needs to avoid reusing one, at a total rate of
    /// [`CHECKS_A_SECOND`].
    pub(crate) fn tokens_for_each(&self, senders: u32) -> usize {
        let all = self
            .duration
            .as_secs()
            .saturating_add(1)
            .saturating_mul(CHECKS_A_SECOND);
        usize::try_from(all.div_ceil(u64::from(senders.max(1)))).unwrap_or(usize::MAX)
    }

    /// The registration of an agent, still without its key.
    pub(crate) fn spec(&self, name: &str) -> v1::AgentSpec {
        v1::AgentSpec {
            id: format!("spiffe://{}/bench/{}/{name}", self.trust_domain, self.run),
            owners: vec![OWNER.to_owned()],
            grants: vec![v1::Grant {
                audience: AUDIENCE.to_owned(),
                scopes: vec![SCOPE.to_owned()],
                ..v1::Grant::default()
            }],
            expires_at: self.ends_at,
            ..v1::AgentSpec::default()
        }
    }
}

/// The mint request of every agent.
pub(crate) fn mint_request() -> v1::MintRequest {
    v1::MintRequest {
        audience: AUDIENCE.to_owned(),
        scopes: vec![SCOPE.to_owned()],
        ..v1::MintRequest::default()
    }
}

/// The audience of the agents' tokens.
pub(crate) fn audience() -> String {
    AUDIENCE.to_owned()
}

pub(crate) async fn register(operator: &Client, agent: v1::AgentSpec) -> Result<(), Error> {
    let request = v1::RegisterRequest {
        meta: meta("chancery bench")?,
        agent: Some(agent),
        ..Default::default()
    };
    operator.send(request).await?;
    Ok(())
}

/// Registers all of the agents, or none.
pub(crate) async fn register_all(
    operator: &Client,
    agents: Vec<v1::AgentSpec>,
) -> Result<(), Error> {
    let request = v1::BatchRegisterRequest {
        meta: meta("chancery bench")?,
        agents,
        ..Default::default()
    };
    operator.send(request).await?;
    Ok(())
}

/// Registers the owner, unless an earlier run did. Owners cannot be removed.
async fn add_owner(operator: &Client) -> Result<(), Failure> {
    let request = v1::AddOwnerRequest {
        meta: meta("chancery bench")?,
        name: OWNER.to_owned(),
        description: "agents of `chancery bench`".to_owned(),
        ..Default::default()
    };
    match operator.send(request).await {
        Ok(_) => Ok(()),
        Err(Error::Refused(refusal)) if refusal.code == Code::AlreadyExists => Ok(()),
        Err(error) => Err(error.into()),
    }
}
