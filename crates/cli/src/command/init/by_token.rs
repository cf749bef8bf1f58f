//! `chancery init` for a first node that joins with a token.

use std::time::{Duration, SystemTime};

use chancery_admin::{
    ClusterAccess, Failure,
    membership::deadline::{Deadline, RETRY_PAUSE},
    shell::shell_word,
    time::DurationArg,
    write::WriteRequest,
};
use chancery_admission::JoinAnswer;
use chancery_client::v1;
use chancery_provision::workload_root::certify_after_join;

use super::InitArgs;
use crate::{command::node::invitation::Invitation, output::Output};

/// How long the node may take to start after it has joined.
const START_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(10 * 60));
const CALL_TIMEOUT: DurationArg = DurationArg(Duration::from_secs(3));

/// Prints a join token, creates the cluster when the first node presents it, and waits until that
/// node serves. Until the node presents the token, no file is written.
pub async fn run(args: &InitArgs, output: Output) -> Result<(), Failure> {
    let cluster = args.cluster()?;
    let invitee = args.node.checked(&args.names)?;
    let new = cluster.generate_root(&invitee.name, SystemTime::now())?;
    let invitation = Invitation::print(&invitee, &new.root, None, output).await?;
    let request = invitation.request(output).await?;
    let now = SystemTime::now();
    let join_bundle = cluster.store(&new, &request, &invitee.names, now)?;
    let answer = invitation.sign(&request, &JoinAnswer::Admitted(Box::new(join_bundle)))?;

    let client = ClusterAccess::for_profile(&args.profile, CALL_TIMEOUT).client()?;
    let not_started = format!("{} does not serve requests yet", invitee.name);
    let unfinished = |failure: Failure| {
        failure.next(format_args!(
            "if the node has joined, start it with `chancery serve`; otherwise delete `{}`, `{}` \
             and `{}`, and run this command again",
            args.ca.display(),
            args.profile.display(),
            cluster.join_bundle_path(&invitee.name).display()
        ))
    };
    let mut deadline = Deadline::ending(Some(START_TIMEOUT), output.notes());
    let mut is_delivered = false;
    loop {
        is_delivered = is_delivered || invitation.deliver(&answer).await.map_err(unfinished)?;
        let status = client.send(v1::StatusRequest::default()).await;
        if status.is_ok_and(|status| status.fresh) {
            break;
        }
        let given_up = || unfinished(Failure::refused(&not_started));
        deadline
            .wait_for(&not_started, RETRY_PAUSE, given_up)
            .await?;
    }
    certify_after_join(&client, &args.ca, &WriteRequest::step("")?, output.notes()).await;
    output.note(&format!(
        "{} has joined as node 1, and you are the operator {}.\n\
         `{}` contains the root CA's private key. Keep it safe, and do not store it on a node.\n\n\
         next: export CHANCERY_PROFILE={}",
        invitee.name,
        args.operator,
        args.ca.display(),
        shell_word(&args.profile),
    ));
    Ok(())
}
