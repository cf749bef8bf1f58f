//! Commands of maintenance come from the leader only.

use chancery_authority::{Actor, Command, Evidence};
use chancery_credential::{Revision, SigningKeyNumber};

use super::cluster::{Cluster, TIMEOUT};
use crate::ProposeError;

/// A node that an attacker controls could otherwise revoke the tokens of others: by a
/// garbage-collection horizon or an expiry that comes too early, or by retiring the key that
/// another node signs with.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_refuses_maintenance_commands_from_a_follower() {
    let cluster = Cluster::of_three().await;
    let leader = cluster.leader().await;
    let other = [1, 2, 3].into_iter().find(|number| *number != leader);
    let node = &cluster.nodes[&other.unwrap()];
    for command in [
        Command::Tick,
        Command::OpenEpoch { emergency: false },
        Command::RetireSigningKey(SigningKeyNumber(1)),
        Command::ExpireSigningKey(SigningKeyNumber(1)),
        Command::ExpireRegistrations,
        Command::RaiseGcHorizon(Revision(1)),
        Command::ForgetPrevious(Revision(1)),
        Command::CompareState {
            at: Revision(1),
            digest: [0; 32],
        },
    ] {
        let mut proposal = cluster.proposal(command.clone());
        (proposal.actor, proposal.evidence) = (Actor::Node(node.node()), Evidence::Nothing);
        let refused = node.propose(proposal, TIMEOUT).await;
        assert!(
            matches!(&refused, Err(ProposeError::Refused(why)) if why.contains("only the leader")),
            "{command:?}: {refused:?}"
        );
    }
    cluster.end().await;
}
