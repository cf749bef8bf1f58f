//! `PoolService`: replica pools, and the joins of their replicas.

use std::sync::Arc;

use chancery_admission::{Leaf, contact_joining_node};
use chancery_authority::{
    Answer, Command, Holder, NodeRecord, PoolChange, PoolJoin, PoolRecord, PoolSecret, Pooled,
    SecretChange, State,
};
use chancery_credential::{KeyThumbprint, NodeNumber, PeerPublicKey};
use chancery_server_listener::caller::{Caller, OauthDrain, refuse};
use chancery_server_replica::{
    Replica,
    command::{answered_within, not_proposed, rejected},
    parse,
};
use chancery_wire::{
    reasons::ReasonCode,
    v1::{self, pool_service_server::PoolService},
};
use futures::future::join_all;
use tonic::{Code, Request, Response, Status};

use super::{admitted, membership::drain_oauth};
use crate::split;

/// The `PoolService` of a node.
pub(crate) struct Pools {
    pub(crate) replica: Replica,
    pub(crate) oauth_drain: Arc<OauthDrain>,
}

#[tonic::async_trait]
impl PoolService for Pools {
    async fn put_pool(
        &self,
        request: Request<v1::PutPoolRequest>,
    ) -> Result<Response<v1::PutPoolResponse>, Status> {
        let (caller, message) = split(request)?;
        let networks = parse::list("networks", &message.networks)?;
        let change = PoolChange {
            name: parse::field("name", &message.name)?,
            create: message.create,
            max_size: message.max_size,
            networks: (!networks.is_empty()).then_some(networks),
            remove_after_s: message.remove_after_seconds,
            secret: secret_change(&message)?,
        };
        self.drain_oauth(|state| state.replicas_removed_by(&change))
            .await;
        let command = Command::PutPool(Box::new(change));
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::PutPoolResponse { committed }))
    }

    async fn list_pools(
        &self,
        request: Request<v1::ListPoolsRequest>,
    ) -> Result<Response<v1::ListPoolsResponse>, Status> {
        let read = |state: &State| {
            state
                .pools()
                .map(|pool| pool_message(state, pool))
                .collect()
        };
        let (pools, revision) = self
            .replica
            .read_after(&request.get_ref().min_revision, read)
            .await?;
        Ok(Response::new(v1::ListPoolsResponse {
            consistency_token: self.replica.token_for(revision),
            pools,
        }))
    }

    async fn remove_pool(
        &self,
        request: Request<v1::RemovePoolRequest>,
    ) -> Result<Response<v1::RemovePoolResponse>, Status> {
        let (caller, message) = split(request)?;
        let name = parse::field("name", &message.name)?;
        if !message.compromised {
            self.drain_oauth(|state| state.replicas_of(&name).cloned().collect())
                .await;
        }
        let command = Command::RemovePool {
            name,
            compromised: message.compromised,
        };
        let committed = self.replica.commit(&caller, message.meta, command).await?;
        Ok(Response::new(v1::RemovePoolResponse { committed }))
    }

    async fn join_pool(
        &self,
        request: Request<v1::JoinPoolRequest>,
    ) -> Result<Response<v1::JoinPoolResponse>, Status> {
        let (caller, message) = split(request)?;
        let secret = caller.evidence.key().ok_or_else(|| {
            refuse(
                Code::Unauthenticated,
                ReasonCode::NO_CERTIFICATE,
                "no client certificate was presented",
                "connect with the key in the pool's secret file",
            )
        })?;
        let join = PoolJoin {
            pool: Pooled {
                name: parse::field("pool", &message.pool)?,
                secret: *secret,
            },
            peer_address: parse::field("peer_address", &message.peer_address)?,
            api_port: u16::try_from(message.api_port)
                .map_err(|error| parse::invalid("api_port", error))?,
            peer_key: PeerPublicKey::from_spki(&message.peer_public_key)
                .map_err(|error| parse::invalid("peer_public_key", error))?,
            version: message.knows_version,
        };
        // Validate the join first, so that a caller without the pool's secret cannot make this node
        // propose a command or connect to an address.
        let check = |state: &State| state.check_join(&join).map_err(|it| rejected(&it));
        if self
            .replica
            .find_in_state(|state| check(state).ok())
            .await?
            .0
            .is_none()
        {
            self.replica.consensus.read_state(check)?;
        }
        connect_back(&join).await?;
        let number = self.admit(&caller, join.clone()).await?;
        let (name, certificate_chain, revision) = self.replica.consensus.read_state(|state| {
            let secret = state.pool(&join.pool.name).and_then(|it| it.secret(secret));
            let name = state.node(number).map(|it| it.name.clone());
            (
                name.unwrap_or_default(),
                secret.map(|it| it.chain.clone()).unwrap_or_default(),
                state.revision(),
            )
        });
        let committed = v1::Committed {
            consistency_token: self.replica.token_for(revision),
            ..v1::Committed::default()
        };
        Ok(Response::new(v1::JoinPoolResponse {
            admitted: Some(admitted(&self.replica, number, committed)),
            name,
            certificate_chain,
        }))
    }

    async fn get_replica(
        &self,
        request: Request<v1::GetReplicaRequest>,
    ) -> Result<Response<v1::GetReplicaResponse>, Status> {
        let key: KeyThumbprint = parse::field(
            "peer_key_thumbprint",
            &request.get_ref().peer_key_thumbprint,
        )?;
        let find = |state: &State| match state.holder(&key)? {
            Holder::Node(number) => {
                (state.is_pooled(number) && state.node(number)?.removed_at.is_none()).then_some(())
            }
            _ => None,
        };
        let is_member = self.replica.find_in_state(find).await?.0.is_some();
        Ok(Response::new(v1::GetReplicaResponse { is_member }))
    }
}

impl Pools {
    /// Waits until the replicas that are about to be removed have moved their OAuth clients to other
    /// nodes. Such clients do not fail over, and a replica stops serving when its removal begins.
    async fn drain_oauth(&self, leaving: impl FnOnce(&State) -> Vec<Arc<NodeRecord>>) {
        let consensus = &self.replica.consensus;
        let leaving = consensus.read_state(leaving);
        let drains = leaving
            .iter()
            .filter(|node| node.stands())
            .map(|node| async {
                match node.number == consensus.node() {
                    true => Some(self.oauth_drain.request()),
                    false => drain_oauth(consensus, node.number).await,
                }
            });
        if let Some(longest) = join_all(Vec::from_iter(drains))
            .await
            .into_iter()
            .flatten()
            .max()
        {
            tokio::time::sleep(longest).await;
        }
    }

    /// Commits a join. The leader then adds the replica to the membership.
    async fn admit(&self, caller: &Caller, join: PoolJoin) -> Result<NodeNumber, Status> {
        let consensus = &self.replica.consensus;
        let reason = format!("a replica connected from {}", caller.address);
        let proposal = consensus.own_proposal(Command::JoinPool(Box::new(join)), &reason);
        let proposal = proposal.map_err(|error| Status::unavailable(error.to_string()))?;
        let outcome = consensus.propose(proposal, answered_within(caller)).await;
        match outcome.map_err(|error| not_proposed(&error))?.verdict {
            Ok(Answer::Node(number)) => Ok(number),
            Ok(_) => Err(Status::internal("the join returned no node")),
            Err(rejection) => Err(rejected(&rejection)),
        }
    }
}

/// Checks that the joining replica listens at the address that it claims, by connecting to that
/// address. The request's source address cannot be used for this, because it may be a load
/// balancer's.
async fn connect_back(join: &PoolJoin) -> Result<(), Status> {
    let address = join.peer_address;
    let why = match contact_joining_node(&address.to_string(), None).await {
        Ok(key) if key == join.peer_key.thumbprint().to_string() => return Ok(()),
        Ok(_) => "another node waits there".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(refuse(
        Code::FailedPrecondition,
        ReasonCode::POOL_UNREACHABLE,
        format!("the cluster cannot connect to the replica at {address}: {why}"),
        "check --address, and that the nodes may connect to the replica's peer port",
    ))
}

fn secret_change(request: &v1::PutPoolRequest) -> Result<Option<SecretChange>, Status> {
    let chain = request.certificate_chain.clone();
    if chain.is_empty() {
        return Ok(request
            .retire_previous_secret
            .then_some(SecretChange::RetirePrevious));
    }
    if request.retire_previous_secret {
        return Err(parse::invalid(
            "retire_previous_secret",
            "it cannot be combined with `certificate_chain`",
        ));
    }
    let leaf = Leaf::of(&chain).map_err(|error| parse::invalid("certificate_chain", error))?;
    let key = leaf.key.thumbprint();
    if request.root_certificate.is_empty() {
        return Ok(Some(SecretChange::Renew { key, chain }));
    }
    let root = chancery_files::spki_from_pem(&request.root_certificate);
    let root =
        KeyThumbprint::of_spki(&root.map_err(|error| parse::invalid("root_certificate", error))?);
    Ok(Some(SecretChange::Add(PoolSecret {
        key,
        chain,
        root,
        is_exposed: false,
        first_node: 0,
    })))
}

fn pool_message(state: &State, pool: &PoolRecord) -> v1::Pool {
    let secret = |secret: &PoolSecret| {
        let replicas = state.replicas_of(&pool.name).filter(|node| node.stands());
        let replicas =
            replicas.filter(|node| node.pool.as_ref().is_some_and(|it| it.secret == secret.key));
        v1::PoolSecret {
            key_thumbprint: secret.key.to_string(),
            certificate_chain: secret.chain.clone(),
            certificate_expires_at: Leaf::of(&secret.chain)
                .map_or(0, |it| it.not_after.try_into().unwrap_or(0)),
            root_thumbprint: secret.root.to_string(),
            replicas: replicas.count().try_into().unwrap_or(u32::MAX),
            exposed: secret.is_exposed,
        }
    };
    v1::Pool {
        name: pool.name.to_string(),
        max_size: pool.max_size,
        networks: pool.networks.iter().map(ToString::to_string).collect(),
        remove_after_seconds: pool.remove_after_s,
        secrets: pool.secrets.iter().map(secret).collect(),
    }
}
