//! `chancery root`: replaces the root CA that signs the nodes' server certificates.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use chancery_admin::{Failure, time::DurationArg};
use chancery_admission::{FORMER_FILE, ROOT_CERTIFICATE_FILE, ROOT_KEY_FILE, Root};
use chancery_client::{Error, api};
use chancery_files::managed::replace_public;
use chancery_keystore::{KeyStorage, StoredKey};
use chancery_provision::bundle::load_root;
use clap::{Args, Subcommand};

use crate::{cluster_args::ClusterArgs, key_storage::KeyStorageArgs, output::Output};

/// How long a node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(5));

/// `chancery root …`.
#[derive(Debug, Subcommand)]
pub enum RootCommand {
    /// Create a new root CA; clients that trust the previous root keep working
    Replace(ReplaceArgs),
    /// Stop trusting the previous root CA, after `root replace`
    Retire(RetireArgs),
}

/// Arguments of `root replace`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// Directory with the root CA's private key, created by `chancery init`
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    #[command(flatten)]
    key_storage: KeyStorageArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `root retire`.
#[derive(Debug, Args)]
pub struct RetireArgs {
    /// Directory with the root CA's private key, created by `chancery init`
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl RootCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Replace(args) => replace(args, output),
            Self::Retire(args) => retire(args, output).await,
        }
    }
}

fn replace(args: &ReplaceArgs, output: Output) -> Result<(), Failure> {
    let trusted = args.cluster.root_file()?;
    let key_storage = match args.key_storage.storage()? {
        // By default, store the new root key in the same way as the current one.
        KeyStorage::Plain => KeyStorage::of(&args.ca.join(ROOT_KEY_FILE))?,
        given => given,
    };
    if args.key_storage.is_default() && matches!(key_storage, KeyStorage::Token(_)) {
        return Err(Failure::usage(
            "the current root CA's key is stored in a PKCS #11 token, so you must say where to \
                 store the new key",
        )
        .next(
            "name the new key in that token with `--key-token \
                 'pkcs11:token=LABEL;object=NAME'`",
        ));
    }
    if let KeyStorage::ExistingInToken(_) = &key_storage {
        let present = StoredKey::open(&args.ca.join(ROOT_KEY_FILE))?;
        if present.is_same_as(&key_storage.generate()?.key)? {
            return Err(
                Failure::usage("--key-token names the current root CA's key")
                    .next("create another key in the PKCS #11 token, and name it with `object=`"),
            );
        }
    }
    let root = Root::replace(&args.ca, &key_storage, SystemTime::now())?;
    replace_public(&trusted, root.trusted_pem().as_bytes())?;
    output.note(&format!(
        "The cluster has a new root CA. `{}` contains the new and the previous root \
         certificate.\n\n\
         next:\n  1. give that file to all clients, which need no restart:\n     \
         - copy it over `root.pem` in every profile, gateway directory and instance's --dir\n     \
         - replace each file of `agent secret` or `platform access` that is in use with a new one\n     \
         Go programs must have it before step 2. Restart those that were built with 0.10.1 or \
         earlier.\n  2. chancery node renew --all --ca {ca}\n  3. chancery root retire --ca {ca}",
        trusted.display(),
        ca = args.ca.display()
    ));
    Ok(())
}

/// Checks that every node's certificate chains to the current root. Once the old root is retired,
/// any other node would be unreachable, even for renewal.
async fn check_nodes(args: &RetireArgs) -> Result<(), Failure> {
    let present = args.ca.join(ROOT_CERTIFICATE_FILE);
    for (node, client) in args
        .cluster
        .refreshed()
        .await?
        .trusting(present)
        .client_per_node(TIMEOUT)?
    {
        let answer = client.send(api::StatusRequest::default()).await;
        if let Err(error @ (Error::Unavailable { .. } | Error::Unknown { .. })) = answer {
            return Err(Failure::refused(format_args!(
                "`{node}` did not present a certificate from the new root CA, so the previous \
                 root is still needed ({error})"
            ))
            .next(format_args!(
                "start or remove any node that is down, then run `chancery node renew --all --ca \
                 {}`",
                args.ca.display()
            )));
        }
    }
    Ok(())
}

async fn retire(args: &RetireArgs, output: Output) -> Result<(), Failure> {
    let trusted = args.cluster.root_file()?;
    if args.ca.join(FORMER_FILE).exists() {
        check_nodes(args).await?;
    }
    if !Root::retire_previous(&args.ca)? {
        return Err(Failure::usage(format_args!(
            "there is no previous root to retire: `{}` has not replaced another root",
            args.ca.join(ROOT_CERTIFICATE_FILE).display()
        )));
    }
    let root = load_root(&args.ca)?;
    replace_public(&trusted, root.trusted_pem().as_bytes())?;
    output.note(&format!(
        "`{}` now contains only the new root certificate.\n\n\
         next:\n  1. restart the programs that have read the previous `root.pem` only once:\n     \
         - gateways, workload agents, runs, exporters and SDK users of 0.10.1 or earlier\n     \
         - isolated runs that may write to the directory of their profile, secret or access file\n     \
         - your own gRPC and OAuth clients\n  \
         2. chancery node renew --all --ca {}\n     After that, clients that trust only the \
         previous root can no longer connect.\n  \
         3. copy the file to all clients again, so that they stop trusting the previous root",
        trusted.display(),
        args.ca.display()
    ));
    Ok(())
}
