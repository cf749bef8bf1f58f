//! The commands that create, replace and retire a pool's secret.

use std::path::PathBuf;

use chancery_admin::{Failure, Kind, new_file::check_is_new};
use chancery_admission::{PoolSecretFile, SubjectName};
use chancery_client::{reasons, v1};
use chancery_credential::PrincipalName;
use chancery_files::managed::write_new_private;
use chancery_provision::{
    bundle::{check_root, load_root},
    pool::{add_secret, find, has_secret, new_secret},
};
use clap::Args;

use super::{LimitArgs, PoolView, put};
use crate::{
    cluster_args::ClusterArgs,
    output::Output,
    write_args::{ReasonArgs, WriteArgs},
};

/// Arguments of `pool create`.
#[derive(Debug, Args)]
pub struct CreateArgs {
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    secret: ReplaceArgs,
}

/// Arguments of `pool replace-secret`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// Name of the pool
    name: PrincipalName,
    /// New file to write the secret to
    #[arg(long, value_name = "FILE")]
    secret: PathBuf,
    /// Name of the load balancer, for the replicas' server certificate. Repeat for several. The
    /// issuer URL's host and the setting `server-name` are always included
    #[arg(long = "san", value_name = "NAME")]
    names: Vec<SubjectName>,
    /// Directory with the root CA's private key, created by `chancery init`
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    #[command(flatten)]
    reason: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `pool retire-secret`.
#[derive(Debug, Args)]
pub struct RetireArgs {
    /// Name of the pool
    name: PrincipalName,
    /// Retire the secret even if replicas still use it. They stop serving at once, and join again
    /// if their secret file was replaced
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn create(args: &CreateArgs, output: Output) -> Result<(), Failure> {
    add(
        &args.secret,
        args.limits.request(&args.secret.name, true)?,
        output,
    )
    .await?;
    output.note(&format!(
        "\nnext: copy `{}` to each machine of the pool, and run there:\n  chancery pool serve --secret FILE --dir DIR",
        args.secret.secret.display()
    ));
    Ok(())
}

pub async fn replace(args: &ReplaceArgs, output: Output) -> Result<(), Failure> {
    add(args, v1::PutPoolRequest::default(), output).await?;
    output.note(&format!(
        "\nnext: give `{}` to the pool's machines, and restart the replicas a few at a time. Then run\n  chancery pool retire-secret {}",
        args.secret.display(),
        args.name
    ));
    Ok(())
}

/// Writes a new secret file, and registers its key with the pool. If an interrupted attempt has
/// already written the file, reuses it.
async fn add(
    args: &ReplaceArgs,
    request: v1::PutPoolRequest,
    output: Output,
) -> Result<(), Failure> {
    let (path, root, client) = (&args.secret, load_root(&args.ca)?, args.cluster.client()?);
    check_root(&root, &args.ca, &args.cluster.root_file()?)?;
    let (write, pool) = (
        args.reason.request()?,
        find(&client, args.name.as_str()).await?,
    );
    let earlier = PoolSecretFile::read(path).ok();
    let earlier = earlier
        .filter(|it| it.pool == args.name.as_str() && it.root_certificate == root.trusted_pem());
    let is_new = earlier.is_none();
    let secret = match earlier {
        Some(secret) => secret,
        None => {
            check_is_new(path)?;
            let secret = new_secret(&args.name, &root, &args.cluster, &client).await?;
            write_new_private(path, secret.text()?.as_bytes())?;
            secret
        }
    };
    if let Some(pool) = &pool
        && has_secret(pool, &secret)?
    {
        return Err(Failure::refused(format_args!(
            "`{}` is already a secret of pool {}, and nothing was changed",
            path.display(),
            pool.name
        ))
        .next("change the pool with `chancery pool update`, or name a new file with `chancery pool replace-secret`"));
    }
    let added = add_secret(
        &client,
        (&root, &secret),
        (&args.names, pool.as_ref()),
        request,
        &write,
        output.notes(),
    )
    .await;
    let committed = added.map_err(|failure| match failure.kind {
        _ if failure.reason == reasons::SECOND_PERSON_NEEDED => {
            let next = format!(
                "{}; `{}` is valid from then on",
                failure.next,
                path.display()
            );
            failure.next(next)
        }
        Kind::Unknown => failure.next("keep the secret file, and run the same command again"),
        _ => {
            if is_new {
                drop(std::fs::remove_file(path));
            }
            failure
        }
    })?;
    output.committed(
        &format!("pool {}", args.name),
        write.committed(committed).await?,
    )
}

pub async fn retire(args: &RetireArgs, output: Output) -> Result<(), Failure> {
    let pool = find(&args.cluster.client()?, args.name.as_str())
        .await?
        .map(PoolView::from);
    match pool {
        Some(pool) if !pool.previous_secret && !args.write.request()?.is_repeated() => {
            return Err(
                Failure::refused(format_args!("pool {} has only one secret", pool.name))
                    .next("create its successor first, with `chancery pool replace-secret`"),
            );
        }
        Some(PoolView {
            replicas_with_previous_secret: count @ 1..,
            ..
        }) if !args.force => {
            return Err(Failure::refused(format_args!(
                "the previous secret is still in use (replicas: {count})"
            ))
            .next("restart those replicas with the new secret file, or add --force"));
        }
        _ => {}
    }
    let request = v1::PutPoolRequest {
        name: args.name.to_string(),
        retire_previous_secret: true,
        ..Default::default()
    };
    put(request, &args.write, &args.cluster, output).await
}
