//! Creates and registers the secrets of replica pools.

use std::time::SystemTime;

use chancery_admin::{ClusterAccess, Failure, Notes, membership::pools, write::WriteRequest};
use chancery_admission::{Leaf, PoolSecretFile, Root, SubjectName};
use chancery_client::{Client, v1};
use chancery_credential::{KeyThumbprint, PrincipalName};

use crate::names::Template;

/// The pool with this name, if it exists.
pub async fn find(client: &Client, name: &str) -> Result<Option<v1::Pool>, Failure> {
    Ok(pools(client)
        .await?
        .into_iter()
        .find(|pool| pool.name == name))
}

/// Generates the secret file with which replicas join a pool. The file lists the nodes' addresses
/// as endpoints. It also lists the issuer URL's address last, which still works after those nodes
/// are replaced.
pub async fn new_secret(
    name: &PrincipalName,
    root: &Root,
    cluster: &ClusterAccess,
    client: &Client,
) -> Result<PoolSecretFile, Failure> {
    let mut endpoints = cluster.endpoints()?;
    let settings = client
        .send(v1::GetSettingsRequest::default())
        .await?
        .settings;
    let issuer = settings.and_then(|it| reqwest::Url::parse(&it.issuer_url).ok());
    let address = issuer.and_then(|url| {
        Some(format!(
            "{}:{}",
            url.host_str()?,
            url.port_or_known_default()?
        ))
    });
    endpoints.extend(address.filter(|it| !endpoints.contains(it)));
    Ok(PoolSecretFile::generate(name, endpoints, root)?)
}

/// Whether `secret` is one of the pool's secrets.
pub fn has_secret(pool: &v1::Pool, secret: &PoolSecretFile) -> Result<bool, Failure> {
    let key = secret.public_key()?.thumbprint().to_string();
    Ok(pool.secrets.iter().any(|it| it.key_thumbprint == key))
}

/// Adds `secret` to a pool as its newest secret, by filling in and sending `request`. Also signs
/// the secret's server certificate. That certificate covers the `given` host names, those that the
/// cluster requires, and those in the newest certificate of the existing pool (`current`).
pub async fn add_secret(
    client: &Client,
    (root, secret): (&Root, &PoolSecretFile),
    (given, current): (&[SubjectName], Option<&v1::Pool>),
    request: v1::PutPoolRequest,
    write: &WriteRequest,
    notes: Notes,
) -> Result<Option<v1::Committed>, Failure> {
    let mut names = given.to_vec();
    if let Some(newest) = current.and_then(|pool| pool.secrets.last()) {
        names.extend(
            Leaf::of(&newest.certificate_chain)?
                .names
                .into_iter()
                .filter(|it| !given.contains(it)),
        );
    }
    let Template {
        names,
        member_chain,
    } = Template::ask(client, root, &names, notes).await?;
    let member_chain = member_chain.ok_or_else(|| {
        Failure::refused("only an admin can create a pool's secret")
            .next("use a profile with the admin role")
    })?;
    if names.is_empty() {
        return Err(
            Failure::usage("the pool's certificate needs the name of a load balancer")
                .next("add --san NAME"),
        );
    }
    let request = v1::PutPoolRequest {
        name: secret.pool.clone(),
        certificate_chain: secret.certify(root, &member_chain, &names, SystemTime::now())?,
        root_certificate: secret.root_certificate.clone(),
        ..request
    };
    Ok(write.send(client.send(request)).await?.committed)
}

/// Fails if any pool's secret file does not list `root` among its trusted root CAs. New replicas
/// could not join with that file once the previous root is retired.
pub async fn check_secrets_trust(client: &Client, root: &Root) -> Result<(), Failure> {
    let key = chancery_files::spki_from_pem(root.certificate_pem()).map_err(Failure::local)?;
    let key = KeyThumbprint::of_spki(&key).to_string();
    for pool in pools(client).await? {
        if pool.secrets.iter().any(|it| it.root_thumbprint != key) {
            let name = pool.name;
            return Err(Failure::refused(format_args!("a secret file of pool `{name}` contains only the previous root")).next(format_args!(
                "run `chancery pool replace-secret {name} --secret FILE` unless you have, restart the replicas with that file, run \
                 `chancery pool retire-secret {name}`, and run this command again"
            )));
        }
    }
    Ok(())
}
