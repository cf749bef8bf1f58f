//! `chancery node renew`, on the operator's machine: renews server certificates for 90 days. With
//! `--all`, the certificates are sent to the nodes. Otherwise one certificate is written to a new
//! join bundle, for a node that is unreachable.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{
    Failure,
    membership::{forwarder, is_from_older_release, is_member, status},
    time::DurationArg,
};
use chancery_admission::{Admission, AdmittedPeer, Root, SubjectName};
use chancery_client::{Client, api};
use chancery_credential::{NodeNumber, PeerPublicKey};
use chancery_provision::{
    bundle::{as_of, load_root},
    node::RENEW_WITHIN,
};
use clap::Args;
use serde::Serialize;

use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// Arguments of `node renew`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run this command on the machine that has the root CA's private key. --all also requires an
admin's profile.

--all renews only the certificates that expire within 60 days, and keeps the names in them, so it
is safe to run at any time. One reachable node is enough: it forwards the certificates to the other
members. The package's `chancery-renew.timer` runs it every day.

Without --all, the command writes a new join bundle for one node. Install the bundle on that node
with `chancery join`.")]
pub struct RenewArgs {
    /// Renew every node's certificate over the network
    #[arg(long, conflicts_with_all = ["former", "names", "admission", "peers"])]
    all: bool,
    /// The node's previous join bundle
    #[arg(value_name = "BUNDLE", required_unless_present = "all")]
    former: Option<PathBuf>,
    /// DNS name or IP address to include in the node's server certificate. Repeat for several names
    #[arg(long = "san", value_name = "NAME", required_unless_present = "all")]
    names: Vec<SubjectName>,
    /// Directory with the root CA's private key, created by `chancery init`
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
    /// File to write the new join bundle to
    #[arg(long, value_name = "FILE", required_unless_present = "all")]
    admission: Option<PathBuf>,
    /// Include the cluster's current nodes in the join bundle. Use this for a node that was down
    /// for so long that all the peers it knows have been replaced
    #[arg(long)]
    peers: bool,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Serialize)]
struct RenewView<'a> {
    node: u64,
    name: &'a str,
    admission: &'a Path,
}

const COLUMNS: [Column; 3] = [
    ("node", "/node"),
    ("name", "/name"),
    ("admission", "/admission"),
];

/// How long one node may take to answer.
const TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10));

#[derive(Serialize)]
struct NodeView {
    endpoint: String,
    name: String,
    /// `renewed`, `valid`, or an error message.
    state: String,
}

const NODE_COLUMNS: [Column; 3] = [
    ("endpoint", "/endpoint"),
    ("name", "/name"),
    ("certificate", "/state"),
];

pub async fn run(args: &RenewArgs, output: Output) -> Result<(), Failure> {
    let root = load_root(&args.ca)?;
    match (&args.former, &args.admission) {
        (Some(former), Some(admission)) => file(args, &root, former, admission, output).await,
        _ => all(args, &root, output).await,
    }
}

/// Renews the listed nodes directly, and the other members through a node that answered.
async fn all(args: &RenewArgs, root: &Root, output: Output) -> Result<(), Failure> {
    let mut outcomes = Vec::new();
    let mut answering = None;
    for (endpoint, client) in args.cluster.refreshed().await?.client_per_node(TIMEOUT)? {
        let outcome = renew(root, &client, None).await;
        if outcome.is_ok() {
            answering = Some(client);
        }
        outcomes.push((endpoint, outcome));
    }
    if let Some(client) = answering {
        let client = forwarder(&client);
        let members = status(&client).await?.nodes;
        for member in members.iter().filter(|node| is_member(node)) {
            let done = outcomes
                .iter()
                .filter_map(|(_, outcome)| outcome.as_ref().ok());
            if done.clone().any(|(name, _)| *name == member.name) {
                continue;
            }
            let outcome = renew(root, &client, Some(member.number)).await;
            match outcomes
                .iter_mut()
                .find(|(it, _)| *it == member.api_address)
            {
                Some((_, listed)) if outcome.is_ok() => *listed = outcome,
                Some(_) => {}
                None if outcome.as_ref().is_err_and(is_from_older_release) => {
                    output.note_always(&format!(
                        "{} was skipped, because not all nodes are upgraded: add --endpoint {}",
                        member.name, member.api_address
                    ));
                }
                None => outcomes.push((member.api_address.clone(), outcome)),
            }
        }
    }
    let view = |(endpoint, outcome): &(String, Outcome)| {
        let (name, state) = match outcome {
            Ok((name, state)) => (name.clone(), (*state).to_owned()),
            Err(failure) => (String::new(), failure.message.clone()),
        };
        let endpoint = endpoint.clone();
        NodeView {
            endpoint,
            name,
            state,
        }
    };
    output.list(
        &outcomes.iter().map(view).collect::<Vec<_>>(),
        &NODE_COLUMNS,
    )?;
    outcomes
        .into_iter()
        .try_for_each(|(_, outcome)| outcome.map(drop))
}

/// One node's renewal result: its name, and `renewed` or `valid` (no renewal was needed).
type Outcome = Result<(String, &'static str), Failure>;

/// Renews the certificate of `member`, or else of the responding node, if it expires soon.
async fn renew(root: &Root, client: &Client, member: Option<u64>) -> Outcome {
    let present = send(client, member, String::new()).await?;
    let name = (present.name.parse()).map_err(|_| Failure::unexpected("usable name"))?;
    let address = &present.api_address;
    let renewed = root.renew_chain(
        &present.chain,
        &name,
        address,
        RENEW_WITHIN,
        SystemTime::now(),
    )?;
    let Some(chain) = renewed else {
        return Ok((present.name, "valid"));
    };
    send(client, member, chain).await?;
    Ok((present.name, "renewed"))
}

async fn send(
    client: &Client,
    member: Option<u64>,
    chain: String,
) -> Result<api::RenewCertificateResponse, Failure> {
    let Some(number) = member else {
        let request = api::RenewCertificateRequest {
            chain,
            ..Default::default()
        };
        return Ok(client.send(request).await?);
    };
    let request = api::RenewMemberCertificateRequest {
        number,
        chain,
        ..Default::default()
    };
    let renewed = client.send(request).await?;
    (renewed.certificate).ok_or_else(|| Failure::unexpected("certificate"))
}

async fn file(
    args: &RenewArgs,
    root: &Root,
    former: &Path,
    path: &Path,
    output: Output,
) -> Result<(), Failure> {
    let former = Admission::read(former)?;
    let mut renewed = root.renew(&former, &args.names, SystemTime::now())?;
    if args.peers {
        name_present_nodes(&mut renewed, &args.cluster.client()?).await?;
    }
    renewed.write_new(path)?;
    output.record(
        &RenewView {
            node: renewed.node.0,
            name: renewed.name.as_str(),
            admission: path,
        },
        &COLUMNS,
    )?;
    output.note(&format!(
        "\nnext: copy the join bundle to the node, and run there:\n  chancery join --dir DIR {}\n\
         The node loads the new certificate without a restart. A new list of peers requires a \
         restart.",
        path.display()
    ));
    Ok(())
}

/// Replaces the peers in the join bundle with the cluster's current nodes.
async fn name_present_nodes(admission: &mut Admission, client: &Client) -> Result<(), Failure> {
    let status = status(client).await?;
    let others = status.nodes.into_iter();
    let others = others.filter(|node| {
        node.number != admission.node.0 && node.standing() != api::node::Standing::Removed
    });
    admission.peers = others.map(peer).collect::<Result<_, _>>()?;
    admission.as_of = as_of(Some(&status.consistency_token))?;
    Ok(())
}

fn peer(node: api::Node) -> Result<AdmittedPeer, Failure> {
    Ok(AdmittedPeer {
        number: NodeNumber(node.number),
        name: node.name,
        peer_address: node.peer_address,
        api_address: node.api_address,
        public_key: PeerPublicKey::from_spki(&node.peer_public_key)
            .map_err(|_| Failure::unexpected("usable peer key"))?,
    })
}
