//! The disks of all voters are reverted to a snapshot. The cluster then assigns the lost revisions
//! again, while learners still have the first history.

use std::time::Duration;

use super::{ENFORCED_WITHIN, EVENTUALLY, STALE_WITHIN};
use crate::{
    network::OpenConnections,
    service::subject,
    world::{Checked, Script},
};

fn make_changes(script: &mut Script, voters: &[u64], name: &str, count: u64) -> Checked {
    (0..count).try_for_each(|number| {
        script
            .add_owner(voters, &format!("{name}-{number}"))
            .map(drop)
    })
}

fn join(script: &mut Script) -> Checked<u64> {
    let joining = script.spawn(|mut client| async move { client.join(40).await });
    let learner = script.finish("a learner joins", EVENTUALLY, joining)?;
    let learner = learner.ok_or("the learner was refused")?;
    script.mint_at(&[learner], EVENTUALLY)?;
    Ok(learner)
}

/// One learner keeps running. Another is reverted to a moment between the voters' snapshots and the
/// end of the first history. The seed decides how far the histories get, and when the voters can send
/// to the learners again.
pub(super) fn no_node_serves_without_a_suspension_after_a_revert(script: &mut Script) -> Checked {
    let voters = script.nodes();
    let (running, reverted) = (join(script)?, join(script)?);
    let mut images = Vec::from_iter(voters.iter().map(|voter| (*voter, script.image(*voter))));
    let [before, after, again] = [0..10, 20..40, 0..30].map(|range| script.draw(range));
    make_changes(script, &voters, "lost", before)?;
    images.push((reverted, script.image(reverted)));
    make_changes(script, &voters, "also-lost", after)?;
    script.mint_at(&[running], EVENTUALLY)?;

    let down = Vec::from_iter(images.iter().map(|(node, _)| *node));
    for (node, image) in images {
        script.revert(node, image);
    }
    let links =
        Vec::from_iter((voters.iter()).flat_map(|voter| [(*voter, running), (*voter, reverted)]));
    for (from, to) in &links {
        script.network().block(*from, *to, OpenConnections::Dropped);
    }
    down.into_iter().for_each(|node| script.restart(node));
    make_changes(script, &voters, "new", again)?;
    // Leases of the first history are still valid for a moment, which enforcement waits out.
    script.suspend(&voters, subject(0), ENFORCED_WITHIN)?;

    let is_safe = |script: &Script| {
        script.nodes().into_iter().all(|node| {
            let is_suspended = script.inspect(node, |consensus, _| {
                consensus.read_state(|state| state.is_suspended(&subject(0)))
            });
            !script.serves(node) || is_suspended == Some(true)
        })
    };
    let what = "every node that serves has the suspension";
    let apart = Duration::from_millis(script.draw(0..4_000));
    script.throughout(what, STALE_WITHIN + apart, is_safe)?;
    for (from, to) in links {
        script.network().unblock(from, to);
    }
    // The second history overtakes the first.
    make_changes(script, &voters, "later", before + after)?;
    script.throughout(what, ENFORCED_WITHIN, is_safe)?;
    script.mint_at(&voters, EVENTUALLY)
}
