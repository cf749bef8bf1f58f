//! Creates enrolment secrets, and enrols instances with them.

use std::path::Path;

use chancery_admin::{
    ClusterAccess, Failure,
    caller::agent_id,
    profile::{self, IDENTITY_FILE, read_identity, write_identity},
    write::WriteRequest,
};
use chancery_client::{
    CLIENT_FILE, Client, Config, Enrolment, Error, Identity, Instance, RetryPolicy, reasons, v1,
};
use chancery_files::managed::write_new_public;
use chancery_files::read_secret;

/// Creates an enrolment secret for an agent. If it needs two-person approval, that refusal is
/// returned too, and the secret becomes valid once approved. `terms` has the request's optional fields.
pub async fn add(
    client: &Client,
    cluster: &ClusterAccess,
    agent: &str,
    reason: &str,
    terms: v1::AddEnrolmentRequest,
) -> Result<(Enrolment, Option<Failure>), Failure> {
    let agent = agent_id(client, agent).await?;
    // Include the nodes that the client has discovered, because the profile may name only one node,
    // which may be down.
    let (endpoints, root) = cluster.reaching(client).await.endpoints_and_root()?;
    let enrolment = Enrolment::draw(agent, endpoints, root)?;
    let write = WriteRequest::step(reason)?;

    let request = v1::AddEnrolmentRequest {
        agent: enrolment.agent.clone(),
        secret_sha256: enrolment.secret_hash(),
        ..terms
    };
    let added = write.send(client.send(request)).await;
    match added {
        Err(waits) if waits.reason == reasons::SECOND_PERSON_NEEDED => Ok((enrolment, Some(waits))),
        added => added.map(|_| (enrolment, None)),
    }
}

/// Reads the file that `agent secret` made.
pub fn read(file: &Path) -> Result<Enrolment, Failure> {
    let text = read_secret(file)?;
    Enrolment::parse(&text).map_err(|error| {
        // The error would quote the line, which may be the secret.
        let message = error.message().to_owned();
        Failure::local(format_args!(
            "`{}` is not an enrolment secret: {message}",
            file.display()
        ))
        .next("give the file created by `chancery agent secret --out FILE`")
    })
}

/// Creates a profile and a key in `directory`, and enrols the key. A retry reuses the key.
pub async fn enrol_in(
    directory: &Path,
    enrolment: &Enrolment,
    description: &str,
) -> Result<Instance, Failure> {
    let client = client_in(directory, &enrolment.endpoints, &enrolment.root)?;
    let enrolled = client.enrol(enrolment, description).await;
    enrolled.map_err(|error| match error {
        Error::Unknown { .. } => {
            Failure::local("no node confirmed the enrolment, so it may or may not have succeeded")
                .next(
                    "run the command again. If the retry is refused, the enrolment secret has \
                     already been used: create a new secret with `chancery agent secret`",
                )
        }
        error => error.into(),
    })
}

/// Returns a client for the key in `directory`, after creating the key and the profile if they are
/// missing.
pub fn client_in(directory: &Path, endpoints: &[String], root: &str) -> Result<Client, Failure> {
    let key = directory.join(IDENTITY_FILE);
    if !key.exists() {
        write_identity(directory, &Identity::generate().map_err(Failure::local)?)?;
    }
    if !directory.join(CLIENT_FILE).exists() {
        profile::create(directory, endpoints, root)?;
    }
    let identity = read_identity(&key)?;
    if !identity.has_lasting_certificate() {
        // An earlier call was interrupted between writing the key and its certificate.
        let certificate = profile::certificate_beside(&key);
        write_new_public(&certificate, identity.certificate_pem().as_bytes())?;
    }
    Client::new(Config {
        endpoints: endpoints.to_vec(),
        root: root.to_owned(),
        identity: Some(identity),
        retry: RetryPolicy::default(),
    })
    .map(|client| client.following_membership(Some(directory)))
    .map_err(Failure::local)
}

/// This machine's host name, or an empty string if it cannot be read.
pub fn machine_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}
