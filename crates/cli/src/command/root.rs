//! `chancery root`: replaces the root CA that signs the nodes' server certificates.

use std::{path::PathBuf, time::SystemTime};

use chancery_admin::{Failure, Kind};
use chancery_admission::{ChainStage, ROOT_CERTIFICATE_FILE, ROOT_KEY_FILE, Root};
use chancery_files::managed::replace_public;
use chancery_keystore::{KeyStorage, StoredKey};
use chancery_provision::{
    bundle::load_root,
    members::{self, Members},
};
use clap::{Args, Subcommand};

use super::node::certificates::replace_each;
use crate::{cluster_args::ClusterArgs, key_storage::KeyStorageArgs, output::Output};

/// `chancery root …`.
#[derive(Debug, Subcommand)]
pub enum RootCommand {
    /// Create a new root CA; clients that trust the previous root keep working
    Replace(ReplaceArgs),
    /// Give the nodes certificates from the new root CA, after `root replace`
    ///
    /// Give Go programs the new `root.pem` before you run this. Other clients can keep the previous
    /// root until `root retire`, because they accept a cross-certificate (the new root, signed by
    /// the previous root).
    Switch(StepArgs),
    /// Stop using the previous root CA, after `root switch`
    ///
    /// Clients that trust only the previous root can then no longer connect. Nodes that still have a
    /// certificate from the previous root are switched first.
    Retire(StepArgs),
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

/// Arguments of `root switch` and `root retire`.
#[derive(Debug, Args)]
pub struct StepArgs {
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
            Self::Switch(args) => switch(args, output).await,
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
         next:\n  1. give that file to all clients:\n     \
         - copy it over `root.pem` in every profile, gateway directory and instance's --dir\n     \
         - replace each file of `agent secret` or `platform access` that is in use with a new one\n     \
         - give each replica pool a new secret file, with `chancery pool replace-secret` and \
         `retire-secret`\n     \
         - restart programs that read it only once, such as your own gRPC and OAuth clients\n  \
         2. refresh every copy of `{ca}`, such as that of the renewal timer or the Helm chart\n  \
         3. chancery root switch --ca {ca}\n  4. chancery root retire --ca {ca}\n\
         The nodes keep the previous root until step 3, even if `node renew` runs.",
        trusted.display(),
        ca = args.ca.display()
    ));
    Ok(())
}

async fn switch(args: &StepArgs, output: Output) -> Result<(), Failure> {
    let root = load_root(&args.ca)?;
    if !root.has_previous() {
        return Err(not_replaced(args));
    }
    let members = members::ask_all(&args.cluster).await?;
    advance(&root, members, ChainStage::CrossSigned, output).await?;
    output.note(&format!(
        "\nThe nodes have certificates from the new root CA. Clients that trust only the previous \
         root still connect, except Go programs.\n\n\
         next: once all clients have the new `root.pem`, run\n  chancery root retire --ca {}",
        args.ca.display()
    ));
    Ok(())
}

async fn retire(args: &StepArgs, output: Output) -> Result<(), Failure> {
    let trusted = args.cluster.root_file()?;
    let root = load_root(&args.ca)?;
    let members = members::ask_all(&args.cluster).await?;
    // Fail if no root replacement is in progress. Check the nodes' certificates as well as the CA
    // directory, because that directory can lack the previous root while nodes still have
    // certificates from it.
    if earliest_stage(&root, &members)? == ChainStage::Current && !root.has_previous() {
        return Err(not_replaced(args));
    }
    chancery_provision::pool::check_secrets_trust(&args.cluster.client()?, &root).await?;
    // Switch any node that still has a certificate from the previous root, in case `root switch`
    // was skipped.
    for member in members::answered(&members) {
        let (node, now) = (member.certificate(), SystemTime::now());
        if let Some(chain) = root.advance_chain(node, ChainStage::CrossSigned, now)? {
            member.install(chain).await?;
        }
    }
    // Trust only the new root, so that connecting succeeds only once a node serves its new certificate.
    let cluster = args.cluster.trusting(args.ca.join(ROOT_CERTIFICATE_FILE));
    let members = members::ask_all(&cluster).await?;
    advance(&root, members, ChainStage::Current, output).await?;
    replace_public(&trusted, root.certificate_pem().as_bytes())?;
    Root::retire_previous(&args.ca)?;
    output.note(&format!(
        "\nClients that trust only the previous root can no longer connect. `{}` now contains only \
         the new root certificate.\n\n\
         next: copy that file to all clients again, so that they stop trusting the previous root",
        trusted.display(),
    ));
    Ok(())
}

/// Returns the stage of the root CA replacement at the node that is furthest behind. Fails unless
/// every node has answered. A node that missed the replacement would become unreachable, so its
/// certificate could not even be renewed.
fn earliest_stage(root: &Root, members: &Members) -> Result<ChainStage, Failure> {
    let mut earliest = ChainStage::Current;
    for (endpoint, member) in members {
        let member = member.as_ref().map_err(|failure| match failure.kind {
            Kind::Outage | Kind::Unknown => Failure::refused(format_args!(
                "`{endpoint}` did not answer, and may still need the previous root ({})",
                failure.message
            ))
            .next("start or remove any node that is down, and run this command again"),
            _ => failure.clone(),
        })?;
        earliest = earliest.min(root.stage_of(&member.chain)?);
    }
    Ok(earliest)
}

async fn advance(
    root: &Root,
    members: Members,
    stage: ChainStage,
    output: Output,
) -> Result<(), Failure> {
    let now = SystemTime::now();
    replace_each(members, |node| root.advance_chain(node, stage, now), output).await
}

fn not_replaced(args: &StepArgs) -> Failure {
    Failure::usage(format_args!(
        "there is no previous root: `{}` has not replaced another root",
        args.ca.join(ROOT_CERTIFICATE_FILE).display()
    ))
    .next("run `chancery root replace` first; if you did, --ca may be an earlier copy")
}
