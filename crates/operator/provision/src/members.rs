//! Reads and replaces the server certificates of a cluster's members.

use std::time::Duration;

use chancery_admin::{
    ClusterAccess, Failure, Notes, last_error,
    membership::{forwarder, is_from_older_release, is_member, status},
    time::DurationArg,
};
use chancery_admission::NodeCertificate;
use chancery_client::{Client, Error, api};
use chancery_credential::PrincipalName;
use futures::future::join_all;

use crate::names;

/// How long one node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

/// A member that has shown its certificate.
pub struct Member {
    pub name: PrincipalName,
    api_address: String,
    pub chain: String,
    client: Client,
    /// The member's number, if `client` reaches another node, which forwards the requests.
    forwarded: Option<u64>,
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
        send(&self.client, self.forwarded, chain).await.map(drop)
    }
}

/// Asks the listed nodes directly, and the other members through a node that answered.
pub async fn ask_all(cluster: &ClusterAccess, notes: Notes) -> Result<Members, Failure> {
    let clients = cluster.refreshed().await?.client_per_node(TIMEOUT)?;
    let ask = |(endpoint, client)| async { (endpoint, Member::ask(client, None).await) };
    let mut members: Members = join_all(clients.into_iter().map(ask)).await;
    let Some(answering) = answered(&members).last() else {
        return Ok(members);
    };
    let client = forwarder(&answering.client);
    let mut others = status(&client).await?.nodes;
    others.retain(|it| is_member(it) && answered(&members).all(|m| m.name.as_str() != it.name));
    let forward = |node: &api::Node| Member::ask(client.clone(), Some(node.number));
    for (node, member) in others
        .iter()
        .zip(join_all(others.iter().map(forward)).await)
    {
        match members.iter_mut().find(|(it, _)| *it == node.api_address) {
            Some((_, listed)) if member.is_ok() => *listed = member,
            Some(_) => {}
            None if member.as_ref().is_err_and(is_from_older_release) => {
                notes.note_always(&format!(
                    "{} was skipped, because not all nodes are upgraded: add --endpoint {}",
                    node.name, node.api_address
                ));
            }
            None => members.push((node.api_address.clone(), member)),
        }
    }
    Ok(members)
}

pub fn answered(members: &Members) -> impl Iterator<Item = &Member> {
    members
        .iter()
        .filter_map(|(_, member)| member.as_ref().ok())
}

/// The cluster's names on which all serving nodes agree, so that one compromised node cannot have
/// a name of its choice certified. `None` if no node serves.
pub async fn agreed_names(members: &Members) -> Option<Vec<String>> {
    let direct = answered(members).filter(|it| it.forwarded.is_none());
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
) -> Result<api::RenewCertificateResponse, Failure> {
    let Some(number) = forwarded else {
        let request = api::RenewCertificateRequest {
            chain,
            ..Default::default()
        };
        return client.send(request).await.map_err(|error| match error {
            // The client's error says that no node answered, although only this node was asked.
            Error::Unavailable { .. } => Failure {
                message: format!("the node is unreachable: {}", last_error(&error)),
                ..error.into()
            },
            error => error.into(),
        });
    };
    let request = api::RenewMemberCertificateRequest {
        number,
        chain,
        ..Default::default()
    };
    let renewed = client.send(request).await?;
    (renewed.certificate).ok_or_else(|| Failure::unexpected("certificate"))
}
