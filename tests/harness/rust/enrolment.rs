//! Agents without a key of their own, and the secrets by which processes become their instances.

use chancery_client::{Client, Enrolment, Error, meta, v1};

use crate::{
    agent::{Agent, OWNER, add_owner, register},
    cluster::Cluster,
};

/// Registers an agent that has no key of its own. Returns its SPIFFE ID.
pub async fn keyless_agent(cluster: &Cluster, path: &str) -> String {
    add_owner(&cluster.operator(), OWNER).await;
    let mut spec = Agent::unregistered(path, OWNER).spec();
    spec.public_keys.clear();
    let id = spec.id.clone();
    register(&cluster.operator(), spec).await.unwrap();
    id
}

/// Makes an enrolment secret, as `chancery agent secret` does.
pub async fn secret(cluster: &Cluster, agent: &str) -> Enrolment {
    try_secret(cluster, &cluster.operator(), agent)
        .await
        .unwrap()
}

/// Requests an enrolment secret for `agent` as `caller`, who may be refused.
///
/// # Errors
/// Returns the SDK's error if the call fails.
pub async fn try_secret(
    cluster: &Cluster,
    caller: &Client,
    agent: &str,
) -> Result<Enrolment, Error> {
    let enrolment = Enrolment::draw(agent.to_owned(), Vec::new(), cluster.root())?;
    let request = v1::AddEnrolmentRequest {
        meta: meta("a test")?,
        agent: agent.to_owned(),
        secret_sha256: enrolment.secret_hash(),
        ..v1::AddEnrolmentRequest::default()
    };
    caller.add_enrolment(request).await?;
    Ok(enrolment)
}
