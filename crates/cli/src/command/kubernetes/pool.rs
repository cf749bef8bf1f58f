//! `kubernetes pool`: creates or updates the replica pool of the Helm chart.

use std::time::Duration;

use chancery_admin::{ClusterAccess, Failure, Kind, write::WriteRequest};
use chancery_admission::PoolSecretFile;
use chancery_kubernetes::{Api, admit::CALL_TIMEOUT, secrets, service_names};
use chancery_provision::{
    bundle::load_root,
    pool::{add_secret, find, has_secret, new_secret},
};
use clap::Args;

use super::{NamesArgs, NamespaceArgs, OperatorArgs};
use crate::{command::pool::LimitArgs, output::Output};

const POOL: &str = "kubernetes";
const SECRET: &str = "chancery-pool";
const SECRET_FILE: &str = "pool.secret";
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Arguments of `kubernetes pool`.
#[derive(Debug, Args)]
pub struct PoolArgs {
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    names: NamesArgs,
    #[command(flatten)]
    operator: OperatorArgs,
}

pub async fn run(args: &PoolArgs, output: Output) -> Result<(), Failure> {
    let api = Api::connect(&args.namespace.namespace).await?;
    loop {
        match ensure(args, &api, output).await {
            Err(failure) if matches!(failure.kind, Kind::Outage | Kind::Unknown) => {
                output.note_always(&format!("waiting: {}", failure.to_line()));
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            last => return last,
        }
    }
}

/// Creates or updates the replica pool. The pool's join secret is saved in Kubernetes first, and
/// only then registered with the Chancery cluster. In the opposite order, an interruption could
/// lose a secret that is already registered.
async fn ensure(args: &PoolArgs, api: &Api, output: Output) -> Result<(), Failure> {
    let cluster = ClusterAccess::for_profile(&args.operator.profile, CALL_TIMEOUT);
    let (root, client) = (load_root(&args.operator.ca)?, cluster.client()?);
    let (name, pool) = (
        POOL.parse().map_err(Failure::local)?,
        find(&client, POOL).await?,
    );
    let request = args.limits.request(&name, pool.is_none())?;
    if secrets::get(api, SECRET).await?.is_none() {
        let text = new_secret(&name, &root, &cluster, &client).await?.text()?;
        secrets::create(
            api,
            SECRET,
            &[(SECRET_FILE.to_owned(), text.as_bytes().to_vec().into())].into(),
        )
        .await?;
    }
    let files = secrets::get(api, SECRET).await?.unwrap_or_default();
    let text = files
        .get(SECRET_FILE)
        .and_then(|it| str::from_utf8(it).ok());
    let secret = PoolSecretFile::parse(
        &format!("{SECRET_FILE} in the Secret {SECRET}"),
        text.unwrap_or_default(),
    )?;
    let write = WriteRequest::step("the Helm chart was installed or upgraded")?;
    let committed = match &pool {
        Some(pool) if has_secret(pool, &secret)? => {
            write.send(client.send(request)).await?.committed
        }
        _ => {
            let names = service_names(&args.names.names, &api.namespace)?;
            add_secret(
                &client,
                (&root, &secret),
                (&names, pool.as_ref()),
                request,
                &write,
                output.notes(),
            )
            .await?
        }
    };
    output.committed(&format!("pool {POOL}"), write.committed(committed).await?)
}
