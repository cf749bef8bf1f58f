//! Scenarios for read leases: a node may treat its state as up to date only when a quorum has
//! confirmed that it is.

use std::time::Duration;

use chancery_authority::{Command, SettingsChange};
use chancery_revocation::BootTime;

use super::{EVENTUALLY, STALE_WITHIN, ensure};
use crate::world::{Checked, Script};

/// The timeout for a lease request that is expected to succeed.
const TIMEOUT: Duration = Duration::from_secs(1);

pub(super) fn voters_and_learners_obtain_read_leases(script: &mut Script) -> Checked {
    let joining = script.spawn(|mut client| async move { client.join(40).await });
    let learner = script.finish("a learner joins", EVENTUALLY, joining)?;
    let learner = learner.ok_or("the learner was refused")?;
    script.until("the voter and the learner serve", STALE_WITHIN, |script| {
        script.serves(1) && script.serves(learner)
    })
}

pub(super) fn a_node_that_is_cut_off_goes_stale_and_is_fresh_again_when_healed(
    script: &mut Script,
) -> Checked {
    let leader = script.leader(&script.nodes(), EVENTUALLY)?;
    let alone = script.others(&[leader])[0];
    let others = script.others(&[alone]);
    ensure(script.serves(alone), "the follower serves")?;
    script.cut_off(&[alone]);
    script.throughout("the majority serves", STALE_WITHIN, |script| {
        others.iter().all(|node| script.serves(*node))
    })?;
    ensure(!script.serves(alone), "the follower is stale")?;
    script.reconnect();
    script.until("the follower serves again", EVENTUALLY, |script| {
        script.serves(alone)
    })
}

pub(super) fn a_leader_without_a_quorum_gets_no_read_lease(script: &mut Script) -> Checked {
    let leader = script.leader(&script.nodes(), EVENTUALLY)?;
    let renews = |script: &mut Script| {
        script.at(leader, EVENTUALLY, |consensus, _| async move {
            consensus.renew_lease_now(TIMEOUT).await.is_ok()
        })
    };
    ensure(renews(script)?, "a leader with a quorum gets a lease")?;
    script.cut_off(&[leader]);
    script.until("the leader is stale", STALE_WITHIN, |script| {
        !script.serves(leader)
    })?;
    ensure(!renews(script)?, "a leader without a quorum gets no lease")
}

pub(super) fn a_requested_lease_starts_after_the_request(script: &mut Script) -> Checked {
    for node in script.nodes() {
        let (before, renewed, lease) =
            script.at(node, EVENTUALLY, |consensus, clock| async move {
                let before = clock.boot_ns();
                let callers = (0..8).map(|_| consensus.renew_lease_now(TIMEOUT));
                let renewed = futures::future::try_join_all(callers).await;
                (before, renewed, consensus.view().freshness())
            })?;
        renewed.map_err(|error| error.to_string())?;
        // The view keeps whole milliseconds, rounded down.
        let before = BootTime(before - before % 1_000_000);
        ensure(
            lease.is_some_and(|lease| lease.as_of >= before),
            format_args!("a lease from {before:?} on at node {node}, not {lease:?}"),
        )?;
    }
    Ok(())
}

pub(super) fn a_node_with_a_new_lease_sees_all_acknowledged_writes(script: &mut Script) -> Checked {
    let leader = script.leader(&script.nodes(), EVENTUALLY)?;
    let followers = script.others(&[leader]);
    // Slow down one follower's disk, so that it stores each entry only after the others have
    // committed it.
    script.slow_disks(&followers[..1], Duration::from_millis(40));
    for round in 0..20 {
        let name = format!("owner-{round}");
        script.add_owner(&[leader], &name)?;
        for node in followers.iter().copied() {
            let owner = name.parse().expect("a name");
            let knows = script.at(node, EVENTUALLY, |consensus, _| async move {
                let renewed = consensus.renew_lease_now(TIMEOUT).await;
                renewed.map(|()| consensus.read_state(|state| state.owner(&owner).is_some()))
            })?;
            ensure(knows == Ok(true), format_args!("node {node} knows {name}"))?;
        }
    }
    Ok(())
}

/// A command that sets the lease renewal interval to `tick_ms`, and makes leases outlast the
/// scenario.
fn tick(tick_ms: u64) -> Command {
    const LONG_MS: u64 = 600_000;
    Command::SetSettings(SettingsChange {
        tick_ms: Some(tick_ms),
        freshness_ms: Some(3 * LONG_MS),
        v_default_ms: Some(4 * LONG_MS),
        v_max_ms: Some(4 * LONG_MS),
        epoch_s: Some(100 * LONG_MS / 1_000),
        ..SettingsChange::default()
    })
}

pub(super) fn a_shortened_renewal_interval_takes_effect_immediately(
    script: &mut Script,
) -> Checked {
    // Long enough for at least one lease renewal while the renewal interval is short.
    const RENEWAL: Duration = Duration::from_millis(400);
    let lease = |script: &Script| script.inspect(1, |consensus, _| consensus.view().freshness());
    script.command(&[1], tick(600_000))?;
    script.pass(RENEWAL);
    let waited = script.at(1, EVENTUALLY, |consensus, _| async move {
        consensus.next_read_lease(TIMEOUT).await
    })?;
    ensure(
        waited.is_ok(),
        "a caller does not wait for the long interval",
    )?;
    let before = lease(script);
    script.throughout("the lease is not renewed", RENEWAL, |script| {
        lease(script) == before
    })?;
    script.command(&[1], tick(50))?;
    for _ in 0..3 {
        let before = lease(script);
        script.until("the lease is renewed", RENEWAL, |script| {
            lease(script) != before
        })?;
    }
    Ok(())
}
