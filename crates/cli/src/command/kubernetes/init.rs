//! `kubernetes init`: creates a cluster whose first node is the pod `chancery-0`.

use std::{path::PathBuf, time::SystemTime};

use chancery_admin::Failure;
use chancery_credential::PrincipalName;
use chancery_kubernetes::init::{CA, FirstNode, InitOptions, PROFILE};
use chancery_provision::cluster::NewCluster;
use clap::Args;

use super::{NamesArgs, NamespaceArgs};
use crate::{
    command::init::{self, SettingsArgs},
    key_storage::KeyStorageArgs,
    output::Output,
};

/// Arguments of `kubernetes init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// Trust domain in every agent's SPIFFE ID, such as example.org. It cannot be changed later
    #[arg(long, value_name = "DOMAIN")]
    trust_domain: String,
    /// HTTPS URL to use as the `iss` claim of every token, without a trailing slash
    #[arg(long, value_name = "URL")]
    issuer_url: String,
    /// Name of the first operator, such as alice
    #[arg(long, value_name = "NAME")]
    operator: PrincipalName,
    /// Store the root CA's private key and the profiles in Kubernetes Secrets, as the Helm chart
    /// does. Also create the sealing key. If the cluster exists, do nothing
    #[arg(long, conflicts_with_all = ["ca", "profile", "key_passphrase", "key_token"])]
    secrets: bool,
    /// New directory for the root CA's private key
    #[arg(long, value_name = "DIR", default_value = CA)]
    ca: PathBuf,
    /// New directory for the first operator's key and profile
    #[arg(long, value_name = "DIR", default_value = PROFILE)]
    profile: PathBuf,
    #[command(flatten)]
    namespace: NamespaceArgs,
    #[command(flatten)]
    names: NamesArgs,
    #[command(flatten)]
    key_storage: KeyStorageArgs,
    #[command(flatten)]
    settings: SettingsArgs,
}

pub async fn run(args: &InitArgs, output: Output) -> Result<(), Failure> {
    init::check_issuer(&args.issuer_url)?;
    let create_cluster = |first: FirstNode| {
        let cluster = NewCluster {
            settings: args
                .settings
                .settings(&args.trust_domain, &args.issuer_url)?,
            operator: args.operator.clone(),
            ca: first.ca,
            profile: first.profile,
            join_bundle: Some(first.bundle),
            key_storage: args.key_storage.chooser(),
        };
        cluster.create(&first.request, &first.names, SystemTime::now())
    };
    let options = InitOptions {
        namespace: &args.namespace.namespace,
        names: &args.names.names,
        operator: &args.operator,
        secrets: args.secrets,
        ca: &args.ca,
        profile: &args.profile,
        create_cluster: &create_cluster,
    };
    chancery_kubernetes::init::run(&options, output.notes()).await
}
