//! Elections and leadership transfers on slow disks.

use std::time::Duration;

use chancery_authority::{Command, Promotion};
use chancery_consensus::{ChangeError, MembershipChange};
use chancery_credential::NodeNumber;

use super::{EVENTUALLY, ensure};
use crate::world::{Checked, Script};

/// The slowest disk sync with which elections must still finish (docs/decisions/0061).
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// A disk sync so slow that the disk appears hung for the whole fault under test.
pub(super) const HUNG_SYNC: Duration = Duration::from_secs(15);

pub(super) fn a_failed_leader_is_replaced_on_slow_disks(script: &mut Script) -> Checked {
    let nodes = script.nodes();
    let leader = script.leader(&nodes, EVENTUALLY)?;
    script.slow_disks(&nodes, SLOW_SYNC);
    script.kill(leader);
    let others = script.nodes();
    script.leader(&others, EVENTUALLY)?;
    script.add_owner(&others, "later")?;
    script.mint_at(&others, EVENTUALLY)
}

pub(super) fn a_transfer_to_a_node_whose_disk_hangs_is_refused(script: &mut Script) -> Checked {
    let nodes = script.nodes();
    let leader = script.leader(&nodes, EVENTUALLY)?;
    let hung = script.others(&[leader])[0];
    script.slow_disks(&[hung], HUNG_SYNC);
    let (node, promotion) = (NodeNumber(hung), Promotion::Leader);
    script.command(&[leader], Command::PromoteNode { node, promotion })?;
    let transfer = script.at(leader, EVENTUALLY, |consensus, _| async move {
        let change = MembershipChange::Transfer(Some(node));
        consensus.change_membership(change, HUNG_SYNC).await
    })?;
    ensure(
        matches!(&transfer, Err(ChangeError::Refused(why)) if why.contains("remains the leader")),
        format_args!("a refusal, not {transfer:?}"),
    )?;
    script.restore_disks();
    script.add_owner(&nodes, "later")?;
    let later = script.leader(&nodes, EVENTUALLY)?;
    ensure(later == leader, "the leader is unchanged")
}
