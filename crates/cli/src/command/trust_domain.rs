//! `chancery trust-domain`: manages federated trust domains, whose workloads agents can verify.

use std::path::PathBuf;

use chancery_admin::{
    ClusterAccess, Failure,
    federated_status::{TIMEOUT, asking},
    time::instant,
};
use chancery_client::v1;
use clap::{Args, Subcommand};
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
    read::{QueryArgs, ReadArgs},
    verb::Verb,
    write_args::WriteArgs,
};

/// Federated trust domains (SPIFFE Federation). Agents' programs can authenticate workloads from
/// these domains. Such a workload is never treated as an agent of this cluster.
#[derive(Debug, Subcommand)]
pub enum TrustDomainCommand {
    /// Federate with another SPIFFE trust domain
    ///
    /// The cluster fetches the other domain's trust bundle and keeps it up to date. For mutual
    /// trust, the other domain must fetch this cluster's bundle, which every node serves at
    /// `https://HOST:7411/v1/bundle.json`.
    #[command(visible_aliases = ["add", "update"])]
    Put(PutArgs),
    /// List federated trust domains, and show whether their bundles can be fetched
    ///
    /// The column `asks for stops` shows whether the other domain's cluster has recently asked this
    /// cluster which agents are suspended.
    List(QueryArgs),
    /// Show a federated trust domain and the status of its bundle
    #[command(visible_alias = "get")]
    Show(ShowArgs),
    /// Stop trusting a federated trust domain; programs reject its workloads within seconds
    Remove(RemoveArgs),
}

/// Arguments of `trust-domain put`.
#[derive(Debug, Args)]
pub struct PutArgs {
    /// Name of the trust domain, as it appears in SPIFFE IDs, such as `other.example`
    name: String,
    /// HTTPS URL of the trust domain's bundle endpoint
    #[arg(long, value_name = "URL")]
    bundle_url: String,
    /// SPIFFE ID of the bundle endpoint's server, for the `https_spiffe` profile [default: use the
    /// `https_web` profile, which checks the server's certificate against its host name]
    #[arg(long, value_name = "ID")]
    endpoint_id: Option<String>,
    /// JSON file with the trust domain's current bundle, used to verify an `https_spiffe` server on
    /// the first fetch
    #[arg(long, value_name = "FILE")]
    bundle: Option<PathBuf>,
    /// PEM file with the CA certificates that verify an `https_web` server [default: each node's
    /// system trust store]
    #[arg(long, value_name = "FILE", conflicts_with = "endpoint_id")]
    roots: Option<PathBuf>,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `trust-domain show`.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// Name of the trust domain, such as `other.example`
    name: String,
    #[command(flatten)]
    read: ReadArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

/// Arguments of `trust-domain remove`.
#[derive(Debug, Args)]
pub struct RemoveArgs {
    /// Name of the trust domain, such as `other.example`
    name: String,
    #[command(flatten)]
    write: WriteArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct TrustDomainView {
    name: String,
    bundle_url: String,
    profile: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    endpoint_id: String,
    /// The number of CA certificates in the trust bundle.
    certificates: u32,
    /// The number of JWT-SVID keys in the trust bundle.
    keys: u32,
    /// When the current version of the bundle was fetched.
    #[serde(skip_serializing_if = "Option::is_none")]
    fetched_at: Option<String>,
    /// Whether the federated cluster polls this one for suspended agents.
    asks_for_stops: bool,
    /// Why the trust bundle cannot be fetched. Empty if there is no problem.
    #[serde(skip_serializing_if = "String::is_empty")]
    problem: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem_since: Option<String>,
}

const COLUMNS: [Column; 7] = [
    ("name", "/name"),
    ("profile", "/profile"),
    ("certificates", "/certificates"),
    ("keys", "/keys"),
    ("changed", "/fetched_at"),
    ("asks for stops", "/asks_for_stops"),
    ("problem", "/problem"),
];

const LINES: [Column; 10] = [
    ("name", "/name"),
    ("bundle URL", "/bundle_url"),
    ("profile", "/profile"),
    ("endpoint ID", "/endpoint_id"),
    ("certificates", "/certificates"),
    ("keys", "/keys"),
    ("changed", "/fetched_at"),
    ("asks for stops", "/asks_for_stops"),
    ("problem", "/problem"),
    ("since", "/problem_since"),
];

impl TrustDomainCommand {
    pub async fn run(&self, output: Output) -> Result<(), Failure> {
        match self {
            Self::Put(args) => put(args, output).await,
            Self::List(args) => output.list(&views(&args.read, &args.cluster).await?, &COLUMNS),
            Self::Show(args) => show(args, output).await,
            Self::Remove(args) => remove(args, output).await,
        }
    }
}

async fn check(verb: Verb, args: &PutArgs) -> Result<(), Failure> {
    let listed = args
        .cluster
        .client()?
        .send(v1::ListTrustDomainsRequest::default())
        .await?;
    let mut known = listed
        .trust_domains
        .iter()
        .flat_map(|status| &status.trust_domain);
    let exists = known.any(|domain| domain.name == args.name);
    verb.check("trust-domain", &args.name, exists, &args.write)
}

async fn put(args: &PutArgs, output: Output) -> Result<(), Failure> {
    if let Some(verb) = Verb::typed("trust-domain") {
        check(verb, args).await?;
    }
    let write = args.write.request()?;
    let read = |file: &Option<PathBuf>| {
        file.as_deref()
            .map(chancery_files::managed::read)
            .transpose()
    };
    let request = v1::PutTrustDomainRequest {
        trust_domain: Some(v1::TrustDomain {
            name: args.name.clone(),
            bundle_url: args.bundle_url.clone(),
            endpoint_id: args.endpoint_id.clone().unwrap_or_default(),
            roots: read(&args.roots)?.unwrap_or_default(),
        }),
        bundle: read(&args.bundle)?.unwrap_or_default(),
        ..Default::default()
    };
    let put = write.send(args.cluster.client()?.send(request)).await?;
    let committed = write.committed(put.committed).await?;
    output.committed(&format!("trust domain {}", args.name), committed)?;
    output.note(&format!(
        "\nnext: run `chancery trust-domain show {}` to check that the bundle was fetched.",
        args.name
    ));
    Ok(())
}

async fn views(read: &ReadArgs, cluster: &ClusterAccess) -> Result<Vec<TrustDomainView>, Failure> {
    let request = v1::ListTrustDomainsRequest {
        min_revision: read.min_revision(),
        ..Default::default()
    };
    let listed = cluster.client()?.send(request).await?;
    let asking = asking(&cluster.client_per_node(TIMEOUT)?).await;
    let mut views: Vec<_> = listed.trust_domains.into_iter().map(view).collect();
    for view in &mut views {
        view.asks_for_stops = asking.contains(&view.name);
    }
    Ok(views)
}

fn view(status: v1::TrustDomainStatus) -> TrustDomainView {
    let domain = status.trust_domain.unwrap_or_default();
    TrustDomainView {
        name: domain.name,
        bundle_url: domain.bundle_url,
        profile: match domain.endpoint_id.is_empty() {
            true => "https_web",
            false => "https_spiffe",
        },
        endpoint_id: domain.endpoint_id,
        certificates: status.x509_authorities,
        keys: status.jwt_authorities,
        asks_for_stops: false,
        fetched_at: instant(status.fetched_at),
        problem: status.problem,
        problem_since: instant(status.problem_since),
    }
}

async fn show(args: &ShowArgs, output: Output) -> Result<(), Failure> {
    let views = views(&args.read, &args.cluster).await?;
    let found = views.iter().find(|view| view.name == args.name);
    let found = found.ok_or_else(|| {
        Failure::usage(format_args!("trust domain `{}` is not known", args.name))
            .next("`chancery trust-domain list` shows the federated trust domains")
    })?;
    output.record(found, &LINES)
}

async fn remove(args: &RemoveArgs, output: Output) -> Result<(), Failure> {
    let write = args.write.request()?;
    let request = v1::RemoveTrustDomainRequest {
        name: args.name.clone(),
        ..Default::default()
    };
    let removed = write.send(args.cluster.client()?.send(request)).await?;
    let committed = write.committed(removed.committed).await?;
    output.committed(&format!("trust domain {}", args.name), committed)
}
