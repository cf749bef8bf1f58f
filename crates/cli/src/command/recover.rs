//! `chancery recover`: creates a new cluster from one surviving node.

use std::{
    net::{TcpStream, ToSocketAddrs as _},
    path::{Path, PathBuf},
    time::Duration,
};

use chancery_admin::{Failure, profile, shell::shell_word, time::Moment};
use chancery_admission::{JoinBundle, data_directory};
use chancery_backup::{Survivor, complete_recovery, recover, surviving_data};
use chancery_client::ClusterId;
use chancery_files::certificates;
use chancery_provision::{
    bundle::load_root, cluster::next_cluster_id, node::CONFIG_FILE, pool_replica::node_directory,
};
use clap::Args;

use super::{
    admin_keys::{OperatorArgs, listed},
    profile::Successor,
    restore::{COLUMNS, NewClusterView},
};
use crate::{node_user::act_as_owner, output::Output};

/// How long another node may take to accept a connection.
const ANSWER: Duration = Duration::from_secs(1);

/// Arguments of `recover`.
#[derive(Debug, Args)]
#[command(after_help = "\
Use this command only if the disks of a majority of the voters are permanently lost. If the disks
still exist, restart those nodes instead, and no data is lost.

- Acknowledged changes that this node had not received are lost, including registrations,
  suspensions and revocations. If several nodes survive, run the command on each without --yes,
  then recover from the node with the highest revision.
- Never start another node of the previous cluster again. It would act as if that cluster still
  existed.
- All tokens and agent certificates become invalid. No new ones are issued until you run
  `chancery resume everything`.

The node keeps its keys, addresses and server certificate, so clients can still reach it. Its
previous data is kept next to the new data, in `data.lineage-N`.")]
pub struct RecoverArgs {
    /// The node's directory, which contains `node.toml`. The node must be stopped
    #[arg(long, value_name = "DIR", default_value = "/var/lib/chancery")]
    dir: PathBuf,
    /// Perform the recovery. Without this option, the command only reports the node's state
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    operators: OperatorArgs,
    /// Directory with the private key of the cluster's root CA. Only --replace-admin-key needs it
    #[arg(long, value_name = "DIR", default_value = "chancery-ca")]
    ca: PathBuf,
}

pub async fn run(args: &RecoverArgs, output: Output) -> Result<(), Failure> {
    let operators = args.operators.read()?;
    let root = (args.operators.replaces_keys()).then(|| load_root(&args.ca));
    let root = root.transpose()?;
    let node_user = act_as_owner(&args.dir);
    let directory = node_directory(&args.dir);
    let admission = JoinBundle::load(&directory)?;
    if let Some(root) = root {
        check_is_root_of(&admission, &root.trusted_pem(), &args.ca)?;
    }
    let data = data_directory(&directory);
    if args.yes {
        complete_recovery(&data)?;
    }
    let survivor = Survivor::open(&surviving_data(&data)?).map_err(Failure::local)?;
    let state = survivor.state();
    let time = Moment::format(state.wall_clock_ms());
    output.note(&format!(
        "node {} has every change up to revision {} ({time}), with {} agents; the voters were {}, and the admins {}",
        admission.node,
        survivor.last(),
        state.agent_count(),
        numbers(&survivor),
        listed(&state.replaceable_admins()),
    ));
    if let Some(pooled) = state
        .node(admission.node)
        .and_then(|node| node.pool.as_ref())
    {
        return Err(Failure::refused(format_args!(
            "node {} is a replica of pool {}, which cannot become a voter; nothing was changed",
            admission.node, pooled.name
        ))
        .next(format_args!(
            "create a new first node from its state with `chancery restore {} --dir DIR …`",
            shell_word(&args.dir)
        )));
    }
    if let Some((number, address)) = survivor.others().find(|(_, address)| answers(address)) {
        return Err(Failure::refused(format_args!(
            "cannot recover while another node is running: node {number} is still running at \
             {address}"
        ))
        .next(
            "if a majority of the voters can run, start them instead, and no data is lost; \
             otherwise, stop that node permanently and run the command again",
        ));
    }
    if !args.yes {
        return Err(
            Failure::usage("recovery needs confirmation with --yes; nothing was changed").next(
                "read `chancery recover --help`, then add --yes; acknowledged changes can be lost, \
             and the other nodes must never run again",
            ),
        );
    }
    let next_id = next_cluster_id(survivor.identity().cluster_id.generation)?;
    let reason = format!(
        "recovered from node {} alone, revision {}",
        admission.node,
        survivor.last()
    );
    let others = state.nodes().filter(|node| node.number != admission.node);
    let others = others.map(|node| node.api_address.clone());
    let successor = Successor {
        cluster_id: ClusterId(next_id),
        endpoint: admission.api_address.clone(),
        previous: others.filter(|it| *it != admission.api_address).collect(),
    };
    // Read the previous cluster ID from the join bundle, because it is compared with the ID in the
    // operator's profile. The data directory is not reliable for this: an interrupted recovery
    // leaves a newer ID there.
    let previous_id = ClusterId(admission.cluster_id);
    let (restored, previous_data) = recover(survivor, &data, next_id, &reason, &operators)?;
    let admission = admission.adopt_cluster_id(&args.dir, next_id)?;
    drop(node_user);
    let mut begun = NewClusterView::new(&admission, &restored, time);
    if let Some(profile) = &args.operators.profile
        && let Some(endpoints) = remaining_endpoints(profile, previous_id, &successor)
    {
        begun.profile = Some(successor.offer_to(profile, &endpoints).await);
    }
    output.record(&begun, &COLUMNS)?;
    output.note(&format!(
        "\nThe previous data is in `{}`.\nnext: chancery serve --config {}\n{}\n{}",
        previous_data.display(),
        shell_word(&args.dir.join(CONFIG_FILE)),
        successor.advice(),
        begun.next_steps()
    ));
    Ok(())
}

/// Checks that the CA directory `ca` holds this node's root CA. `held_pem` has the directory's root
/// certificates: one, or two during a root replacement. One of them must be the newest root that
/// the node trusts.
fn check_is_root_of(admission: &JoinBundle, held_pem: &str, ca: &Path) -> Result<(), Failure> {
    let held = certificates(held_pem).map_err(Failure::local)?;
    let trusted = certificates(&admission.root_certificate).map_err(Failure::local)?;
    if trusted.first().is_some_and(|newest| held.contains(newest)) {
        return Ok(());
    }
    Err(Failure::usage(format_args!(
        "`{}` does not hold the root CA of this node; nothing was changed",
        ca.display()
    ))
    .next("set --ca to the root CA that signed this node's current certificate"))
}

/// The profile's endpoints without the lost nodes. `None` unless the profile is pinned to the
/// `previous` cluster ID; an unpinned profile needs no update.
fn remaining_endpoints(
    directory: &Path,
    previous: ClusterId,
    successor: &Successor,
) -> Option<Vec<String>> {
    if profile::read_pin(directory).ok()??.cluster_id != previous {
        return None;
    }
    let mut endpoints = profile::load(directory).ok()?.endpoints;
    endpoints.retain(|endpoint| !successor.previous.contains(endpoint));
    if endpoints.is_empty() {
        endpoints.push(successor.endpoint.clone());
    }
    Some(endpoints)
}

fn numbers(survivor: &Survivor) -> String {
    let numbers: Vec<_> = survivor.voters().iter().map(ToString::to_string).collect();
    numbers.join(", ")
}

/// Whether anything accepts TCP connections at another node's address.
fn answers(address: &str) -> bool {
    let addresses = address.to_socket_addrs();
    let mut addresses = addresses.into_iter().flatten();
    addresses.any(|address| TcpStream::connect_timeout(&address, ANSWER).is_ok())
}
