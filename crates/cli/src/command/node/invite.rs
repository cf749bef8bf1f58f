//! `chancery node invite`, on the operator's machine: adds a node that joins with a token, and
//! makes it a voter.

use std::{path::PathBuf, time::Duration};

use chancery_admin::{
    Failure, Kind,
    membership::{
        deadline::{Deadline, RETRY_PAUSE},
        promotion::{catch_up_problem, promotion_problem},
        status,
    },
    profile,
    time::DurationArg,
};
use chancery_admission::{JoinAnswer, NodeRequest, SubjectName};
use chancery_client::{Client, reasons, v1};
use chancery_provision::{
    add::{admit, note_shared_address},
    bundle::{bundle, check_root, load_root},
    names::Template,
    workload_root::certify_after_join,
};
use clap::Args;
use v1::node::Standing;

use super::invitation::{Invitation, Invitee, InviteeArgs};
use crate::{cluster_args::ClusterArgs, output::Output, write_args::ReasonArgs};

const APPROVAL_PAUSE: Duration = Duration::from_secs(1);

/// Arguments of `node invite`.
#[derive(Debug, Args)]
pub struct InviteArgs {
    #[command(flatten)]
    node: InviteeArgs,
    /// Another DNS name or IP address to include in the node's server certificate. Repeat for several
    /// names. The issuer URL's host and the setting `server-name` are always included
    #[arg(long = "san", value_name = "NAME")]
    names: Vec<SubjectName>,
    /// Directory with the root CA's private key, created by `chancery init` [default: `chancery-ca`
    /// if it exists, otherwise `ca` beside the profile's directory]
    #[arg(long, value_name = "DIR")]
    ca: Option<PathBuf>,
    /// Leave the node a learner, which mints and checks tokens but does not vote
    #[arg(long)]
    learner: bool,
    /// Add a check-only node, which checks tokens but never mints or votes
    #[arg(long)]
    check_only: bool,
    /// How long to wait for the node to catch up after it was added
    #[arg(long, value_name = "DURATION", default_value = "10m")]
    wait: DurationArg,
    #[command(flatten)]
    reason: ReasonArgs,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub async fn run(args: &InviteArgs, output: Output) -> Result<(), Failure> {
    let invitee = args.node.checked(&args.names)?;
    let ca = args.ca();
    let root = load_root(&ca)?;
    check_root(&root, &ca, &args.cluster.root_file()?)?;
    let client = args.cluster.client()?;
    let earlier = added_earlier(&invitee, &status(&client).await?.nodes, output)?;
    let template = Template::ask(&client, &root, &invitee.names, output.notes()).await?;

    let invitation = Invitation::print(&invitee, &root, Some(&client), output).await?;
    let (number, answer) = tokio::select! {
        request = invitation.request(output) => {
            let request = request?;
            let (chain, roots) = template.sign(&root, &request)?;
            let added = add(args, &client, &invitation, &request, output).await?;
            let number = added.number;
            let bundle = bundle(&client, &request, chain, &roots, added).await?;
            let answer = JoinAnswer::Admitted(Box::new(bundle));
            (number, Some(invitation.sign(&request, &answer)?))
        }
        Some(number) = once_serving(&client, earlier) => (number, None),
    };
    if let Some(profile) = args.cluster.profile_of_endpoints() {
        profile::add_endpoint(&profile, &invitee.api)?;
    }
    let started = start(args, &client, &invitation, answer, number, output).await;
    started.map_err(|failure| unfinished(failure, number))?;

    if !args.check_only {
        certify_after_join(&client, &ca, &args.reason.request()?, output.notes()).await;
    }
    let nodes = status(&client).await?.nodes;
    let voters = nodes.iter().filter(|it| it.standing() == Standing::Voter);
    let advice = match voters.count() {
        2 => "\nThe cluster has two voters, so it stops if either one fails. Add a third.",
        _ => "",
    };
    let role = match args.votes() {
        true => "a voter",
        false if args.check_only => "a check-only node",
        false => "a learner",
    };
    let name = &invitee.name;
    output.note(&format!(
        "{name} has joined as node {number}, and is {role}.{advice}"
    ));
    Ok(())
}

impl InviteArgs {
    /// The root CA's directory: `--ca`, or `./chancery-ca` if it exists, or else `ca` beside the
    /// profile, where `chancery start` and `chancery dev` create it.
    fn ca(&self) -> PathBuf {
        let default = PathBuf::from("chancery-ca");
        let beside = self.cluster.profile().map(|it| it.with_file_name("ca"));
        let beside = beside.filter(|ca| ca.is_dir() && !default.exists());
        self.ca.clone().or(beside).unwrap_or(default)
    }

    const fn votes(&self) -> bool {
        !self.learner && !self.check_only
    }
}

/// The node number of the invitee, if an interrupted run already added it. Fails on a name clash.
fn added_earlier(
    invitee: &Invitee,
    nodes: &[v1::Node],
    output: Output,
) -> Result<Option<u64>, Failure> {
    let mut present = nodes.iter().filter(|it| it.standing() != Standing::Removed);
    let Some(node) = present.find(|node| node.name == invitee.name.as_str()) else {
        note_shared_address(nodes, &invitee.peer, output.notes());
        return Ok(None);
    };
    let v1::Node { number, name, .. } = node;
    let is_same = node.api_address == invitee.api && node.peer_address == invitee.peer;
    if node.standing() == Standing::Voter || !is_same {
        let taken = Failure::refused(format_args!("node {number} already has the name {name}"));
        return Err(taken.next(format_args!(
            "choose another name; if that node is permanently lost, first run `chancery node \
             remove {number} --lost`"
        )));
    }
    output.note_always(&format!(
        "{name} was already added as node {number}; start that node, or use this token in its \
         existing directory"
    ));
    Ok(Some(*number))
}

/// Waits until a node that an earlier run added is serving. Such a node may already have its join
/// bundle, and never present the new token.
async fn once_serving(client: &Client, number: Option<u64>) -> Option<u64> {
    while catch_up_problem(client, number?).await.is_some() {
        tokio::time::sleep(RETRY_PAUSE).await;
    }
    number
}

/// Adds the node as a learner, after a second person's approval where that is required.
async fn add(
    args: &InviteArgs,
    client: &Client,
    invitation: &Invitation<'_>,
    request: &NodeRequest,
    output: Output,
) -> Result<v1::AddNodeResponse, Failure> {
    let pending = match admit(client, &args.reason.request()?, request, args.check_only).await {
        Err(failure) if failure.reason == reasons::SECOND_PERSON_NEEDED => failure,
        added => return added,
    };
    output.note_always(&format!(
        "{}: {}. The node's peer key is {}. To cancel, decline that change",
        pending.message,
        pending.next,
        request.peer_key().thumbprint()
    ));
    // A `Pending` reply keeps the node waiting even after its join token expires.
    let answer = invitation.sign(request, &JoinAnswer::Pending)?;
    let mut is_delivered = false;
    loop {
        is_delivered = is_delivered || invitation.deliver(&answer).await?;
        match is_approved(client, request).await {
            // For a node that was added before, the cluster repeats its first answer.
            Ok(true) => {
                return admit(client, &args.reason.request()?, request, args.check_only).await;
            }
            Err(failure) if failure.kind != Kind::Outage => return Err(failure),
            _ => tokio::time::sleep(APPROVAL_PAUSE).await,
        }
    }
}

async fn is_approved(client: &Client, request: &NodeRequest) -> Result<bool, Failure> {
    // Read pending changes before nodes, because an approval atomically replaces the change with
    // the node.
    let listed = client.send(v1::ListPendingRequest::default()).await?;
    let nodes = status(client).await?.nodes;
    let is_added = |node: &v1::Node| {
        node.peer_public_key == request.peer_key().spki() && node.standing() != Standing::Removed
    };
    if nodes.iter().any(is_added) {
        return Ok(true);
    }
    let about = format!("node:{}", request.name());
    if listed.commands.iter().any(|it| it.about.contains(&about)) {
        return Ok(false);
    }
    Err(Failure::refused(format_args!(
        "the request to add {} was declined or dropped, so the node was not added",
        request.name()
    ))
    .next("stop `chancery join` on that machine; `chancery history` shows what happened"))
}

/// Delivers the join bundle, and waits until the node has caught up and has its role.
async fn start(
    args: &InviteArgs,
    client: &Client,
    invitation: &Invitation<'_>,
    mut answer: Option<String>,
    number: u64,
    output: Output,
) -> Result<(), Failure> {
    let mut deadline = Deadline::ending(Some(args.wait), output.notes());
    loop {
        if let Some(undelivered) = &answer
            && invitation.deliver(undelivered).await?
        {
            answer = None;
        }
        let problem = match args.votes() {
            true => promotion_problem(client, &args.reason.request()?, number).await?,
            false => catch_up_problem(client, number).await,
        };
        let Some(problem) = problem else {
            return Ok(());
        };
        let given_up = || Failure::refused(&problem);
        deadline.wait_for(&problem, RETRY_PAUSE, given_up).await?;
    }
}

fn unfinished(failure: Failure, number: u64) -> Failure {
    Failure {
        message: format!(
            "node {number} was added, but is not ready: {}",
            failure.message
        ),
        ..failure
    }
    .next("fix the problem and run this command again; then repeat the join in the same directory")
}
