//! `chancery gateway reseal`: rotates the sealing key. Gateways hold both keys meanwhile, so no
//! request fails.

use std::time::Duration;

use chancery_admin::{
    Failure, Kind,
    connection::{
        Registry,
        delivery::{self, State},
        name_of, sealing_key,
    },
    profile::{IDENTITY_FILE, read_identity},
};
use chancery_client::{Client, Error, reasons, v1};
use chancery_connection::{
    PublicSealingKey, SealingKey,
    account::{Binding, key_change, update_request},
};
use clap::Args;
use futures::StreamExt as _;
use serde::Serialize;
use serde_json::json;

use super::directory::DirectoryArgs;
use crate::{
    cluster_args::ClusterArgs,
    command::serve,
    output::{Column, Output},
    write_args::ReasonArgs,
};

/// Arguments of `gateway reseal`.
#[derive(Debug, Args)]
pub struct ResealArgs {
    #[command(flatten)]
    directory: DirectoryArgs,
    /// The new public sealing key from `chancery gateway new-key`, or a file that contains it
    #[arg(long, value_name = "KEY|FILE")]
    to: String,
    #[command(flatten)]
    reason: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct ResultView<'a> {
    name: &'a str,
    /// The outcome for this connection: `resealed`, `unchanged`, `pending` (approval) or `failed`.
    result: &'static str,
    detail: String,
}

/// How often an account is tried, a second apart, while gateways are refreshing it.
const ACCOUNT_ATTEMPTS: usize = 15;

const COLUMNS: [Column; 3] = [
    ("connection", "/name"),
    ("result", "/result"),
    ("detail", "/detail"),
];

pub async fn run(args: &ResealArgs, output: Output) -> Result<(), Failure> {
    serve::harden()?;
    let target = sealing_key::from_argument(&args.to)?;
    let keys = args.directory.read_keys()?;
    let admin = args.cluster.client()?;
    check_target(&admin, &keys, &target).await?;
    let gateway = args
        .cluster
        .client_as(read_identity(&args.directory.dir.join(IDENTITY_FILE))?, 0)?;
    let (sealed, accounts) = fetch(args, &gateway).await?;
    if has_pending_changes(&admin).await? {
        output.note_always(
            "changes of connections are waiting for approval. They may be sealed to the previous \
             key, and cannot be approved once their connection has been resealed",
        );
    }

    let mut outcomes = Vec::new();
    for connection in sealed.connections.iter().filter(|it| it.secret.is_some()) {
        let name = name_of(connection);
        let resealed = async {
            let Some(request) = reseal(connection, &sealed.trust_domain, &keys, &target)? else {
                return Ok(None);
            };
            let write = args.reason.request()?;
            let put = write.send(admin.send(request)).await?;
            Ok::<_, Failure>(put.committed.map(|it| it.consistency_token))
        };
        outcomes.push((name, resealed.await));
    }
    for account in accounts.iter().filter(|it| it.tokens.is_some()) {
        let name = account.connection.as_str();
        let resealed = reseal_account(args, &admin, &gateway, name, &keys, &target).await;
        outcomes.push((name, resealed));
    }
    let (mut views, mut failures, mut last_change) = (Vec::new(), Vec::new(), String::new());
    for (name, outcome) in outcomes {
        let (result, detail) = match outcome {
            Ok(None) => ("unchanged", String::new()),
            Ok(Some(consistency_token)) => {
                last_change = consistency_token;
                ("resealed", String::new())
            }
            Err(failure) => {
                let is_pending = failure.reason == reasons::SECOND_PERSON_NEEDED;
                let detail = failure.message.clone();
                failures.push(failure);
                (if is_pending { "pending" } else { "failed" }, detail)
            }
        };
        views.push(ResultView {
            name,
            result,
            detail,
        });
    }
    if views.is_empty() || views.iter().any(|view| view.result != "failed") {
        sealing_key::remember(&args.cluster, &target, output.notes());
    }

    // Read pending changes before the registry, so that one that is approved in between is not
    // missed.
    let is_pending = has_pending_changes(&admin).await?;
    let registry = Registry::read(&admin, last_change).await?;
    let (done, left): (Vec<_>, Vec<_>) = registry.key_ids().partition(|it| it.1 == target.id());
    let done: Vec<_> = done.into_iter().map(|it| it.0).collect();
    let gateways = delivery::wait(&registry, &done).await;
    match output.is_json() {
        true => output.record(
            &json!({ "sealing_key_id": target.id(), "connections": views, "gateways": gateways }),
            &[],
        )?,
        false => output.list(&views, &COLUMNS)?,
    }
    delivery::report(&gateways, output.notes())?;
    let most_serious = failures
        .into_iter()
        .min_by_key(|it| it.reason == reasons::SECOND_PERSON_NEEDED);
    if let Some(failure) = most_serious {
        let until = match failure.reason == reasons::SECOND_PERSON_NEEDED && !accounts.is_empty() {
            true => "you have run this command again, which reseals the OAuth accounts",
            false => "then",
        };
        let next = format!("{}; keep the previous key until {until}", failure.next);
        return Err(failure.next(next));
    }
    if let Some(other) = left.first() {
        return Err(Failure::needs_attention(format_args!(
            "connection `{}` changed meanwhile, and is sealed to another key",
            other.0
        ))
        .next("run the command again; keep the previous key until then"));
    }
    if is_pending {
        output.note_always(
            "keep the previous key: approve or decline the pending changes of connections \
             (`chancery approve`), and run this command again",
        );
        return Ok(());
    }
    output.note(match gateways.iter().all(|it| it.state == State::Ready) {
        true => {
            "\nnext: back up the new key, keep a copy of the previous one for older backups, and \
             seal the entries of `chancery apply` again. Then delete the previous key's file on \
             every gateway"
        }
        false => "\nnext: keep the previous key until `chancery doctor` finds no problem",
    });
    Ok(())
}

/// Whether any change that adds or replaces a connection is waiting for two-person approval.
async fn has_pending_changes(admin: &Client) -> Result<bool, Failure> {
    let listed = admin.send(v1::ListPendingRequest::default()).await?;
    Ok((listed.commands.iter()).any(|it| it.command == "PUT_CONNECTION"))
}

/// Refuses a new sealing key that a reachable gateway lacks, or whose private key is not known to
/// exist.
async fn check_target(
    admin: &Client,
    keys: &[SealingKey],
    target: &PublicSealingKey,
) -> Result<(), Failure> {
    let registry = Registry::read(admin, String::new()).await?;
    let probes = delivery::probe(&registry.gateways).await;
    delivery::require_key(&probes, &target.id())?;
    if keys.iter().any(|key| key.public() == target) || probes.iter().any(|it| it.status.is_ok()) {
        return Ok(());
    }
    Err(Failure::refused(format_args!(
        "neither the directory nor a reachable gateway has sealing key {}, so the secrets could be \
         lost; nothing was changed",
        target.id()
    ))
    .next("give a key that `chancery gateway keys DIR` prints"))
}

/// The connections and accounts with their ciphertexts, which only a gateway's identity can read.
async fn fetch(
    args: &ResealArgs,
    gateway: &Client,
) -> Result<(v1::WatchConnectionsResponse, Vec<v1::Account>), Failure> {
    let request = chancery_connection::configuration_request();
    let failure = |error: Error| {
        let failure = Failure::from(error);
        match failure.kind {
            Kind::Refused => failure.next("give the directory of a registered gateway"),
            _ => failure,
        }
    };
    let stream = gateway.send(request).await.map_err(failure)?;
    let mut stream = stream.map(|it| it.ok().and_then(|it| Some((it.registry?, it.accounts))));
    match tokio::time::timeout(args.cluster.timeout().0, stream.next()).await {
        Ok(Some(Some(connections))) => Ok(connections),
        _ => Err(Error::StreamEnded("the node sent no connections".to_owned()).into()),
    }
}

/// Builds the request that re-encrypts a secret to `target`. `None` if it already uses that key.
fn reseal(
    connection: &v1::Connection,
    trust_domain: &str,
    keys: &[SealingKey],
    target: &PublicSealingKey,
) -> Result<Option<v1::PutConnectionRequest>, Failure> {
    let (Some(spec), Some(sealed)) = (&connection.spec, &connection.secret) else {
        return Err(Failure::unexpected("sealed secret"));
    };
    if sealed.key_id == target.id() {
        return Ok(None);
    }
    let unusable =
        |why: &dyn std::fmt::Display| {
            Failure::local(format_args!("cannot open the secret of `{}`: {why}", spec.name)).next(
            "copy the key that it was sealed to into the directory and run the command again, or \
             enter the secret again with `chancery connection rotate`",
        )
        };
    let key = keys.iter().find(|key| key.public().id() == sealed.key_id);
    let key = key.ok_or_else(|| unusable(&format_args!("key {} is missing", sealed.key_id)))?;
    let secret = key.open(trust_domain, spec, sealed);
    let secret = secret.map_err(|why| unusable(&why))?;
    let resealed = target.seal(trust_domain, spec, &secret);
    Ok(Some(v1::PutConnectionRequest {
        spec: Some(spec.clone()),
        secret: Some(resealed.map_err(Failure::local)?),
        replaces_revision: connection.changed_revision,
        ..Default::default()
    }))
}

/// Reseals an account's newest tokens, and returns the change's consistency token, if there is one.
/// The admin sends only the key, because tokens would be spent while they waited for approval.
async fn reseal_account(
    args: &ResealArgs,
    admin: &Client,
    gateway: &Client,
    name: &str,
    keys: &[SealingKey],
    target: &PublicSealingKey,
) -> Result<Option<String>, Failure> {
    for _ in 0..ACCOUNT_ATTEMPTS {
        let (registry, accounts) = fetch(args, gateway).await?;
        let Some(account) = accounts.iter().find(|it| it.connection == name) else {
            return Ok(None);
        };
        let Some(sealed) = account
            .tokens
            .as_ref()
            .filter(|it| it.key_id != target.id())
        else {
            return Ok(None);
        };
        let spec = registry
            .connections
            .iter()
            .flat_map(|it| &it.spec)
            .chain(&account.removed)
            .find(|it| it.name == name);
        let spec = spec.ok_or_else(|| Failure::unexpected("connection"))?;
        let binding = Binding::of(&registry.trust_domain, spec, account);
        let (tokens, _) = binding.open(keys, sealed).map_err(|why| {
            Failure::local(format_args!("cannot open the tokens of `{name}`: {why}"))
                .next("copy that key into the directory, or run `chancery connection login`")
        })?;
        let mut request = update_request(account, v1::AccountStep::Reseal);
        request.tokens = Some(binding.seal(target, tokens).map_err(Failure::local)?);
        match gateway.send(request).await {
            Err(error) if error.reason() == Some(reasons::ACCOUNT_CHANGED) => {
                tokio::time::sleep(Duration::from_secs(1)).await
            }
            Err(error) if error.reason() == Some(reasons::ACCOUNT_KEY_NOT_APPROVED) => {
                let known = registry.connections.iter().find(|it| name_of(it) == name);
                let write = args.reason.request()?;
                let request = v1::PutConnectionRequest {
                    spec: Some(spec.clone()),
                    secret: Some(key_change(target)),
                    replaces_revision: known.map_or(0, |it| it.changed_revision),
                    ..Default::default()
                };
                write.send(admin.send(request)).await?;
            }
            response => return Ok(Some(response?.consistency_token)),
        }
    }
    Err(Failure::refused(format_args!(
        "a gateway has not finished refreshing `{name}`"
    ))
    .next("run the command again in a minute, or after `chancery connection login`"))
}
