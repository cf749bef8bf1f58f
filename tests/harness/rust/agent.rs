//! Helpers that create and register test agents, and mint their tokens.

use chancery_client::{Client, Error, Identity, Minted, meta, v1};

use crate::cluster::{Cluster, TRUST_DOMAIN, long_retries};

/// The default audience of test tokens.
pub const AUDIENCE: &str = "https://ledger.example/v1";
/// The owner of the tests' agents.
pub const OWNER: &str = "payments";

/// A test agent's id, owner, key and certificate. It may or may not be registered.
pub struct Agent {
    /// `spiffe://test.example/<path>`.
    pub id: String,
    owner: String,
    key: String,
    certificate: String,
}

impl Agent {
    /// Makes a key and registers it, with `ledger:*` at [`AUDIENCE`] granted.
    pub async fn register(cluster: &Cluster, path: &str) -> Self {
        Self::register_for(cluster, path, OWNER).await
    }

    /// Like [`Self::register`], with another owner.
    pub async fn register_for(cluster: &Cluster, path: &str, owner: &str) -> Self {
        add_owner(&cluster.operator(), owner).await;
        let agent = Self::unregistered(path, owner);
        register(&cluster.operator(), agent.spec()).await.unwrap();
        agent
    }

    /// An agent with a new key, which is not registered.
    #[must_use]
    pub fn unregistered(path: &str, owner: &str) -> Self {
        let identity = Identity::generate().unwrap();
        Self {
            id: format!("spiffe://{TRUST_DOMAIN}/{path}"),
            owner: owner.to_owned(),
            key: identity.private_key_pem().to_string(),
            certificate: identity.certificate_pem(),
        }
    }

    /// The agent's specification for a registration.
    #[must_use]
    pub fn spec(&self) -> v1::AgentSpec {
        v1::AgentSpec {
            id: self.id.clone(),
            owners: vec![self.owner.clone()],
            public_keys: vec![self.identity().public_key().to_vec()],
            grants: vec![v1::Grant {
                audience: "https://ledger.example/*".to_owned(),
                scopes: vec!["ledger:*".to_owned()],
                max_ttl_seconds: 0,
                bearer: false,
                ..v1::Grant::default()
            }],
            ..v1::AgentSpec::default()
        }
    }

    /// The agent's key and certificate, which are the same on every call.
    #[must_use]
    pub fn identity(&self) -> Identity {
        Identity::from_pem(&self.key, Some(&self.certificate)).unwrap()
    }

    /// An SDK client that calls the nodes at `positions` as this agent.
    #[must_use]
    pub fn at(&self, cluster: &Cluster, positions: &[usize]) -> Client {
        cluster.client(positions, Some(self.identity()), long_retries())
    }
}

/// The mint request that the agents of the tests send.
#[must_use]
pub fn mint_request() -> v1::MintRequest {
    v1::MintRequest {
        audience: AUDIENCE.to_owned(),
        scopes: vec!["ledger:read".to_owned()],
        ..v1::MintRequest::default()
    }
}

/// Mints the token that [`mint_request`] describes.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn mint(client: &Client) -> Result<Minted, Error> {
    client.mint(mint_request()).await
}

/// Adds an owner, unless it exists already.
pub async fn add_owner(operator: &Client, name: &str) {
    let added = operator
        .add_owner(v1::AddOwnerRequest {
            meta: meta("a test").unwrap(),
            name: name.to_owned(),
            description: String::new(),
            ..Default::default()
        })
        .await;
    match added {
        Ok(_) => {}
        Err(error) => assert_eq!(error.reason(), Some("OWNER_EXISTS"), "{error}"),
    }
}

/// Registers an agent, with one request id for all attempts.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn register(
    operator: &Client,
    agent: v1::AgentSpec,
) -> Result<v1::RegisterResponse, Error> {
    let request = v1::RegisterRequest {
        meta: meta("a test")?,
        agent: Some(agent),
    };
    operator.register(request).await
}

/// Registers a fleet, with one request id for all attempts.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn register_fleet(operator: &Client, agents: Vec<v1::AgentSpec>) -> Result<(), Error> {
    let request = v1::BatchRegisterRequest { meta: None, agents };
    operator
        .batch_register(request)
        .reason("a fleet")
        .await
        .map(drop)
}
