//! `chancery node renew`, on the operator's machine: renews server certificates for 90 days. With
//! `--all`, the certificates are sent to the nodes. Otherwise one certificate is written to a new
//! join bundle, for a node that is unreachable.

use std::{
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use chancery_admin::{Failure, membership::status};
use chancery_admission::{AdmittedPeer, ChainStage, JoinBundle, Root, SubjectName};
use chancery_client::{Client, v1};
use chancery_credential::{NodeNumber, PeerPublicKey};
use chancery_provision::{
    bundle::{as_of, check_root, load_root},
    members, names,
    node::RENEW_WITHIN,
};
use clap::Args;
use serde::Serialize;

use super::certificates::replace_each;
use crate::{
    cluster_args::ClusterArgs,
    output::{Column, Output},
};

/// Arguments of `node renew`.
#[derive(Debug, Args)]
#[command(after_help = "\
Run this command on the machine that has the root CA's private key. --all also requires an
admin's profile.

--all renews only the certificates that expire within 60 days, or that lack the issuer URL's host or
a name of the setting `server-name`. It keeps their other names and their root CA, so it is safe to
run at any time, even while you replace the root CA. One reachable node is enough: it forwards the
certificates to the other members. The package's `chancery-renew.timer` runs it every day.

Without --all, the command writes a new join bundle for one node. Install the bundle on that node
with `chancery join`.")]
pub struct RenewArgs {
    /// Renew every node's certificate over the network
    #[arg(long, conflicts_with_all = ["former", "names", "admission", "peers"])]
    all: bool,
    /// The node's previous join bundle
    #[arg(value_name = "BUNDLE", required_unless_present = "all")]
    former: Option<PathBuf>,
    /// DNS name or IP address to include in the node's server certificate. Repeat for several
    /// names [default: the names in the join bundle's certificate]
    #[arg(long = "san", value_name = "NAME")]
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

/// How long to wait for the cluster when renewing a join bundle. After this time, the renewal
/// continues offline.
const OFFLINE_AFTER: Duration = Duration::from_secs(3);

pub async fn run(args: &RenewArgs, output: Output) -> Result<(), Failure> {
    let root = load_root(&args.ca)?;
    match (&args.former, &args.admission) {
        (Some(previous), Some(join_bundle)) => {
            file(args, &root, previous, join_bundle, output).await
        }
        _ => all(args, &root, output).await,
    }
}

async fn all(args: &RenewArgs, root: &Root, output: Output) -> Result<(), Failure> {
    let members = members::ask_all(&args.cluster).await?;
    let required = members::agreed_names(&members).await.unwrap_or_default();
    let required = names::complete(root, &[], &required, output.notes());
    let stages = members::answered(&members).filter_map(|it| root.stage_of(&it.chain).ok());
    let unfinished = match stages.min() {
        Some(ChainStage::Previous) => Some("switch"),
        Some(ChainStage::CrossSigned) => Some("retire"),
        _ => None,
    };
    if let Some(step) = unfinished {
        output.note_always(&format!(
            "The root CA is being replaced, and renewal takes none of those steps. Once all clients \
             have the new `root.pem`, run `chancery root {step}`."
        ));
    }
    let now = SystemTime::now();
    replace_each(
        members,
        |node| root.renew_chain(node, &required, RENEW_WITHIN, now),
        output,
    )
    .await
}

/// Asks the cluster which names every server certificate must include. `None` if there is no
/// profile for this root's cluster, or if no node answers in time.
async fn required_names(args: &RenewArgs, root: &Root) -> Option<Vec<String>> {
    check_root(root, &args.ca, &args.cluster.try_profile().ok()??.root).ok()?;
    let client = args.cluster.client().ok()?;
    let asked = tokio::time::timeout(OFFLINE_AFTER, names::ask(&client)).await;
    asked.ok()?.ok()
}

async fn file(
    args: &RenewArgs,
    root: &Root,
    previous: &Path,
    path: &Path,
    output: Output,
) -> Result<(), Failure> {
    let previous = JoinBundle::read(previous)?;
    let own = match args.names.is_empty() {
        true => previous.certificate().names()?,
        false => args.names.clone(),
    };
    let required = required_names(args, root).await;
    let names = names::complete(
        root,
        &own,
        required.as_deref().unwrap_or_default(),
        output.notes(),
    );
    let mut renewed = root.renew(&previous, &names, SystemTime::now())?;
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
    if required.is_none() {
        output.note("Then run `chancery node renew --all`, which adds any of the cluster's names that are missing.");
    }
    Ok(())
}

/// Replaces the peers in the join bundle with the cluster's current nodes.
async fn name_present_nodes(join_bundle: &mut JoinBundle, client: &Client) -> Result<(), Failure> {
    let status = status(client).await?;
    let others = status.nodes.into_iter();
    let others = others.filter(|node| {
        node.number != join_bundle.node.0
            && node.pool.is_empty()
            && node.standing() != v1::node::Standing::Removed
    });
    join_bundle.peers = others.map(peer).collect::<Result<_, _>>()?;
    join_bundle.as_of = as_of(Some(&status.consistency_token))?;
    Ok(())
}

fn peer(node: v1::Node) -> Result<AdmittedPeer, Failure> {
    Ok(AdmittedPeer {
        number: NodeNumber(node.number),
        name: node.name,
        peer_address: node.peer_address,
        api_address: node.api_address,
        public_key: PeerPublicKey::from_spki(&node.peer_public_key)
            .map_err(|_| Failure::unexpected("usable peer key"))?,
    })
}
