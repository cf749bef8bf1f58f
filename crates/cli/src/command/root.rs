//! `chancery root`: another root takes the place of the one that certifies the nodes.

use std::{
    path::PathBuf,
    time::{Duration, SystemTime},
};

use chancery_admission::{FORMER_FILE, ROOT_CERTIFICATE_FILE, ROOT_KEY_FILE, Root, replace_public};
use chancery_client::{Error, v1};
use chancery_keystore::Keeping;
use clap::{Args, Subcommand};

use super::node::load_root;
use crate::{
    cluster::ClusterArgs, failure::Failure, keeping::KeepingArgs, output::Output, span::Span,
};

/// How long a node may take to answer.
const TIMEOUT: Span = Span(Duration::from_secs(5));

/// `chancery root …`.
#[derive(Debug, Subcommand)]
pub enum RootCommand {
    /// Replace the root, while clients of the former one go on working
    Replace(ReplaceArgs),
    /// End the trust in the root that was replaced
    Retire(RetireArgs),
}

/// Arguments of `root replace`.
#[derive(Debug, Args)]
pub struct ReplaceArgs {
    /// Directory with the root's private key, which `chancery init` made
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    #[command(flatten)]
    keeping: KeepingArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `root retire`.
#[derive(Debug, Args)]
pub struct RetireArgs {
    /// Directory with the root's private key, which `chancery init` made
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
    let keeping = match args.keeping.keeping()? {
        // As the present one.
        Keeping::Plain => Keeping::of(&args.ca.join(ROOT_KEY_FILE))?,
        given => given,
    };
    if args.keeping.is_default() && matches!(keeping, Keeping::Token(_)) {
        return Err(Failure::usage("the root's key is in a token")
            .next("name the new key there: `--key-token 'pkcs11:token=LABEL;object=NAME'`"));
    }
    let root = Root::replace(&args.ca, &keeping, SystemTime::now())?;
    replace_public(&trusted, root.trusted_pem().as_bytes())?;
    output.note(&format!(
        "The cluster has a new root. `{}` has both certificates.\n\nnext:\n  \
         1. give that file to programs written in Go, and to others that limit a chain's length; \
         all others trust both roots as they are\n  \
         2. chancery node renew --all --ca {ca}\n  \
         3. give the file to all clients, in your own time\n  \
         4. chancery root retire --ca {ca}",
        trusted.display(),
        ca = args.ca.display()
    ));
    Ok(())
}

/// Clients that trust the present root alone would not reach a node whose certificate is of the former one, and
/// neither would the operator who is to renew it.
async fn check_nodes(args: &RetireArgs) -> Result<(), Failure> {
    let present = args.ca.join(ROOT_CERTIFICATE_FILE);
    for (node, client) in args.cluster.trusting(present).client_per_node(TIMEOUT)? {
        let answer = client.status(v1::StatusRequest::default()).await;
        if let Err(error @ (Error::Unavailable { .. } | Error::Unknown { .. })) = answer {
            return Err(Failure::refused(format_args!(
                "`{node}` shows no certificate of the present root, so the former one is still needed \
                 ({error})"
            ))
            .next(format_args!(
                "`chancery node renew --all --ca {}`; start a node that is away before, or remove it",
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
    if !Root::retire_former(&args.ca)? {
        return Err(Failure::usage(format_args!(
            "`{}` has replaced no other root",
            args.ca.join(ROOT_CERTIFICATE_FILE).display()
        )));
    }
    let root = load_root(&args.ca)?;
    replace_public(&trusted, root.trusted_pem().as_bytes())?;
    output.note(&format!(
        "`{}` has only the present root now.\n\nnext: `chancery node renew --all --ca {}`, after \
         which clients of the former root trust no node",
        trusted.display(),
        args.ca.display()
    ));
    Ok(())
}
