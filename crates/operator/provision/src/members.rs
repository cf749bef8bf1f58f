//! Reads and replaces the server certificates of a cluster's permanent members and replica pools.

use std::time::Duration;

use chancery_admin::{
    ClusterAccess, Failure, last_error,
    membership::{forwarder, is_member, pools, status},
    time::DurationArg,
    write::WriteRequest,
};
use chancery_admission::{Leaf, NodeCertificate, nominal_address};
use chancery_client::{Client, Error, v1};
use chancery_credential::PrincipalName;
use futures::future::join_all;

use crate::names;

/// How long one node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

/// A permanent node or a replica pool's secret, with its current server certificate chain. A pool
/// has one certificate per secret, which all replicas that joined with that secret share.
pub struct Member {
    pub name: PrincipalName,
    api_address: String,
    pub chain: String,
    client: Client,
    /// Set if this member is reached through another node. It is the member's node number, which
    /// tells that node where to forward requests.
    forwarded: Option<u64>,
    /// Whether the certificate was read from the member directly, instead of through another node.
    is_direct: bool,
    /// Whether this is a replica pool's secret instead of a node. Its certificate is then stored in
    /// the cluster's replicated state.
    is_pool: bool,
}

/// Each member's endpoint, with the member or the reason why it did not answer.
pub type Members = Vec<(String, Result<Member, Failure>)>;

impl Member {
    async fn ask(client: Client, forwarded: Option<u64>) -> Result<Self, Failure> {
        let shown = send(&client, forwarded, String::new()).await?;
        Ok(Self {
            name: (shown.name.parse()).map_err(|_| Failure::unexpected("usable name"))?,
            api_address: shown.api_address,
            chain: shown.chain,
            client,
            forwarded,
            is_direct: forwarded.is_none(),
            is_pool: false,
        })
    }

    fn of_pool(client: &Client, pool: &v1::Pool, secret: &v1::PoolSecret) -> Result<Self, Failure> {
        Ok(Self {
            name: (pool.name.parse()).map_err(|_| Failure::unexpected("usable name"))?,
            api_address: nominal_address(&Leaf::of(&secret.certificate_chain)?.names)?,
            chain: secret.certificate_chain.clone(),
            client: client.clone(),
            forwarded: None,
            is_direct: false,
            is_pool: true,
        })
    }

    pub fn certificate(&self) -> NodeCertificate<'_> {
        NodeCertificate {
            chain: &self.chain,
            name: &self.name,
            api_address: &self.api_address,
        }
    }

    pub async fn install(&self, chain: String) -> Result<(), Failure> {
        if !self.is_pool {
            return send(&self.client, self.forwarded, chain).await.map(drop);
        }
        let request = v1::PutPoolRequest {
            name: self.name.to_string(),
            certificate_chain: chain,
            ..Default::default()
        };
        let write = WriteRequest::step("renewal of the certificate")?;
        write.send(self.client.send(request)).await.map(drop)
    }
}

/// Reads the certificate of every member. The nodes that the profile lists are asked directly, and
/// the others through a node that answered.
pub async fn ask_all(cluster: &ClusterAccess) -> Result<Members, Failure> {
    let clients = cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let ask = |(endpoint, client)| async { (endpoint, Member::ask(client, None).await) };
    let mut members: Members = join_all(clients.into_iter().map(ask)).await;
    let Some(answering) = answered(&members).last() else {
        return Ok(members);
    };
    let client = forwarder(&answering.client);
    let mut others = status(&client).await?.nodes;
    let pools = pools(&client).await?;
    // Leave out pool replicas, which an endpoint can reach if it is a load balancer.
    let is_replica = |it: &Member| {
        others
            .iter()
            .any(|node| node.name == it.name.as_str() && !node.pool.is_empty())
    };
    members.retain(|(_, member)| !member.as_ref().is_ok_and(is_replica));
    for (endpoint, member) in &mut members {
        if let Ok(member) = member
            && !pools.is_empty()
            && *endpoint != member.api_address
        {
            let node = others
                .iter()
                .find(|it| is_member(it) && it.name == member.name.as_str());
            member.forwarded = node.map(|it| it.number);
        }
    }
    others.retain(|it| is_member(it) && answered(&members).all(|m| m.name.as_str() != it.name));
    let forward = |node: &v1::Node| Member::ask(client.clone(), Some(node.number));
    for (node, member) in others
        .iter()
        .zip(join_all(others.iter().map(forward)).await)
    {
        match members.iter_mut().find(|(it, _)| *it == node.api_address) {
            Some((_, listed)) if member.is_ok() => *listed = member,
            Some(_) => {}
            None => members.push((node.api_address.clone(), member)),
        }
    }
    for pool in &pools {
        // Whoever stole an exposed secret must not get a longer certificate, or one from a new root.
        let secrets = (pool.secrets.iter().filter(|secret| !secret.exposed))
            .map(|secret| Member::of_pool(&client, pool, secret));
        members.extend(secrets.map(|member| (format!("pool:{}", pool.name), member)));
    }
    Ok(members)
}

pub fn answered(members: &Members) -> impl Iterator<Item = &Member> {
    members
        .iter()
        .filter_map(|(_, member)| member.as_ref().ok())
}

/// Returns the host names that server certificates must contain. A name is included only if every
/// responding node reports it, so that one compromised node cannot get a name of its choice into a
/// certificate. `None` if no node responds.
pub async fn agreed_names(members: &Members) -> Option<Vec<String>> {
    let direct = answered(members).filter(|it| it.is_direct);
    let clients = Vec::from_iter(direct.map(|it| forwarder(&it.client)));
    let answers = join_all(clients.iter().map(names::ask)).await;
    answers.into_iter().flatten().reduce(|mut agreed, other| {
        agreed.retain(|name| other.contains(name));
        agreed
    })
}

async fn send(
    client: &Client,
    forwarded: Option<u64>,
    chain: String,
) -> Result<v1::RenewCertificateResponse, Failure> {
    let Some(number) = forwarded else {
        let request = v1::RenewCertificateRequest {
            chain,
            ..Default::default()
        };
        return client.send(request).await.map_err(|error| match error {
            // Reword the error: the client's message says that no node answered, but only this node
            // was asked.
            Error::Unavailable { .. } => Failure {
                message: format!("the node is unreachable: {}", last_error(&error)),
                ..error.into()
            },
            error => error.into(),
        });
    };
    let request = v1::RenewMemberCertificateRequest {
        number,
        chain,
        ..Default::default()
    };
    let renewed = client.send(request).await?;
    (renewed.certificate).ok_or_else(|| Failure::unexpected("certificate"))
}
