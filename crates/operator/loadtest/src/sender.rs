//! The requests of a benchmark, and the tasks that send them.

use std::collections::VecDeque;

use chancery_admin::Failure;
use chancery_client::{
    Client, Error, Idempotence,
    v1::{self, token_service_client::TokenServiceClient},
};
use chancery_credential::UnverifiedToken;
use futures::{StreamExt, TryStreamExt, stream};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use crate::{
    load_setup::{self, Agent, LoadSetup},
    streamed::{self, Checks, Echoes},
    tally::reason,
};

/// The number of concurrent mints while tokens are prepared for `bench check --new`.
const MINTS_AT_ONCE: usize = 64;

/// The kind of request that a load test sends.
#[derive(Debug, Clone, Copy)]
pub enum Workload {
    Mint,
    MintShared,
    Check {
        batch: Option<u32>,
        by_facts: bool,
    },
    /// Checks a different token in each request.
    CheckNew,
    /// Echoes a message of the size of a batch check, to measure the transport alone.
    Echo {
        batch: u32,
    },
    Verify,
    Register {
        batch: Option<u32>,
    },
    Suspend,
    Nothing,
}

impl Workload {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Mint => "mint",
            Self::MintShared => "mint over streams",
            Self::Check { batch: None, .. } => "check",
            Self::Check { batch: Some(_), .. } => "check in batches",
            Self::CheckNew => "check new tokens",
            Self::Echo { .. } => "echo",
            Self::Verify => "verify",
            Self::Register { batch: None } => "register",
            Self::Register { batch: Some(_) } => "register in batches",
            Self::Suspend => "suspend",
            Self::Nothing => "nothing",
        }
    }
}

/// A load test worker, which repeats one operation with a single request in flight.
pub(crate) struct Sender {
    client: Client,
    operation: Operation,
}

enum Operation {
    Mint(v1::MintRequest),
    /// A mint over the streams that all senders of this client share.
    MintShared(v1::MintRequest),
    Check(v1::CheckRequest),
    CheckNew(VecDeque<v1::CheckRequest>),
    CheckBatch {
        stream: Checks,
        batch: Vec<v1::Credential>,
    },
    Echo {
        stream: Echoes,
        batch: Vec<v1::Credential>,
    },
    Verify(v1::VerifyRequest),
    Register(NewAgents),
    RegisterBatch {
        new_agents: NewAgents,
        batch: u32,
    },
    Suspend {
        agent: String,
    },
    Nothing,
}

/// Generates agents that are not registered yet, each with its own key.
struct NewAgents {
    spec: v1::AgentSpec,
    number: u64,
}

impl NewAgents {
    fn next(&mut self) -> Result<v1::AgentSpec, String> {
        self.number += 1;
        let mut key = [0; 32];
        getrandom::fill(&mut key).map_err(|error| error.to_string())?;
        Ok(v1::AgentSpec {
            id: format!("{}-{}", self.spec.id, self.number),
            key_thumbprints: vec![hex::encode(key)],
            ..self.spec.clone()
        })
    }
}

/// The senders, grouped by connection.
pub(crate) async fn senders(
    work: Workload,
    setup: &LoadSetup,
    connections: u32,
    in_flight: u32,
) -> Result<Vec<Vec<Sender>>, Failure> {
    let mut all = Vec::new();
    match work {
        Workload::Mint | Workload::MintShared | Workload::Nothing => {
            for agent in setup.agents(connections).await? {
                let sender = |_| Ok(Sender::for_agent(work, &agent));
                all.push((0..in_flight).map(sender).collect::<Result<_, Failure>>()?);
            }
        }
        Workload::Check { .. }
        | Workload::CheckNew
        | Workload::Echo { .. }
        | Workload::Verify
        | Workload::Register { .. }
        | Workload::Suspend => {
            let agents = match work {
                Workload::Suspend => connections.saturating_mul(in_flight),
                _ => 1,
            };
            let agents = setup.agents(agents).await?;
            let mut agents = agents.iter().cycle();
            for connection in 0..connections {
                let client = setup.operator_at(usize::try_from(connection).unwrap_or(0))?;
                let streams = (
                    streamed::checks(client.clone()),
                    streamed::echoes(client.clone()),
                );
                let mut senders = Vec::new();
                for position in 0..in_flight {
                    let agent = agents.next().ok_or_else(|| Failure::unexpected("agent"))?;
                    let name = format!("{connection}-{position}");
                    let operation = match work {
                        Workload::CheckNew => {
                            let tokens =
                                setup.tokens_for_each(connections.saturating_mul(in_flight));
                            Operation::CheckNew(new_tokens(setup, agent, tokens).await?)
                        }
                        _ => operator_operation(work, setup, agent, &name, &streams).await?,
                    };
                    let client = client.clone();
                    senders.push(Sender { client, operation });
                }
                all.push(senders);
            }
        }
    }
    Ok(all)
}

/// Mints `count` tokens, and returns a check request for each.
async fn new_tokens(
    setup: &LoadSetup,
    agent: &Agent,
    count: usize,
) -> Result<VecDeque<v1::CheckRequest>, Failure> {
    let minted = stream::iter(0..count).map(|_| agent.client.mint(setup.long_lived_request()));
    let requests = minted
        .buffered(MINTS_AT_ONCE)
        .map_ok(|minted| v1::CheckRequest {
            credential: Some(v1::check_request::Credential::Token(minted.token)),
            ..Default::default()
        });
    Ok(requests.try_collect().await?)
}

/// The operation of a sender that uses the operator's identity.
async fn operator_operation(
    work: Workload,
    setup: &LoadSetup,
    agent: &Agent,
    name: &str,
    (checks, echoes): &(Checks, Echoes),
) -> Result<Operation, Failure> {
    Ok(match work {
        Workload::Register { batch } => {
            let spec = setup.spec(name);
            let new_agents = NewAgents { spec, number: 0 };
            match batch {
                None => Operation::Register(new_agents),
                Some(batch) => Operation::RegisterBatch { new_agents, batch },
            }
        }
        Workload::Suspend => Operation::Suspend {
            agent: agent.id.clone(),
        },
        Workload::Check { batch, by_facts } => {
            let token = agent.client.mint(setup.long_lived_request()).await?.token;
            let credential = credential(token, by_facts)?;
            match batch {
                None => Operation::Check(v1::CheckRequest {
                    credential: credential.credential.map(single),
                    ..Default::default()
                }),
                Some(count) => Operation::CheckBatch {
                    stream: checks.clone(),
                    batch: vec![credential; usize::try_from(count).unwrap_or(1)],
                },
            }
        }
        Workload::Echo { batch } => {
            let token = agent.client.mint(setup.long_lived_request()).await?.token;
            Operation::Echo {
                stream: echoes.clone(),
                batch: vec![credential(token, true)?; usize::try_from(batch).unwrap_or(1)],
            }
        }
        Workload::Verify => Operation::Verify(v1::VerifyRequest {
            token: agent.client.mint(setup.long_lived_request()).await?.token,
            audience: load_setup::audience(),
            certificate_sha256: agent.certificate.as_bytes().to_vec(),
            ..v1::VerifyRequest::default()
        }),
        Workload::Mint | Workload::MintShared | Workload::CheckNew | Workload::Nothing => {
            Operation::Nothing
        }
    })
}

fn credential(token: String, by_facts: bool) -> Result<v1::Credential, Failure> {
    use v1::credential::Credential;
    let credential = if by_facts {
        Credential::Facts(facts(&token)?)
    } else {
        Credential::Token(token)
    };
    Ok(v1::Credential {
        credential: Some(credential),
    })
}

fn single(credential: v1::credential::Credential) -> v1::check_request::Credential {
    use v1::{check_request::Credential as Single, credential::Credential};
    match credential {
        Credential::Token(token) => Single::Token(token),
        Credential::Facts(facts) => Single::Facts(facts),
    }
}

/// Extracts the revocation-related claims, which a service sends after verifying the signature
/// itself.
fn facts(token: &str) -> Result<v1::TokenFacts, Failure> {
    let token = UnverifiedToken::parse(token).map_err(Failure::local)?;
    let claims = token.claims();
    let agents = std::iter::once(&claims.sub).chain(&claims.act);
    Ok(v1::TokenFacts {
        token_id: claims.jti.to_string(),
        revision: claims.rev.0,
        agents: agents.map(ToString::to_string).collect(),
        owners: claims.own.iter().map(ToString::to_string).collect(),
        grant_sets: claims.set.iter().map(ToString::to_string).collect(),
        ancestors: claims.anc.iter().map(ToString::to_string).collect(),
        issued_at: claims.iat,
        expires_at: claims.exp,
        key_id: token.key_id().to_string(),
    })
}

impl Sender {
    /// A sender that uses the agent's identity.
    pub(crate) fn for_agent(work: Workload, agent: &Agent) -> Self {
        Self {
            client: agent.client.clone(),
            operation: match work {
                Workload::MintShared => Operation::MintShared(load_setup::mint_request()),
                Workload::Mint => Operation::Mint(load_setup::mint_request()),
                _ => Operation::Nothing,
            },
        }
    }

    /// Sends one request. Returns the number of completed operations (a batch's size), or the
    /// failure's reason.
    pub(crate) async fn send(&mut self) -> Result<u64, String> {
        let client = &self.client;
        match &mut self.operation {
            Operation::Mint(request) => {
                // Measures the unary RPC. `Client::mint` would share a stream.
                let called = client.call(Idempotence::Repeatable, |attempt| {
                    let request = request.clone();
                    async move { TokenServiceClient::new(attempt).mint(request).await }
                });
                called.await.map(|_| 1).map_err(reason)
            }
            Operation::MintShared(request) => {
                let minted = client.mint(request.clone()).await;
                minted.map(|_| 1).map_err(reason)
            }
            Operation::Check(request) => check(client, request).await,
            Operation::CheckNew(requests) => {
                requests.rotate_left(1);
                let request = requests
                    .front()
                    .ok_or("the benchmark has no token to check")?;
                check(client, request).await
            }
            Operation::CheckBatch { stream, batch } => streamed::check(stream, batch).await,
            Operation::Echo { stream, batch } => streamed::echo(stream, batch).await,
            Operation::Verify(request) => {
                let answer = client.send(request.clone()).await.map_err(reason)?;
                match answer.verdict() {
                    v1::verify_response::Verdict::Valid => Ok(1),
                    _ => Err(answer.reason),
                }
            }
            Operation::Register(new_agents) => {
                let registered = load_setup::register(client, new_agents.next()?).await;
                registered.map(|()| 1).map_err(reason)
            }
            Operation::RegisterBatch { new_agents, batch } => {
                let specs = (0..*batch).map(|_| new_agents.next());
                let specs = specs.collect::<Result<_, _>>()?;
                let registered = load_setup::register_all(client, specs).await;
                registered.map(|()| u64::from(*batch)).map_err(reason)
            }
            Operation::Suspend { agent } => {
                let suspended = suspend(client, agent).await;
                suspended.map(|()| 1).map_err(reason)
            }
            Operation::Nothing => {
                let called = client.call(Idempotence::Repeatable, |attempt| async move {
                    HealthClient::new(attempt)
                        .check(HealthCheckRequest::default())
                        .await
                });
                called.await.map(|_| 1).map_err(reason)
            }
        }
    }

    /// In the suspend workload, resumes the agent before the next request. Otherwise does nothing.
    pub(crate) async fn reset(&mut self) {
        if let Operation::Suspend { agent } = &self.operation {
            // If resuming fails, the next suspension reports an error.
            let _ = resume(&self.client, agent).await;
        }
    }
}

async fn check(client: &Client, request: &v1::CheckRequest) -> Result<u64, String> {
    let answer = client.send(request.clone()).await.map_err(reason)?;
    if answer.in_force {
        Ok(1)
    } else {
        Err(answer.reason)
    }
}

/// Suspends an agent, and waits until that is enforced on every node.
async fn suspend(client: &Client, agent: &str) -> Result<(), Error> {
    let request = v1::SuspendRequest {
        subject: subject(agent),
        ..Default::default()
    };
    let suspend = client.send(request).reason("chancery bench");
    suspend.wait(v1::Wait::Nodes).await.map(drop)
}

async fn resume(client: &Client, agent: &str) -> Result<(), Error> {
    let request = v1::ResumeRequest {
        subject: subject(agent),
        guarded: false,
        ..Default::default()
    };
    let resume = client.send(request).reason("chancery bench");
    resume.wait(v1::Wait::Committed).await.map(drop)
}

fn subject(agent: &str) -> Option<v1::Subject> {
    Some(v1::Subject {
        subject: Some(v1::subject::Subject::Agent(agent.to_owned())),
    })
}
